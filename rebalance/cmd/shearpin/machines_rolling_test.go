package main

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/deploy"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
)

// settledCluster has three machines, and n1 leads.
func settledCluster() (*layout.Cluster, client.Status) {
	cluster := layout.New(3, "embedded", "orders")
	status := client.Status{
		Managers: &client.Managers{Leader: client.Manager{URL: "https://n1.test:8092"}, Etcd: make([]client.EtcdMember, 3)},
	}
	status.State, status.Buckets = rebalance.Idle, []rebalance.BucketStatus{{Name: "orders", Replicas: 1, Checked: time.Unix(1, 0)}}
	for _, name := range []string{"n0", "n1", "n2"} {
		cluster.Hosts = append(cluster.Hosts, layout.Host{Name: name, Address: name + ".test"})
		status.Members = append(status.Members, rebalance.Member{Name: name, Membership: rebalance.Active})
		status.Nodes = append(status.Nodes, rebalance.NodeStatus{Node: name, State: rebalance.NodeUp})
	}
	return cluster, status
}

func TestAMachineIsOnlyRestartedIfTheClusterCanSpareIt(t *testing.T) {
	for _, c := range []struct {
		// out means that n0 has been failed over.
		out   bool
		fault func(*client.Status)
		want  string
	}{
		{false, func(*client.Status) {}, "^$"},
		{false, func(s *client.Status) { s.Members[2].Membership = rebalance.FailedOver }, "n2 is failed over"},
		{false, func(s *client.Status) { s.Buckets[0].Map.Moving = 5 }, "^$"}, // as after a failover that was interrupted
		{false, func(s *client.Status) { s.State = rebalance.Rebalancing }, "the manager is"},
		{false, func(s *client.Status) { s.Buckets[0].Map.OutOfSync = 1 }, "not in sync"},
		{false, func(s *client.Status) { s.Managers.Missing = 1 }, "standbys are missing"},
		{false, func(s *client.Status) { s.Managers.Etcd[2].Problem = "refused" }, "etcd member"},
		{false, func(s *client.Status) { s.Maintenance = &rebalance.Maintenance{} }, "maintenance"},
		{true, func(s *client.Status) { s.Buckets[0].Map.Short, s.Nodes[0].State = 5, rebalance.NodeDown }, "^$"},
		{true, func(s *client.Status) { s.Nodes[2].State = rebalance.NodeDown }, "n2 or its agent"},
		{true, func(s *client.Status) { s.Members[2].Membership = rebalance.FailedOver }, "n2 is failed over"},
		{true, func(s *client.Status) { s.Managers.Etcd[2].Problem = "refused" }, "etcd member"},
		{true, func(s *client.Status) { s.Buckets[0].Map.Lost = 1 }, "no active"},
		{true, func(s *client.Status) { s.Buckets[0].Map.Nodes = map[string]rebalance.CopyCount{"n0": {Active: 1}} }, "n0 is failed over"},
	} {
		_, status := settledCluster()
		if c.out {
			status.Members[0].Membership = rebalance.FailedOver
		}
		c.fault(&status)
		out, missing := handedOver(status, "n0")
		assert.Regexp(t, c.want, strings.Join(missing, "; "))
		if len(missing) == 0 {
			assert.Equal(t, c.out, out)
		}
	}
}

func TestRollingPlanDescribesClientImpact(t *testing.T) {
	cluster, status := settledCluster()
	shown := func(work deploy.Rolling) string {
		plan, err := rollingPlan(cluster, "cluster", work, status)
		if err != nil {
			return err.Error()
		}
		return plan.String()
	}
	for replicas, want := range []string{
		"accept the downtime with --in-place", "durable writes to a node's vbuckets pause", "including durable ones",
		"durable writes to a node's vbuckets pause", // two of three nodes are no majority of four slots
	} {
		status.Buckets[0].Replicas = replicas
		assert.Contains(t, shown(deploy.Rolling{}), want)
		assert.Contains(t, shown(deploy.Rolling{InPlace: true}), "clients can't use its vbuckets")
		assert.Regexp(t, `(?s)n0: install.*n2: install.*n1: install.*are delayed`, shown(deploy.Rolling{Package: "new.deb"}))
	}
	status.Buckets[0].Replicas, status.Buckets[0].MinDurability = 1, "majority"
	assert.Contains(t, shown(deploy.Rolling{}), "all writes to a node's vbuckets fail")
	assert.NotContains(t, shown(deploy.Rolling{}), "other writes keep working")
	assert.Contains(t, shown(deploy.Rolling{InPlace: true}), "cannot accept any writes")
	assert.Contains(t, shown(deploy.Rolling{Package: "new.deb"}), "all writes are delayed")
	status.Buckets[0].MinDurability = ""
	status.Buckets[0].Kind = rebalance.Ephemeral
	assert.Contains(t, shown(deploy.Rolling{InPlace: true}), "may lack the last plain writes")
	status.Buckets[0].Replicas = 0
	assert.Contains(t, shown(deploy.Rolling{InPlace: true}), "a restart would empty it")
	assert.Contains(t, shown(deploy.Rolling{Package: "new.deb"}), "clients keep working", "an upgrade restarts no engine")
	status.Members = status.Members[:2]
	require.Contains(t, shown(deploy.Rolling{}), "finish adding or retiring machines first")
}

func TestAFullCacheDoesNotBlockAnUpgrade(t *testing.T) {
	cluster, status := settledCluster()
	status.Nodes[0].Problem, status.Nodes[0].Reason = rebalance.NodeFull, "no memory"
	cache := &status.Buckets[0]
	cache.Eviction, cache.OutOfMemory, cache.Map.OutOfSync = rebalance.AutoDelete, []string{"n0"}, 3
	plan, err := rollingPlan(cluster, "cluster", deploy.Rolling{Package: "new.deb"}, status)
	require.NoError(t, err)
	assert.NotContains(t, plan.String(), "has not settled")
	assert.Contains(t, plan.Script(), "wait --settled --ignore-full-caches")
	dir := folderFor(t, func(w http.ResponseWriter, _ *http.Request) { web.Answer(w, http.StatusOK, status) })
	wait := start("", "wait", "--healthy", "--ignore-full-caches", "--timeout", "30s", "--config", dir)
	require.Equal(t, exitComplete, wait.wait(t), wait.err.String())
}

func TestARestartStopsIfTheManagerCannotRecordIt(t *testing.T) {
	dir := folderFor(t, func(w http.ResponseWriter, _ *http.Request) {
		web.Answer(w, http.StatusInternalServerError, client.Refusal{Error: &client.Problem{Code: client.CodeFailed, Text: "refused"}})
	})
	assert.Equal(t, exitFailed, start("", "machines", "record-restart", "--unfinished", "--config", dir).wait(t))
}

func TestAnUpgradeNamesTheSafeguardsThatAreOff(t *testing.T) {
	s := rebalance.Status{Buckets: []rebalance.BucketStatus{{Replicas: 1}, {Replicas: 0}}, AutoFailover: &rebalance.AutoFailover{}}
	assert.Regexp(t, "hand_over: true.*disk_period: 2m.*verify_interval: 168h", unusedSafeguards(s))
	s.AutoFailover.HandOver, s.Buckets[0].Comparison = new(true), &rebalance.Comparison{}
	s.AutoFailover.DiskPeriod = 120
	assert.Empty(t, unusedSafeguards(s))
}

func lockedOut(kind rebalance.ProblemKind, nodes ...string) (all []rebalance.HealthProblem) {
	for _, node := range nodes {
		all = append(all, rebalance.HealthProblem{Kind: kind, Nodes: []string{node}, Text: node + " locks clients out"})
	}
	return all
}

func TestAProblemOfClientsDoesNotBlockItsOwnCure(t *testing.T) {
	const connection, certificate = rebalance.ProblemConnection, rebalance.ProblemCertificate
	management := []rebalance.HealthProblem{{Kind: certificate, Nodes: []string{"n1"}, IsManagement: true}}
	differing := append(lockedOut(connection, "n0"), lockedOut(rebalance.ProblemTraffic, "n2")...)
	for name, test := range map[string]struct {
		problems []rebalance.HealthProblem
		want     string
	}{
		"all nodes have it":              {lockedOut(connection, "n0", "n1", "n2"), ""},
		"only n0 has it":                 {lockedOut(connection, "n0"), ""},
		"an earlier restart caused it":   {lockedOut(connection, "n2"), "n2 locks clients out"},
		"n2 has another one":             {differing, "n2 locks clients out"},
		"the management port has it":     {management, ""},
		"n0 couldn't replicate any more": {lockedOut(certificate, "n0", "n2"), "n2 locks clients out"},
	} {
		_, status := settledCluster()
		status.ClientProblems = test.problems
		_, missing := handedOver(status, "n0")
		assert.Equal(t, test.want, strings.Join(missing, "; "), name)

		dir := folderFor(t, func(w http.ResponseWriter, _ *http.Request) { web.Answer(w, http.StatusOK, status) })
		if test.want == "" {
			wait := start("", "wait", "--healthy", "--turn", "n0", "--config", dir)
			assert.Equal(t, exitComplete, wait.wait(t), name)
		}
		assert.Equal(t, exitComplete, start("", "wait", "--healthy", "--ignore-clients", "--config", dir).wait(t), name)
	}
}

func TestANodeThatDoesNotPersistIsRestartedFirstAndOnlyAfterAHandover(t *testing.T) {
	cluster, status := settledCluster()
	status.Nodes[1].Problem, status.Nodes[1].Reason = rebalance.NodeNotPersisting, "it has written nothing"
	status.Buckets[0].Map.AwaitingDisk = map[string]int{"n1": 3}
	_, missing := handedOver(status, "n1")
	assert.Empty(t, missing)
	_, missing = handedOver(status, "n0")
	assert.Contains(t, missing, "n1: it has written nothing")

	plan, err := rollingPlan(cluster, "cluster", deploy.Rolling{}, status)
	require.NoError(t, err)
	assert.Regexp(t, `(?s)n1: fail over.*n0: fail over.*n2: fail over`, plan.String())
	assert.NotContains(t, plan.String(), "has not settled")
	_, err = rollingPlan(cluster, "cluster", deploy.Rolling{InPlace: true}, status)
	require.ErrorContains(t, err, "would lose the changes that n1 only has in memory")

	// The node may also stop persisting while a restart in place is under way.
	dir := folderFor(t, func(w http.ResponseWriter, _ *http.Request) { web.Answer(w, http.StatusOK, status) })
	assert.Equal(t, exitFailed, start("", "wait", "--healthy", "--turn", "n1", "--timeout", "200ms", "--config", dir).wait(t))
}

func TestRollingWorkBeginsWithTheNodesThatLockClientsOut(t *testing.T) {
	cluster, status := settledCluster()
	for order, nodes := range map[string][]string{"n2 n0 n1": {"n2"}, "n1 n0 n2": {"n1"}, "n0 n2 n1": {"n0", "n1", "n2"}} {
		status.ClientProblems = lockedOut(rebalance.ProblemConnection, nodes...)
		plan, err := rollingPlan(cluster, "cluster", deploy.Rolling{Package: "new.deb"}, status)
		require.NoError(t, err)
		assert.Regexp(t, "(?s)"+strings.ReplaceAll(order+" ", " ", ": install.*"), plan.String())
	}
}

// Behind a firewall that refuses the managers, only the leader's own node looks fine.
func TestAnUpgradeDoesNotWaitForTheClientProblemsThatItFound(t *testing.T) {
	cluster, status := settledCluster()
	countIgnoring := func(work deploy.Rolling) int {
		plan, err := rollingPlan(cluster, "cluster", work, status)
		require.NoError(t, err)
		return strings.Count(plan.Script(), "--ignore-clients")
	}
	assert.Equal(t, 1, countIgnoring(deploy.Rolling{Package: "old.deb"}), "only the last wait")
	status.ClientProblems = lockedOut(rebalance.ProblemConnection, "n0", "n2")
	assert.Equal(t, 4, countIgnoring(deploy.Rolling{Package: "old.deb"}))
	assert.Equal(t, 1, countIgnoring(deploy.Rolling{}), "a restart takes a working node away")
}

func TestRollingWorkIsRefusedIfReplicationsCouldNotReconnect(t *testing.T) {
	cluster, status := settledCluster()
	refusal := func(work deploy.Rolling, nodes ...string) error {
		status.ClientProblems = lockedOut(rebalance.ProblemCertificate, nodes...)
		_, err := rollingPlan(cluster, "cluster", work, status)
		return err
	}
	for _, work := range []deploy.Rolling{{}, {Package: "new.deb"}, {Reboot: true}} {
		require.ErrorContains(t, refusal(work, "n0", "n1", "n2"), "shearpin machines renew")
	}
	require.Error(t, refusal(deploy.Rolling{}, "n2"))
	require.NoError(t, refusal(deploy.Rolling{Command: "install-certificate"}, "n2"), "the others' certificates still work")
	require.NoError(t, refusal(deploy.Rolling{Abandon: true}, "n2"))
}
