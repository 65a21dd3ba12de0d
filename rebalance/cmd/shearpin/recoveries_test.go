package main

import (
	"fmt"
	"maps"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/trouble"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
)

const defaultCollection = "_default"

// inDrill starts a cluster with the bucket orders.
func inDrill(t *testing.T, nodes int, bucketFlags string) *recoveryCluster {
	t.Helper()
	long.Only(t)
	t.Parallel()
	rc := newRecoveryCluster(t, nodes)
	rc.run("buckets create orders --vbuckets 4 %s", bucketFlags)
	return rc
}

func TestRecoveryOfEmptiedVBucketsUsesTheBackupFromBeforeTheLoss(t *testing.T) {
	rc := inDrill(t, 2, "--replicas 0")
	want := rc.fill("orders", defaultCollection, "first", 40, 8)
	rc.run("backup create-cluster %s", rc.backups)
	want = merged(want, rc.fill("orders", defaultCollection, "second", 40, 8))
	rc.run("backup create-cluster %s", rc.backups)
	rc.loseNodes(rc.nodes[1])

	rc.run("backup create-cluster %s", rc.backups)
	assert.Regexp(t, `warning: backup 3 has no documents in .*, but backup 2 does`, rc.run("backup restore %s orders", rc.folder("orders")))
	want = merged(want, rc.fill("orders", defaultCollection, "third", 40, 8))
	assert.Contains(t, rc.run("backup create-cluster %s --full --keep 1", rc.backups), "until the loss is acknowledged: 1 2\n")
	assert.Contains(t, rc.run("backup restore %s orders", rc.folder("orders")), "warning: backup 4 was made after")

	// A second loss, before the first was repaired: each backup now has a part of the documents.
	rc.loseNodes(rc.nodes[1])
	rc.run("backup create orders %s --full --keep 1", rc.folder("orders"))
	rc.stopManager()
	rc.run("backup create orders %s --full --keep 1", rc.folder("orders"))
	rc.startManager()
	rc.healthy()
	rc.restoreEmptied("orders")
	rc.requireDocuments("orders", want)

	rc.run("buckets acknowledge-loss orders")
	assert.Contains(t, rc.run("backup create-cluster %s --full --keep 1", rc.backups), "deleted old backups: 6 4 2 1\n")
}

func TestEmptyRecoveryFromBeforeLossSuggestsEarlierBackup(t *testing.T) {
	rc := inDrill(t, 2, "--replicas 0")
	rc.fill("orders", defaultCollection, "k", 40, 8)
	rc.run("backup create-cluster %s", rc.backups)
	rc.loseNodes(rc.nodes[1])
	rc.run("buckets acknowledge-loss orders")
	rc.run("backup create-cluster %s", rc.backups)
	rc.loseNodes(rc.nodes[1])
	commands := advised(rc.run("status"), "backup restore FOLDER orders ")
	require.Len(t, commands, 1)
	assert.Regexp(t, `warning: backup 2 has no.*, but backup 1 has`,
		rc.run("%s", strings.Replace(commands[0], "FOLDER", rc.folder("orders"), 1)))
}

func merged(a, b map[place]version) map[place]version {
	all := maps.Clone(a)
	maps.Copy(all, b)
	return all
}

func TestRecoveryThatFindsNothingSuggestsEarlierBackup(t *testing.T) {
	rc := inDrill(t, 1, "--replicas 0")
	want := rc.fill("orders", defaultCollection, "old", 8, 8)
	rc.run("backup create-cluster %s", rc.backups)
	rc.run("buckets delete orders --yes")
	rc.run("buckets create orders --vbuckets 2 --replicas 0")
	rc.fill("orders", defaultCollection, "new", 8, 8)
	rc.run("backup create-cluster %s", rc.backups)
	assert.NotContains(t, rc.run("backup restore %s orders --prefix other", rc.folder("orders")), "warning")
	assert.Contains(t, rc.run("backup restore %s orders --prefix old", rc.folder("orders")), "but backup 1 has")
	rc.run("backup restore %s orders --prefix old --backup 1", rc.folder("orders"))
	rc.requireDocuments("orders", want)
}

func TestRecoveryOfTheStoreTakesTheSettingsFromTheNodes(t *testing.T) {
	rc := inDrill(t, 2, "--quota 100MiB")
	rc.run("buckets create stock --vbuckets 2 --quota 100MiB")
	rc.setCollection("orders", "gone", 0)
	rc.setCollection("orders", "gone", 3600)
	rc.run("janitor")
	rc.run("store backup %s", rc.path("store.backup"))
	rc.run("buckets delete orders --yes")
	rc.run("buckets create orders --vbuckets 2 --quota 200MiB --eviction full_eviction")
	rc.setCollection("orders", "new", 0)
	orders := rc.fill("orders", "new", "k", 20, 8)
	rc.run("buckets edit stock --quota 300MiB")
	rc.run("buckets flush stock --yes")
	stock := rc.fill("stock", defaultCollection, "k", 20, 8)
	before := rc.buckets()

	rc.restoreStore(rc.path("store.backup"))
	rc.run("buckets adopt orders --standalone")
	rc.run("buckets adopt stock --standalone")
	rc.startManager()
	rc.healthy()
	rc.restartAll()
	for name, b := range rc.buckets() {
		assert.Equal(t, settingsOf(before[name]), settingsOf(b), name)
		assert.Equal(t, []string{before[name].Directory + "/" + name}, rc.stat(name, "config", "ep_dbname"))
	}
	require.Equal(t, map[string]int64{defaultCollection: 0, "new": 0}, rc.collections("orders"))
	rc.requireDocuments("orders", orders)
	rc.requireDocuments("stock", stock)
}

// bucketSettings are those that a recovery must keep.
type bucketSettings struct {
	vbuckets, replicas int
	quota              int64
	eviction           rebalance.Eviction
	compaction         rebalance.BucketCompaction
}

func settingsOf(b rebalance.BucketStatus) bucketSettings {
	s := bucketSettings{vbuckets: b.VBuckets, replicas: b.Replicas, quota: b.QuotaBytes, eviction: b.Eviction}
	if b.Compaction != nil {
		s.compaction = *b.Compaction
	}
	return s
}

// inStore opens the store of a manager that has been stopped.
func (rc *recoveryCluster) inStore(f func(s store.Store)) {
	s, err := store.OpenFile(rc.path("s.db"))
	require.NoError(rc.t, err)
	defer func() { require.NoError(rc.t, s.Close()) }()
	f(s)
}

// An adoption by release 0.6 has left such a store behind.
func TestRecoveryIsAdvisedIfTheEnginesUseAnotherDirectory(t *testing.T) {
	rc := inDrill(t, 2, "--directory actual")
	want := rc.fill("orders", defaultCollection, "k", 20, 8)
	rc.stopManager()
	rc.inStore(func(s store.Store) {
		value, revision, err := s.Get(t.Context(), "bucket-config/orders")
		require.NoError(t, err)
		_, err = s.CompareAndSet(t.Context(),
			"bucket-config/orders", []byte(strings.Replace(string(value), "actual", "stale", 1)), revision)
		require.NoError(t, err)
	})
	rc.startManager()
	require.Eventually(t, func() bool { return len(rc.buckets()["orders"].Problems) > 0 }, within/4, slow)
	assert.Contains(t, rc.fails("wait --healthy --timeout 1s"), `"actual/orders"`)
	rc.follow(rc.run("status"), advice.OtherDirectory("orders"))
	rc.healthy()
	rc.restartAll()
	assert.Equal(t, []string{"actual/orders"}, rc.stat("orders", "config", "ep_dbname"))
	rc.requireDocuments("orders", want)
}

func TestRecoveryOfOldStoreLeavesConflictingSettingsToOperator(t *testing.T) {
	rc := inDrill(t, 2, "--max-ttl 1m")
	rc.run("store backup %s", rc.path("old"))
	rc.run("buckets edit orders --max-ttl 1h --tombstone-age 1d")
	rc.healthy()
	rc.restoreStore(rc.path("old"))
	seconds := 0
	rc.onNodes("orders", func(node *kv.Client) {
		seconds += 3600
		require.NoError(t, node.SetParam(t.Context(), "max_ttl", strconv.Itoa(seconds)))
	})
	rc.startManager()
	rc.run("buckets adopt orders")
	require.Eventually(t, func() bool {
		return strings.Contains(fmt.Sprint(rc.buckets()["orders"].Problems), "max_ttl is 1h on n0, but 2h on n1")
	}, within/4, slow)
	rc.follow(rc.run("status"), advice.ChooseSetting("orders", "max_ttl", "1h"))
	rc.healthy()
	rc.requireParameters("orders", map[string]string{"max_ttl": "3600", "persistent_metadata_purge_age": "86400"})
}

func TestRecoveryKeepsAQuotaThatWasRaisedOnTheEngine(t *testing.T) {
	rc := inDrill(t, 1, "--replicas 0 --kind ephemeral --quota 8MiB")
	rc.stopManager()
	rc.onNodes("orders", func(node *kv.Client) { require.NoError(t, node.SetQuota(t.Context(), 64<<20)) })
	want := rc.fill("orders", defaultCollection, "k", 100, 100<<10)
	rc.startManager()
	require.Eventually(t, func() bool {
		return strings.Contains(fmt.Sprint(rc.buckets()["orders"].Problems), "quota is 64 MiB on n0 instead of 8 MiB")
	}, within, slow)
	rc.follow(rc.run("status"), advice.KeepQuota("orders", 64<<20))
	rc.healthy()
	rc.requireDocuments("orders", want)
}

func TestRecoveryKeepsExpiriesThatAreOlderThanTheMaxTTL(t *testing.T) {
	rc := inDrill(t, 2, "")
	rc.setCollection("orders", "carts", 0)
	want := merged(rc.fill("orders", "carts", "k", 20, 8), rc.fill("orders", defaultCollection, "k", 10, 8))
	late := map[place]version{{"carts", "late"}: {"v", time.Now().Add(48 * time.Hour).Unix()}}
	rc.write("orders", late)
	want = merged(want, late)
	rc.setCollection("orders", "carts", 3600)
	rc.setCollection("orders", defaultCollection, 7200)
	rc.run("backup create-cluster %s", rc.backups)
	limits := rc.collections("orders")

	rc = rc.successor(2)
	assert.NotContains(t, rc.run("backup restore-cluster %s", rc.backups), "warning")
	rc.restartAll()
	rc.requireDocuments("orders", want)
	assert.Equal(t, limits, rc.collections("orders"))

	// Now the collections exist. New copies would apply the limit with which carts was flushed.
	rc.run("buckets flush orders --yes")
	assert.Contains(t, rc.run("backup restore-cluster %s", rc.backups), "carts gets a maxTTL of 3601 seconds instead of 3600")
	rc.addNode()
	rc.requireDocuments("orders", want)
	limits["carts"]++
	assert.Equal(t, limits, rc.collections("orders"))

	rc.run("buckets flush orders --yes")
	rc.setCollection("orders", "carts", 600)
	const warning = "21 documents in _default.carts expire earlier than in the backup"
	assert.Contains(t, rc.run("backup restore-cluster %s --dry-run", rc.backups), warning)
	assert.Contains(t, rc.run("backup restore %s orders --dry-run", rc.folder("orders")), warning)
	assert.Contains(t, rc.fails("backup restore %s orders", rc.folder("orders")), warning)
	assert.Contains(t, rc.run("backup restore %s orders --shorten-expiry", rc.folder("orders")), warning)

	rc.run("backup restore %s orders --collection _default.carts --into _default.review", rc.folder("orders"))
	rc.requireDocuments("orders", map[place]version{{"review", "k0"}: want[place{"carts", "k0"}]})
	assert.Equal(t, int64(3600), rc.collections("orders")["review"])
}

func TestRecoveryOntoFewerNodesChecksForRoomFirst(t *testing.T) {
	quota, raised, count, size := 2<<20, int64(6<<20), 300, 10_000 // embedded nodes keep values in memory
	if *realEngine != "" {
		quota, raised, count, size = 24<<20, 46<<20, 300_000, 1
	}
	rc := inDrill(t, 3, "--replicas 0 --quota "+strconv.Itoa(quota>>20)+"MiB")
	want := rc.fill("orders", defaultCollection, "document-", count, size)
	rc.run("backup create-cluster %s", rc.backups)

	rc = rc.successor(1)
	refusal := rc.fails("backup restore-cluster %s --timeout 20s", rc.backups)
	assert.Equal(t, []string{"0"}, rc.stat("orders", "", "curr_items"))
	assert.Contains(t, rc.fails("backup restore-cluster %s --dry-run", rc.backups), "needs a quota")
	rc.follow(refusal, advice.QuotaForRestore("orders", raised))
	rc.run("backup restore-cluster %s --timeout 20s", rc.backups)
	assert.Equal(t, raised, rc.buckets()["orders"].QuotaBytes)
	rc.restartAll()
	rc.requireDocuments("orders", want)
}

// testdata/0.6 was written by that release. Never change it.
func TestRecoveryFromAFolderOfAnOlderRelease(t *testing.T) {
	rc := inDrill(t, 2, "")
	require.NoError(t, os.CopyFS(rc.backups, os.DirFS("internal/clusterbackup/testdata/0.6")))
	rc.run("backup check %s", rc.backups)
	assert.Contains(t, rc.run("backup restore-cluster %s", rc.backups), "restored 5 documents from backup 2")
	rc.requireDocuments("orders", map[place]version{{"carts", "k2"}: {value: "vvvvvvvv"}, {defaultCollection, "k1"}: {value: "vvvvvvvv"}})
	assert.Equal(t, map[string]int64{defaultCollection: 0, "carts": 3600}, rc.collections("orders"))
}

func TestRecoveryOfAClusterHasADryRun(t *testing.T) {
	rc := inDrill(t, 2, "")
	rc.run("buckets create stock --vbuckets 2")
	rc.setCollection("orders", "carts", 0)
	rc.fill("orders", "carts", "k", 20, 8)
	rc.fill("stock", defaultCollection, "k", 7, 8)
	rc.run("throttle --moves-per-node 3")
	rc.run("backup create-cluster %s", rc.backups)

	rc = rc.successor(1)
	rc.run("buckets create stock --vbuckets 8 --replicas 0")
	before := rc.buckets()["stock"].UUID
	printed := rc.run("backup restore-cluster %s --dry-run", rc.backups)
	for _, text := range []string{
		"would create collections: _default.carts\nwould restore 20 documents",
		"would restore 7 documents", `"orders" gets 0 replicas instead of 1`,
		"would restore the users and settings",
	} {
		assert.Contains(t, printed, text)
	}
	assert.Len(t, rc.buckets(), 1)
	assert.Equal(t, before, rc.buckets()["stock"].UUID)
	assert.NotContains(t, rc.run("throttle --json"), `"moves_per_node":3`)
	assert.NotContains(t, rc.run("status"), "unfinished")
}

func TestRecoveryOfClusterIsReportedWhileUnfinished(t *testing.T) {
	rc := inDrill(t, 1, "--replicas 0")
	want := rc.fill("orders", defaultCollection, "k", 100, 100_000)
	rc.run("backup create-cluster %s", rc.backups)
	way := advice.Restoring(rc.backups, rc.uuid())

	rc = rc.successor(1)
	dies := &transcript{when: "restoring vbuckets", then: func(interrupt chan<- os.Signal) { interrupt <- os.Interrupt }}
	_, exit := rc.enter(dies, "backup restore-cluster %s --rate 256KiB/s", rc.backups)
	require.Equal(t, exitFailed, exit)
	rc.restartAll()
	var status client.Status
	ask(t, rc.manager.Socket(), "/status", &status)
	assert.Contains(t, fmt.Sprint(trouble.ReportOf(status, nil).Findings), way.Command, "the page has it too")
	rc.follow(rc.run("status"), way)
	assert.NotContains(t, rc.run("status"), "unfinished")
	rc.requireDocuments("orders", want)
}

func TestRecoveryDoesNotNeedABucketThatWasDeletedDuringItsBackup(t *testing.T) {
	rc := inDrill(t, 1, "--replicas 0")
	rc.run("buckets create stock --vbuckets 2 --replicas 0")
	rc.run("buckets create trash --vbuckets 2 --replicas 0")
	want := rc.fill("stock", defaultCollection, "k", 20, 8)
	deleting := &transcript{when: "backing up vbuckets", then: func(chan<- os.Signal) {
		rc.run("buckets delete orders --yes")
		rc.run("buckets delete trash --yes")
	}}
	printed, exit := rc.enter(deleting, "backup create-cluster %s --timeout 20s", rc.backups)
	assert.Equal(t, exitComplete, exit)
	assert.Contains(t, printed, `warning: "orders" is skipped, because it was deleted`)
	assert.Contains(t, printed, `warning: "trash" is skipped, because it was deleted`)
	rc.run("backup check %s", rc.backups)

	rc = rc.successor(1)
	rc.run("backup restore-cluster %s", rc.backups)
	assert.Len(t, rc.buckets(), 1)
	rc.requireDocuments("stock", want)
}

func TestRecoveryFindsNoRecordsOfDeletedBuckets(t *testing.T) {
	rc := inDrill(t, 2, "")
	rc.run("buckets create stock --vbuckets 2")
	rc.run("backup create-cluster %s", rc.backups)
	uuid := rc.buckets()["orders"].UUID
	rc.run("buckets delete orders --yes")
	requireOnlyStock := func(s store.Store) {
		entries, err := s.List(t.Context(), "")
		require.NoError(t, err)
		var keys []string
		for _, e := range entries {
			if (strings.Contains(e.Key, "/") && !strings.HasSuffix(e.Key, "/stock")) || strings.Contains(string(e.Value), uuid) {
				keys = append(keys, e.Key)
			}
		}
		assert.Equal(t, []string{"bucket-config/orders"}, keys, "only the record that gives the next bucket of this name another directory")
		_, _, err = s.Get(t.Context(), "balanced/stock")
		assert.NoError(t, err)
	}
	rc.stopManager()
	rc.inStore(func(s store.Store) {
		requireOnlyStock(s)
		// as release 0.6 leaves them
		for _, key := range []string{"balanced/older", "diverged/older", "gaps/older", "gaps/older/unreadable"} {
			_, err := s.CompareAndSet(t.Context(), key, []byte("{}"), 0)
			require.NoError(t, err)
		}
	})
	rc.startManager()
	rc.stopManager()
	rc.inStore(requireOnlyStock)
}
