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
func inDrill(t *testing.T, nodes int, bucketFlags string) *drill {
	t.Helper()
	long.Only(t)
	t.Parallel()
	d := newDrill(t, nodes)
	d.run("buckets create orders --vbuckets 4 %s", bucketFlags)
	return d
}

func TestRecoveryOfEmptiedVBucketsUsesTheBackupFromBeforeTheLoss(t *testing.T) {
	d := inDrill(t, 2, "--replicas 0")
	want := d.fill("orders", defaultCollection, "first", 40, 8)
	d.run("backup create-cluster %s", d.backups)
	want = merged(want, d.fill("orders", defaultCollection, "second", 40, 8))
	d.run("backup create-cluster %s", d.backups)
	d.loseNodes(d.nodes[1])

	d.run("backup create-cluster %s", d.backups)
	assert.Regexp(t, `warning: backup 3 has no documents in .*, but backup 2 has`, d.run("backup restore %s orders", d.folder("orders")))
	want = merged(want, d.fill("orders", defaultCollection, "third", 40, 8))
	assert.Contains(t, d.run("backup create-cluster %s --full --keep 1", d.backups), "until the loss is acknowledged: 1 2\n")
	assert.Contains(t, d.run("backup restore %s orders", d.folder("orders")), "warning: backup 4 was made after")

	// A second loss, before the first was repaired: each backup now has a part of the documents.
	d.loseNodes(d.nodes[1])
	d.run("backup create orders %s --full --keep 1", d.folder("orders"))
	d.stopManager()
	d.run("backup create orders %s --full --keep 1", d.folder("orders"))
	d.startManager()
	d.healthy()
	d.restoreEmptied("orders")
	d.requireDocuments("orders", want)

	d.run("buckets acknowledge-loss orders")
	assert.Contains(t, d.run("backup create-cluster %s --full --keep 1", d.backups), "deleted old backups: 6 4 2 1\n")
}

func TestRecoveryFromBeforeALossThatFindsNothingNamesAnEarlierBackup(t *testing.T) {
	d := inDrill(t, 2, "--replicas 0")
	d.fill("orders", defaultCollection, "k", 40, 8)
	d.run("backup create-cluster %s", d.backups)
	d.loseNodes(d.nodes[1])
	d.run("buckets acknowledge-loss orders")
	d.run("backup create-cluster %s", d.backups)
	d.loseNodes(d.nodes[1])
	commands := advised(d.run("status"), "backup restore FOLDER orders ")
	require.Len(t, commands, 1)
	assert.Regexp(t, `warning: backup 2 has no.*, but backup 1 has`, d.run("%s", strings.Replace(commands[0], "FOLDER", d.folder("orders"), 1)))
}

func merged(a, b map[place]version) map[place]version {
	all := maps.Clone(a)
	maps.Copy(all, b)
	return all
}

func TestRecoveryThatFindsNothingNamesAnEarlierBackup(t *testing.T) {
	d := inDrill(t, 1, "--replicas 0")
	want := d.fill("orders", defaultCollection, "old", 8, 8)
	d.run("backup create-cluster %s", d.backups)
	d.run("buckets delete orders --yes")
	d.run("buckets create orders --vbuckets 2 --replicas 0")
	d.fill("orders", defaultCollection, "new", 8, 8)
	d.run("backup create-cluster %s", d.backups)
	assert.NotContains(t, d.run("backup restore %s orders --prefix other", d.folder("orders")), "warning")
	assert.Contains(t, d.run("backup restore %s orders --prefix old", d.folder("orders")), "but backup 1 has")
	d.run("backup restore %s orders --prefix old --backup 1", d.folder("orders"))
	d.requireDocuments("orders", want)
}

func TestRecoveryOfTheStoreTakesTheSettingsFromTheNodes(t *testing.T) {
	d := inDrill(t, 2, "--quota 100MiB")
	d.run("buckets create stock --vbuckets 2 --quota 100MiB")
	d.setCollection("orders", "gone", 0)
	d.setCollection("orders", "gone", 3600)
	d.run("janitor")
	d.run("store backup %s", d.path("store.backup"))
	d.run("buckets delete orders --yes")
	d.run("buckets create orders --vbuckets 2 --quota 200MiB --eviction full_eviction")
	d.setCollection("orders", "new", 0)
	orders := d.fill("orders", "new", "k", 20, 8)
	d.run("buckets edit stock --quota 300MiB")
	d.run("buckets flush stock --yes")
	stock := d.fill("stock", defaultCollection, "k", 20, 8)
	before := d.buckets()

	d.restoreStore(d.path("store.backup"))
	d.run("buckets adopt orders --standalone")
	d.run("buckets adopt stock --standalone")
	d.startManager()
	d.healthy()
	d.restartAll()
	for name, b := range d.buckets() {
		assert.Equal(t, settingsOf(before[name]), settingsOf(b), name)
		assert.Equal(t, []string{before[name].Directory + "/" + name}, d.stat(name, "config", "ep_dbname"))
	}
	require.Equal(t, map[string]int64{defaultCollection: 0, "new": 0}, d.collections("orders"))
	d.requireDocuments("orders", orders)
	d.requireDocuments("stock", stock)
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
func (d *drill) inStore(f func(s store.Store)) {
	s, err := store.OpenFile(d.path("s.db"))
	require.NoError(d.t, err)
	defer func() { require.NoError(d.t, s.Close()) }()
	f(s)
}

// An adoption by release 0.6 has left such a store behind.
func TestRecoveryIsAdvisedIfTheEnginesUseAnotherDirectory(t *testing.T) {
	d := inDrill(t, 2, "--directory actual")
	want := d.fill("orders", defaultCollection, "k", 20, 8)
	d.stopManager()
	d.inStore(func(s store.Store) {
		value, revision, err := s.Get(t.Context(), "bucket-config/orders")
		require.NoError(t, err)
		_, err = s.CompareAndSet(t.Context(), "bucket-config/orders", []byte(strings.Replace(string(value), "actual", "stale", 1)), revision)
		require.NoError(t, err)
	})
	d.startManager()
	require.Eventually(t, func() bool { return len(d.buckets()["orders"].Problems) > 0 }, within/4, slow)
	assert.Contains(t, d.fails("wait --healthy --timeout 1s"), `"actual/orders"`)
	d.follow(d.run("status"), advice.OtherDirectory("orders"))
	d.healthy()
	d.restartAll()
	assert.Equal(t, []string{"actual/orders"}, d.stat("orders", "config", "ep_dbname"))
	d.requireDocuments("orders", want)
}

func TestRecoveryOfAnOldStoreLeavesDisputedSettingsToTheOperator(t *testing.T) {
	d := inDrill(t, 2, "--max-ttl 1m")
	d.run("store backup %s", d.path("old"))
	d.run("buckets edit orders --max-ttl 1h --tombstone-age 1d")
	d.healthy()
	d.restoreStore(d.path("old"))
	seconds := 0
	d.onNodes("orders", func(node *kv.Client) {
		seconds += 3600
		require.NoError(t, node.SetParam(t.Context(), "max_ttl", strconv.Itoa(seconds)))
	})
	d.startManager()
	d.run("buckets adopt orders")
	require.Eventually(t, func() bool {
		return strings.Contains(fmt.Sprint(d.buckets()["orders"].Problems), "max_ttl is 1h on n0, but 2h on n1")
	}, within/4, slow)
	d.follow(d.run("status"), advice.ChooseSetting("orders", "max_ttl", "1h"))
	d.healthy()
	d.requireParameters("orders", map[string]string{"max_ttl": "3600", "persistent_metadata_purge_age": "86400"})
}

func TestRecoveryKeepsExpiriesThatAreOlderThanTheMaxTTL(t *testing.T) {
	d := inDrill(t, 2, "")
	d.setCollection("orders", "carts", 0)
	want := merged(d.fill("orders", "carts", "k", 20, 8), d.fill("orders", defaultCollection, "k", 10, 8))
	late := map[place]version{{"carts", "late"}: {"v", time.Now().Add(48 * time.Hour).Unix()}}
	d.write("orders", late)
	want = merged(want, late)
	d.setCollection("orders", "carts", 3600)
	d.setCollection("orders", defaultCollection, 7200)
	d.run("backup create-cluster %s", d.backups)
	limits := d.collections("orders")

	d = d.successor(2)
	assert.NotContains(t, d.run("backup restore-cluster %s", d.backups), "warning")
	d.restartAll()
	d.requireDocuments("orders", want)
	assert.Equal(t, limits, d.collections("orders"))

	// Now the collections exist, and have their limits.
	d.run("buckets flush orders --yes")
	d.run("backup restore-cluster %s", d.backups)
	d.requireDocuments("orders", want)
	assert.Equal(t, limits, d.collections("orders"))

	d.run("buckets flush orders --yes")
	d.setCollection("orders", "carts", 600)
	const warning = "21 documents in _default.carts expire earlier than in the backup"
	assert.Contains(t, d.run("backup restore-cluster %s --dry-run", d.backups), warning)
	assert.Contains(t, d.run("backup restore %s orders --dry-run", d.folder("orders")), warning)
	assert.Contains(t, d.run("backup restore %s orders", d.folder("orders")), warning)

	d.run("backup restore %s orders --collection _default.carts --into _default.review", d.folder("orders"))
	d.requireDocuments("orders", map[place]version{{"review", "k0"}: want[place{"carts", "k0"}]})
	assert.Equal(t, int64(3600), d.collections("orders")["review"])
}

func TestRecoveryOntoFewerNodesChecksForRoomFirst(t *testing.T) {
	quota, raised, count, size := 2<<20, int64(6<<20), 300, 10_000 // embedded nodes keep values in memory
	if *realEngine != "" {
		quota, raised, count, size = 24<<20, 46<<20, 300_000, 1
	}
	d := inDrill(t, 3, "--replicas 0 --quota "+strconv.Itoa(quota>>20)+"MiB")
	want := d.fill("orders", defaultCollection, "document-", count, size)
	d.run("backup create-cluster %s", d.backups)

	d = d.successor(1)
	refusal := d.fails("backup restore-cluster %s --timeout 20s", d.backups)
	assert.Equal(t, []string{"0"}, d.stat("orders", "", "curr_items"))
	assert.Contains(t, d.fails("backup restore-cluster %s --dry-run", d.backups), "needs a quota")
	d.follow(refusal, advice.QuotaForRestore("orders", raised))
	d.run("backup restore-cluster %s --timeout 20s", d.backups)
	assert.Equal(t, raised, d.buckets()["orders"].QuotaBytes)
	d.restartAll()
	d.requireDocuments("orders", want)
}

// testdata/0.6 was written by that release. Never change it.
func TestRecoveryFromAFolderOfAnOlderRelease(t *testing.T) {
	d := inDrill(t, 2, "")
	require.NoError(t, os.CopyFS(d.backups, os.DirFS("internal/clusterbackup/testdata/0.6")))
	d.run("backup check %s", d.backups)
	assert.Contains(t, d.run("backup restore-cluster %s", d.backups), "restored 5 documents from backup 2")
	d.requireDocuments("orders", map[place]version{{"carts", "k2"}: {value: "vvvvvvvv"}, {defaultCollection, "k1"}: {value: "vvvvvvvv"}})
	assert.Equal(t, map[string]int64{defaultCollection: 0, "carts": 3600}, d.collections("orders"))
}

func TestRecoveryOfAClusterHasADryRun(t *testing.T) {
	d := inDrill(t, 2, "")
	d.run("buckets create stock --vbuckets 2")
	d.setCollection("orders", "carts", 0)
	d.fill("orders", "carts", "k", 20, 8)
	d.fill("stock", defaultCollection, "k", 7, 8)
	d.run("throttle --moves-per-node 3")
	d.run("backup create-cluster %s", d.backups)

	d = d.successor(1)
	d.run("buckets create stock --vbuckets 8 --replicas 0")
	before := d.buckets()["stock"].UUID
	printed := d.run("backup restore-cluster %s --dry-run", d.backups)
	for _, text := range []string{
		"would create collections: _default.carts\nwould restore 20 documents", "would restore 7 documents", `"orders" gets 0 replicas instead of 1`,
		"would restore the users and settings",
	} {
		assert.Contains(t, printed, text)
	}
	assert.Len(t, d.buckets(), 1)
	assert.Equal(t, before, d.buckets()["stock"].UUID)
	assert.NotContains(t, d.run("throttle --json"), `"moves_per_node":3`)
	assert.NotContains(t, d.run("status"), "unfinished")
}

func TestRecoveryOfAClusterShowsWhileItIsUnfinished(t *testing.T) {
	d := inDrill(t, 1, "--replicas 0")
	want := d.fill("orders", defaultCollection, "k", 100, 100_000)
	d.run("backup create-cluster %s", d.backups)
	way := advice.Restoring(d.backups, d.uuid())

	d = d.successor(1)
	dies := &transcript{when: "restoring vbuckets", then: func(interrupt chan<- os.Signal) { interrupt <- os.Interrupt }}
	_, exit := d.enter(dies, "backup restore-cluster %s --rate 256KiB/s", d.backups)
	require.Equal(t, exitFailed, exit)
	d.restartAll()
	var status client.Status
	ask(t, d.manager.Socket(), "/status", &status)
	assert.Contains(t, strings.Join(trouble.Texts(trouble.Of(status, nil).Findings), "\n"), way.Command, "the page has it too")
	d.follow(d.run("status"), way)
	assert.NotContains(t, d.run("status"), "unfinished")
	d.requireDocuments("orders", want)
}

func TestRecoveryDoesNotNeedABucketThatWasDeletedDuringItsBackup(t *testing.T) {
	d := inDrill(t, 1, "--replicas 0")
	d.run("buckets create stock --vbuckets 2 --replicas 0")
	d.run("buckets create trash --vbuckets 2 --replicas 0")
	want := d.fill("stock", defaultCollection, "k", 20, 8)
	deleting := &transcript{when: "backing up vbuckets", then: func(chan<- os.Signal) {
		d.run("buckets delete orders --yes")
		d.run("buckets delete trash --yes")
	}}
	printed, exit := d.enter(deleting, "backup create-cluster %s --timeout 20s", d.backups)
	assert.Equal(t, exitComplete, exit)
	assert.Contains(t, printed, `warning: "orders" is skipped, because it was deleted`)
	assert.Contains(t, printed, `warning: "trash" is skipped, because it was deleted`)
	d.run("backup check %s", d.backups)

	d = d.successor(1)
	d.run("backup restore-cluster %s", d.backups)
	assert.Len(t, d.buckets(), 1)
	d.requireDocuments("stock", want)
}

func TestRecoveryFindsNoRecordsOfDeletedBuckets(t *testing.T) {
	d := inDrill(t, 2, "")
	d.run("buckets create stock --vbuckets 2")
	d.run("backup create-cluster %s", d.backups)
	uuid := d.buckets()["orders"].UUID
	d.run("buckets delete orders --yes")
	requireOnlyStock := func(s store.Store) {
		entries, err := s.List(t.Context(), "")
		require.NoError(t, err)
		var keys []string
		for _, e := range entries {
			if strings.Contains(e.Key, "/") && !strings.HasSuffix(e.Key, "/stock") || strings.Contains(string(e.Value), uuid) {
				keys = append(keys, e.Key)
			}
		}
		assert.Equal(t, []string{"bucket-config/orders"}, keys, "only the record that gives the next bucket of this name another directory")
		_, _, err = s.Get(t.Context(), "balanced/stock")
		assert.NoError(t, err)
	}
	d.stopManager()
	d.inStore(func(s store.Store) {
		requireOnlyStock(s)
		for _, key := range []string{"balanced/older", "diverged/older", "gaps/older", "gaps/older/unreadable"} { // as release 0.6 leaves them
			_, err := s.CompareAndSet(t.Context(), key, []byte("{}"), 0)
			require.NoError(t, err)
		}
	})
	d.startManager()
	d.stopManager()
	d.inStore(requireOnlyStock)
}
