package main

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
	"github.com/shearpin/shearpin/test/seeds"
)

var histories = flag.Int("histories", 4, "how many random histories TestRecoveryFromRandomHistories tries")

// A history is everyday work with backups at random points, and two disasters. After each, the
// operator follows the product's advice, and everything restarts. The cluster must then equal a
// model, which only allows for the differences that a command has announced.
func TestRecoveryFromRandomHistories(t *testing.T) {
	long.Only(t)
	race.Slow(t)
	t.Parallel()
	for i := range uint64(*histories) {
		seed := seeds.First() + i
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			h := &history{recoveryCluster: newRecoveryCluster(t, 3), rng: rand.New(rand.NewPCG(seed, 0)), now: model{}}
			for _, name := range historyBuckets {
				h.createBucket(name)
			}
			for range 2 {
				h.work()
				oneOf(h, h.loseVBuckets, h.loseStore, h.loseCluster)()
				h.restartAll()
				h.requireModel()
			}
		})
	}
}

var historyBuckets, historyCollections = []string{"orders", "stock"}, []string{defaultCollection, "carts", "items"}

// historyKeys is the number of keys that each collection may have.
const historyKeys = 16

type history struct {
	*recoveryCluster

	rng *rand.Rand
	// now is the cluster's expected content, and saved its content at the last backup of documents.
	now, saved model
	// stored is its content at the last backup of its store, and storeBackup is the file.
	stored      model
	storeBackup string
}

// model has the buckets by name.
type model map[string]*modelBucket

type modelBucket struct {
	bucketSettings

	uuid        string
	collections map[string]int64
	documents   map[place]version
}

func (m model) clone() model {
	c := model{}
	for name, b := range m {
		c[name] = &modelBucket{b.bucketSettings, b.uuid, maps.Clone(b.collections), maps.Clone(b.documents)}
	}
	return c
}

func oneOf[T any](h *history, choices ...T) T { return choices[h.rng.IntN(len(choices))] }

// work performs random operations, including at least one backup.
func (h *history) work() {
	steps := []func(string){h.backUp}
	for range 8 {
		steps = append(steps, oneOf(h, h.change, h.change, h.changeCollection,
			h.changeCollection, h.edit, h.flush, h.recreate, h.move, h.backUp, h.backUpStore))
	}
	h.rng.Shuffle(len(steps), func(i, j int) { steps[i], steps[j] = steps[j], steps[i] })
	for _, step := range steps {
		step(oneOf(h, historyBuckets...))
	}
}

func (h *history) createBucket(name string) {
	s := bucketSettings{
		vbuckets: oneOf(h, 4, 8), replicas: h.rng.IntN(min(2, len(h.nodes))), quota: oneOf[int64](h, 100, 200, 300) << 20,
		eviction: oneOf(h, rebalance.ValueEviction, rebalance.FullEviction),
	}
	h.run("buckets create %s --vbuckets %d --replicas %d --quota %dMiB --eviction %s",
		name, s.vbuckets, s.replicas, s.quota>>20, s.eviction)
	h.now[name] = &modelBucket{s, h.buckets()[name].UUID, map[string]int64{defaultCollection: 0}, map[place]version{}}
	h.change(name)
}

func (b *modelBucket) places() (all []place) {
	for _, collection := range slices.Sorted(maps.Keys(b.collections)) {
		for i := range historyKeys {
			all = append(all, place{collection, fmt.Sprint("k", i)})
		}
	}
	return all
}

// change writes and deletes documents.
func (h *history) change(bucket string) { h.changeSome(bucket, true) }

func (h *history) changeSome(bucket string, deletes bool) {
	b, now, written := h.now[bucket], time.Now().Unix(), map[place]version{}
	var deleted []place
	for _, p := range b.places() {
		switch n := h.rng.IntN(8); {
		case n < 3:
			v := version{fmt.Sprint(h.rng.Uint32()), oneOf(h, 0, 0, now+2*3600, now+48*3600)}
			written[p] = v
			if limit := b.collections[p.collection]; limit > 0 && (v.expiry == 0 || v.expiry > now+limit) {
				v.expiry = now + limit
			}
			b.documents[p] = v
		case n == 3 && deletes:
			deleted = append(deleted, p)
			delete(b.documents, p)
		}
	}
	h.t.Logf("%s: writing %v, deleting %v", bucket, written, deleted)
	h.write(bucket, written)
	h.send(bucket, deleted, func(place) mcbp.Packet { return mcbp.Packet{Opcode: mcbp.OpDelete} })
}

func (h *history) changeCollection(bucket string) {
	b, name, limit := h.now[bucket], oneOf(h, historyCollections...), oneOf[int64](h, 0, 3600, 24*3600)
	if _, exists := b.collections[name]; exists && name != defaultCollection && h.rng.IntN(3) == 0 {
		h.setCollection(bucket, name, dropped)
		delete(b.collections, name)
		maps.DeleteFunc(b.documents, func(p place, _ version) bool { return p.collection == name })
		return
	}
	h.setCollection(bucket, name, limit)
	b.collections[name] = limit
	h.change(bucket)
}

func (h *history) edit(bucket string) {
	switch b := h.now[bucket]; h.rng.IntN(3) {
	case 0:
		b.quota = oneOf[int64](h, 100, 200, 300) << 20
		h.run("buckets edit %s --quota %dMiB", bucket, b.quota>>20)
	case 1:
		b.compaction.Threshold = oneOf(h, 40, 60)
		h.run("buckets edit %s --compaction %d", bucket, b.compaction.Threshold)
	default:
		b.replicas = h.rng.IntN(min(2, len(h.nodes)))
		h.run("buckets edit %s --replicas %d", bucket, b.replicas)
		h.run("rebalance")
	}
}

func (h *history) flush(bucket string) {
	h.run("buckets flush %s --yes", bucket)
	clear(h.now[bucket].documents)
	h.change(bucket)
}

func (h *history) recreate(bucket string) {
	h.run("buckets delete %s --yes", bucket)
	h.createBucket(bucket)
}

func (h *history) move(string) {
	h.run("nodes edit %s --weight %d", oneOf(h, h.nodes...).name, oneOf(h, 1, 2, 3))
	h.run("rebalance")
}

func (h *history) nightly() {
	h.run("backup create-cluster %s %s", h.backups, oneOf(h, "", "--keep 1", "--full --keep 1"))
}

func (h *history) backUp(string) {
	h.nightly()
	h.saved = h.now.clone()
	h.stored, h.storeBackup = h.saved, fmt.Sprintf("%s/clusters/%s/store.backup", h.backups, h.uuid())
}

func (h *history) backUpStore(string) {
	h.stored, h.storeBackup = h.now.clone(), h.path("store.backup")
	h.run("store backup %s", h.storeBackup)
}

// loseVBuckets destroys all machines but one. Clients and the nightly backup go on before the
// operator restores anything.
func (h *history) loseVBuckets() {
	if len(h.nodes) == 1 {
		h.loseStore()
		return
	}
	for _, name := range historyBuckets { // the replicas that survive must have everything
		if h.now[name].replicas == 0 {
			continue
		}
		require.Eventually(h.t,
			func() bool { _, exit := h.enter(new(transcript), "verify %s", name); return exit == exitComplete }, within, slow)
	}
	survivor := h.rng.IntN(len(h.nodes))
	h.loseNodes(slices.Delete(slices.Clone(h.nodes), survivor, survivor+1)...)
	emptied := map[string]func(place) bool{}
	for name, status := range h.buckets() {
		emptied[name] = func(p place) bool {
			vb := vbmap.VBucketOf(p.key, status.VBuckets)
			return slices.ContainsFunc(status.Losses, func(l rebalance.PossibleLoss) bool {
				return l.Emptied && slices.Contains(l.VBuckets, vb)
			})
		}
		maps.DeleteFunc(h.now[name].documents, func(p place, _ version) bool { return emptied[name](p) })
	}
	for range h.rng.IntN(3) {
		h.changeSome(oneOf(h, historyBuckets...), false)
		h.nightly()
	}
	if h.rng.IntN(3) == 0 {
		h.restartAll()
	}
	for _, name := range historyBuckets {
		for _, command := range advised(h.run("status"), "backup restore FOLDER "+name+" ") {
			command = strings.Replace(command, "FOLDER", h.folder(name), 1)
			printed, exit := h.enter(new(transcript), "%s", command)
			if strings.Contains(printed, "no documents were restored") {
				printed, exit = h.enter(new(transcript), "%s --shorten-expiry", command)
			}
			if h.saved[name].uuid == h.now[name].uuid {
				require.Equal(h.t, exitComplete, exit)
				h.noteRestored(name, emptied[name], printed)
			} else { // the documents of a deleted bucket must not come back
				require.Contains(h.t, printed, "no backup")
			}
		}
		h.run("buckets acknowledge-loss %s", name)
	}
}

// noteRestored adds the saved documents of emptied vbuckets to the model.
func (h *history) noteRestored(bucket string, emptied func(place) bool, printed string) {
	b, saved := h.now[bucket], h.saved[bucket]
	for name, limit := range saved.collections {
		if _, exists := b.collections[name]; !exists {
			require.Regexp(h.t, "created collections: .*"+name, printed)
			b.collections[name] = limit
		}
	}
	for p, v := range saved.documents {
		if _, exists := b.documents[p]; exists || !emptied(p) {
			continue
		}
		latest := time.Now().Unix() + b.collections[p.collection]
		if strings.Contains(printed, p.collection+" expire earlier") && (v.expiry == 0 || v.expiry > latest) {
			v.expiry = latest
		}
		b.documents[p] = v
	}
}

func (h *history) loseStore() {
	h.restoreStore(h.storeBackup)
	if h.rng.IntN(2) == 0 { // the operator starts the manager too early
		h.startManager()
		h.enter(new(transcript), "janitor") // it fails if the store is outdated
		h.stopManager()
	}
	for _, name := range historyBuckets {
		if strings.Contains(h.run("buckets adopt %s --standalone", name), "those of the store's backup") {
			h.now[name].compaction = h.stored[name].compaction
		}
	}
	h.startManager()
	h.healthy()
	if h.rng.IntN(2) == 0 {
		h.backUp("")
	}
}

func (h *history) loseCluster() {
	lost, existing := h.uuid(), int64(0)
	h.recoveryCluster, h.now = h.successor(1+h.rng.IntN(3)), h.saved.clone()
	if h.rng.IntN(2) == 0 { // the bucket from init, and its first nightly backup
		existing = 256 << 20
		h.run("buckets create orders --vbuckets 4 --replicas 0")
		h.nightly()
	}
	h.run("backup restore-cluster %s --cluster %s --dry-run", h.backups, lost)
	printed := h.run("backup restore-cluster %s --cluster %s", h.backups, lost)
	for name, status := range h.buckets() {
		b := h.now[name]
		if b.uuid = status.UUID; strings.Contains(printed, fmt.Sprintf("%q gets %d replicas", name, len(h.nodes)-1)) {
			b.replicas = len(h.nodes) - 1
		}
		if strings.Contains(printed, fmt.Sprintf("%q keeps its quota", name)) {
			b.quota = max(b.quota, existing)
		}
	}
}

func (h *history) requireModel() {
	const slack = 60 // seconds between a write and the model's reading of the clock
	buckets := h.buckets()
	require.ElementsMatch(h.t, historyBuckets, slices.Sorted(maps.Keys(buckets)))
	for name, want := range h.now {
		require.Equal(h.t, want.bucketSettings, settingsOf(buckets[name]), name)
		require.Equal(h.t, []string{buckets[name].Directory + "/" + name}, h.stat(name, "config", "ep_dbname"))
		require.Equal(h.t, want.collections, h.collections(name), name)
		found := h.read(name, want.places())
		for p, v := range found {
			if expiry := want.documents[p].expiry; max(v.expiry-expiry, expiry-v.expiry) <= slack {
				found[p] = version{v.value, expiry}
			}
		}
		require.Equal(h.t, want.documents, found, name)
	}
}
