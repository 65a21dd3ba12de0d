package main

// repetition says what a changing command does when it is repeated, and beside another of its kind.
// Lines are joined with " && ". In them, $DIR is a scratch folder, and $n3 and $n4 are the
// addresses of spare nodes. The cluster has n0 to n2, and the bucket orders.
type repetition struct {
	// given prepares the cluster.
	given string
	// twice is run two times. again is what the second run refuses with; empty means that it
	// succeeds.
	twice, again string
	// pair is run at the same time. Both succeed, except that one may be refused with loser.
	pair  [2]string
	loser string
	// Afterwards, the output of then matches shows, and doesn't match lacks.
	then, shows, lacks string
	// refusal is for a command that needs a fault to have any effect. Every run is refused with it.
	refusal string
}

const (
	slowRebalance = "throttle --bytes-per-second 1 && rebalance --remove n2 --detach"
	twoBuckets    = "buckets create a --vbuckets 4 && buckets create b --vbuckets 4"
	twoUsers      = "users add a --role data_reader:* && users add b --role data_reader:*"
	twoScopes     = "collections create orders a && collections create orders b"
	spareNodes    = "nodes add n3=$n3 && nodes add n4=$n4"
)

var repetitions = map[string][]repetition{
	"buckets create": {{
		twice: "c --vbuckets 4", again: `"code":"exists"`, pair: [2]string{"a --vbuckets 4", "b --vbuckets 4"},
		then: "buckets", shows: `(?s)\ba\b.*\bb\b.*\bc\b`,
	}, {
		twice: "c --vbuckets 4 --if-not-exists", pair: [2]string{"a --vbuckets 4 --if-not-exists", "a --vbuckets 4 --if-not-exists"},
		then: "set a key value --durable",
	}, {
		pair: [2]string{"a --vbuckets 4 --if-not-exists", "a --vbuckets 8 --if-not-exists"}, loser: "but has vbuckets",
		then: "set a key value --durable",
	}, {
		given: slowRebalance, twice: "orders --if-not-exists",
	}, {
		given: "buckets create a --vbuckets 4 && buckets delete a --yes", twice: "a --vbuckets 4 --directory fast --if-not-exists",
	}},
	"buckets edit": {{
		twice: "orders --quota 200MiB", pair: [2]string{"orders --quota 300MiB", "orders --compression off"},
		then: "buckets create orders --quota 300MiB --compression off --if-not-exists",
	}},
	"buckets flush": {{given: twoBuckets, twice: "orders --yes", pair: [2]string{"a --yes", "b --yes"}, then: "set a key value --durable"}},
	"buckets delete": {{
		given: twoBuckets, twice: "orders --yes", again: `"code":"not_found"`, pair: [2]string{"a --yes", "b --yes"},
		then: "buckets --json", lacks: `"name"`,
	}, {
		given: twoBuckets, twice: "b --yes --if-exists", pair: [2]string{"a --yes --if-exists", "a --yes --if-exists"},
		then: "buckets --json", lacks: `"name":"[ab]"`,
	}, {
		given: slowRebalance, twice: "a --yes --if-exists",
	}},
	"buckets adopt":            {{given: twoBuckets, twice: "orders", pair: [2]string{"a", "b"}}},
	"buckets ignore":           {{twice: "a", pair: [2]string{"a", "b"}, refusal: "is not a bucket that the nodes have"}},
	"buckets acknowledge-loss": {{twice: "orders", pair: [2]string{"orders", "orders"}}},

	"collections create": {{
		twice: "orders a", again: `"code":"exists"`, pair: [2]string{"orders b", "orders c"},
		then: "collections list orders", shows: `(?s)\ba \(.*\bb \(.*\bc \(`,
	}, {
		twice: "orders _default.a", again: `"code":"exists"`,
		pair:  [2]string{"orders _default.b --max-ttl 1h --if-not-exists", "orders _default.b --max-ttl 2h --if-not-exists"},
		loser: "but has max_ttl",
	}, {
		twice: "orders _default.a --max-ttl 1h --if-not-exists", pair: [2]string{"orders b --if-not-exists", "orders b --if-not-exists"},
		then: "collections create orders _default.a --if-not-exists", shows: "already exists",
	}},
	"collections edit": {{
		given: twoScopes + " && collections create orders a.x && collections create orders b.x",
		twice: "orders a.x --max-ttl 1d", pair: [2]string{"orders a.x --max-ttl 1h", "orders b.x --max-ttl 2h"},
		then: "collections list orders", shows: `a.x +3600s\s+b.x +7200s`,
	}},
	"collections delete": {{
		given: twoScopes + " && collections create orders c",
		twice: "orders c --yes", again: `"code":"not_found"`, pair: [2]string{"orders a --yes", "orders b --yes"},
		then: "collections list orders", lacks: "empty scope",
	}, {
		given: twoScopes, twice: "orders a --yes --if-exists", pair: [2]string{"orders b --yes --if-exists", "orders b --yes --if-exists"},
		then: "collections list orders", lacks: "empty scope",
	}, {
		given: slowRebalance, twice: "orders a --yes --if-exists",
	}},

	"users add": {{
		twice: "c --role data_reader:*", again: `"code":"exists"`,
		pair: [2]string{"a --role data_reader:*", "b --role data_writer[orders]"},
		then: "users", shows: `a +1 +data_reader:\*\s+b +1 +data_writer:orders`,
	}, {
		twice: "c --role data_reader[*] --if-not-exists",
		pair:  [2]string{"a --role data_reader:* --if-not-exists", "a --role data_reader[*] --if-not-exists"},
	}},
	"users edit": {{
		given: twoUsers, twice: "a --role data_writer:*", pair: [2]string{"a --role data_writer:x", "b --role data_writer:y"},
		then: "users", shows: `(?s)data_writer:x.*data_writer:y`,
	}},
	"users password": {{
		given: twoUsers, twice: "a --keep-old --password-file $DIR/password", pair: [2]string{"a --drop-old", "b --keep-old"},
		then: "users", shows: `(?s)a +1 .*b +2 `,
	}},
	"users remove": {{
		given: twoUsers + " && users add c --role data_reader:*", twice: "c", again: `"code":"not_found"`, pair: [2]string{"a", "b"},
		then: "users", lacks: "data_reader",
	}, {
		given: twoUsers, twice: "b --if-exists", pair: [2]string{"a --if-exists", "a --if-exists"}, then: "users", lacks: "data_reader",
	}},

	"nodes add": {
		{twice: "n3=$n3", pair: [2]string{"n4=$n4", "n4=$n4"}, then: "nodes", shows: `(?s)n3.*n4`},
		{pair: [2]string{"n3=$n3", "n4=$n4"}, then: "nodes", shows: `(?s)n[34].*n[34]`},
		{pair: [2]string{"n3=$n3", "n3=$n4"}, loser: `"code":"exists"`},
		{given: "nodes add n3=$n3 && nodes edit n3 --weight 2", twice: "n3=$n3 --if-not-exists"},
	},
	"nodes edit": {{
		twice: "n0 --weight 2", pair: [2]string{"n1 --weight 3", "n1 --group east"},
		then: "nodes --json", shows: `"group":"east","weight":3`,
	}},
	"nodes remove": {
		{given: spareNodes, twice: "n3", again: `"code":"unknown_node"`},
		{given: spareNodes, pair: [2]string{"n3", "n4"}, then: "nodes", lacks: `\bn[34] `},
		{given: spareNodes, twice: "n3 --if-exists", pair: [2]string{"n4 --if-exists", "n4 --if-exists"}, then: "nodes", lacks: `\bn[34] `},
		{given: slowRebalance, twice: "n3 --if-exists"},
		{given: slowRebalance, twice: "n0 --if-exists", refusal: `"code":"rebalance_running"`},
	},
	"nodes retire": {{given: spareNodes, twice: "n3", pair: [2]string{"n2", "n4"}, then: "nodes", lacks: `\bn[234] `}},
	"failover":     {{given: spareNodes, twice: "n2", pair: [2]string{"n3", "n4"}, loser: `"code":"failover_running"`}},
	"add-back": {{
		given: spareNodes + " && failover n2 n3 n4", twice: "n2", pair: [2]string{"n3", "n4"}, then: "nodes --json", lacks: "failed",
	}},

	"rebalance": {
		{given: spareNodes, twice: " ", pair: [2]string{" ", " "}, loser: `"code":"rebalance_running"`},
		{twice: "--remove n2", again: `"code":"unknown_node"`},
		{twice: "--add n3=$n3"},
	},
	"pause":  {{given: slowRebalance, twice: " ", pair: [2]string{" ", " "}}},
	"resume": {{given: slowRebalance + " && pause", twice: " ", pair: [2]string{" ", " "}}},
	"stop": {
		{given: slowRebalance, twice: " ", again: `"code":"no_rebalance"`},
		{given: slowRebalance, pair: [2]string{" ", " "}, loser: `"code":"no_rebalance"`},
	},
	"throttle": {{
		twice: "--moves-per-node 1", pair: [2]string{"--moves-per-node 2", "--bytes-per-second 1MiB/s"},
		then: "throttle --json", shows: `"moves_per_node":2,"bytes_per_second":1048576`,
	}},
	"retry cancel":    {{twice: " ", pair: [2]string{" ", " "}}},
	"janitor":         {{twice: " ", pair: [2]string{" ", " "}}},
	"reload":          {{twice: " ", pair: [2]string{" ", " "}}},
	"maintenance on":  {{twice: "--for 1h", pair: [2]string{"--for 1h", "--for 2h"}, then: "maintenance --json", shows: `"on":true`}},
	"maintenance off": {{given: "maintenance on --for 1h", twice: " ", pair: [2]string{" ", " "}}},

	"auto-failover set": {{
		twice: "--after 1m", pair: [2]string{"--after 77s", "--max-nodes 2"}, then: "auto-failover on --json", shows: `:77,.*"max_nodes":2`,
	}},
	"auto-failover on":    {{twice: " ", pair: [2]string{" ", " "}}},
	"auto-failover watch": {{twice: " ", pair: [2]string{" ", " "}}},
	"auto-failover off":   {{given: "auto-failover on", twice: " ", pair: [2]string{" ", " "}}},
	"auto-failover reset": {{twice: " ", pair: [2]string{" ", " "}}},

	"abort-move":   {{twice: "orders 0", pair: [2]string{"orders 0", "orders 1"}, refusal: `"code":"no_rebalance"`}},
	"promote":      {{twice: "orders 0 n0", pair: [2]string{"orders 0 n0", "orders 1 n0"}, refusal: `"code":"conflict"`}},
	"promote-kept": {{twice: "orders n0 --yes", pair: [2]string{"orders n0 --yes", "orders n1 --yes"}, refusal: `"code":"not_found"`}},
	"keep-copy": {{
		twice: "orders n0 --vbuckets 9 --yes", pair: [2]string{"orders n0 --vbuckets 9 --yes", "orders n1 --vbuckets 9 --yes"},
		refusal: `"code":"not_found"`,
	}},

	"set": {{twice: "orders a 1", pair: [2]string{"orders a 2", "orders b 3 --durable"}, then: "get orders a", shows: "2"}},
	"backup create": {{
		twice: "orders $DIR/b", pair: [2]string{"orders $DIR/b", "orders $DIR/b"}, loser: "another backup is writing",
		then: "backup check $DIR/b",
	}},
	"backup restore": {{
		given: "backup create orders $DIR/b && buckets flush orders --yes",
		twice: "$DIR/b orders", pair: [2]string{"$DIR/b orders", "$DIR/b orders"}, then: "get orders key0",
	}},
	"backup create-cluster": {{twice: "$DIR/b", pair: [2]string{"$DIR/b", "$DIR/b"}, loser: "another backup is writing"}},
	"backup restore-cluster": {{
		given: "backup create-cluster $DIR/b", twice: "$DIR/b", pair: [2]string{"$DIR/b", "$DIR/b"}, refusal: "documents",
	}},
	"store backup": {{twice: "$DIR/s", pair: [2]string{"$DIR/s", "$DIR/s"}}},
	"store restore": {{
		given: "store backup $DIR/s && init --config $DIR/a.yaml",
		pair:  [2]string{"$DIR/s --config $DIR/a.yaml", "$DIR/s --config $DIR/a.yaml"}, loser: "exists; move it away",
	}, {
		given: "store backup $DIR/s && init --config $DIR/a.yaml", twice: "$DIR/s --config $DIR/a.yaml", again: "exists; move it away",
	}},
	"init": {{
		twice: "--config $DIR/a.yaml", again: "exists; move it away",
		pair: [2]string{"--config $DIR/b.yaml", "--config $DIR/b.yaml"}, loser: "exists; move it away",
	}},
	"certificates": {{
		twice: "$DIR/a --agent n0", pair: [2]string{"$DIR/b --agent n0", "$DIR/b --agent n1"}, then: "certificates $DIR/b --agent n2",
	}},
}

// readOnly commands change nothing, or run until they are stopped.
var readOnly = []string{
	"demo", "serve", "agent", "engine", "kvnode", "completion", "man",
	"status", "wait", "explain", "verify", "reports", "events", "tree", "collect", "plan", "get",
	"nodes list", "buckets list", "buckets map", "collections list", "users list", "etcd list",
	"backup list", "backup check", "backup show", "retry show", "auto-failover show", "maintenance show",
}

// exclusive commands work on machines over ssh, and exclude each other by locking their folder. The
// values are valid arguments. The scripts machines*.txtar repeat them.
var exclusive = map[string]string{
	"machines add": "n3=d.test --yes", "machines replace": "n2 n3=d.test --yes", "machines retire": "n2 --yes",
	"machines restart": "--yes", "machines upgrade": "$DIR/password --yes", "machines recover": "n1,n2 --yes",
	"machines renew": "--yes", "machines replace-ca": "trust --yes", "machines replace-secrets": "--yes",
	"machines update": "", "machines cancel": "",
}

// needEtcd commands each reach a goal by the steps of package quorum, whose tests repeat them.
var needEtcd = []string{"etcd join", "etcd promote", "etcd remove", "etcd compact"}
