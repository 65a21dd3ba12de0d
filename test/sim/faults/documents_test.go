package faults

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/testdata/bridge"
	"github.com/shearpin/shearpin/test/memnet"
)

// These steps change many documents at once.

// batchPrefix begins the keys that the step "write" makes. Unlike other keys, they are in the
// vbuckets where an SDK or a restore would put them.
const batchPrefix = "doc-"

func (l *ledger) newKeyIn(at vbucket) string {
	for {
		if key := batchPrefix + l.newKey(); crc32.ChecksumIEEE([]byte(key))>>16%vbuckets == uint32(at.vb) {
			return key
		}
	}
}

// writeBatch adds documents to each collection in each vbucket, and replaces or deletes some of
// those from earlier batches.
func (w *world) writeBatch() {
	var all sync.WaitGroup
	defer all.Wait()
	for _, at := range w.allVBuckets() {
		rng := rand.New(rand.NewPCG(w.rng.Uint64(), 0))
		all.Go(func() {
			c := w.newClient()
			defer c.close()
			c.collections = true
			c.writeBatchTo(at, rng)
		})
	}
}

func (c *client) writeBatchTo(at vbucket, rng *rand.Rand) {
	const added = 8
	versions := c.ledger.versionsIn(at)
	maps.DeleteFunc(versions, func(id documentID, _ []version) bool { return !strings.HasPrefix(id.key, batchPrefix) })
	ids := slices.SortedFunc(maps.Keys(versions), func(a, b documentID) int { return cmp.Compare(a.key, b.key) })
	ids = slices.DeleteFunc(ids, func(documentID) bool { return rng.IntN(3) > 0 })
	for _, collection := range slices.Sorted(maps.Keys(c.ledger.rules[at.bucket].collections)) {
		for range added {
			ids = append(ids, documentID{collection, c.ledger.newKeyIn(at)})
		}
	}
	timeouts := 0
	for _, id := range ids {
		// A SET would inherit the attributes of whichever version it replaces.
		d := randomDocument(rng, rng.IntN(3) == 0 || slices.ContainsFunc(versions[id], version.hasAttributes))
		if versions[id] != nil && rng.IntN(3) > 0 {
			d = document{presence: tombstone}
		}
		var level mcbp.DurabilityLevel
		if rng.IntN(3) == 0 && timeouts == 0 && !d.hasAttributes() {
			level = mcbp.DurabilityMajority
		}
		_, err := c.change(at, id, d, level)
		if errors.Is(err, mcbp.StatusDurabilityImpossible) {
			_, err = c.change(at, id, d, 0)
		}
		if err != nil && !errors.As(err, new(mcbp.Status)) {
			timeouts++
		}
		if timeouts > 1 { // plain writes fail too
			return
		}
	}
}

func randomDocument(rng *rand.Rand, withAttributes bool) document {
	d := document{presence: live, flags: rng.Uint32(), value: fmt.Sprint("v", rng.Uint32(), strings.Repeat(" compressible", rng.IntN(20)))}
	if rng.IntN(2) == 0 {
		d.value = fmt.Sprintf(`{"text":%q}`, d.value)
		d.datatype = mcbp.DatatypeJSON
	}
	if withAttributes {
		sized := func(text string) string { return string(binary.BigEndian.AppendUint32(nil, uint32(len(text)))) + text }
		d.value = sized(sized(fmt.Sprintf("tag\x00%d\x00", rng.Uint32()))) + d.value
		d.datatype |= mcbp.DatatypeXattr
	}
	if rng.IntN(3) == 0 {
		d.expiry = uint32(time.Now().Add(oneOf(rng, 10*time.Second, 5*time.Hour, 1000*time.Hour)).Unix())
	}
	return d
}

// request returns the command that gives a key this state.
func (d document) request() *mcbp.Packet {
	if d.presence == tombstone {
		return &mcbp.Packet{Opcode: mcbp.OpDelete}
	}
	p := &mcbp.Packet{Opcode: mcbp.OpSet, Datatype: d.datatype, Value: []byte(d.value)}
	p.Extras = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(nil, d.flags), d.expiry)
	if d.hasAttributes() { // no other command sets attributes and flags together
		const setWithMeta, revision, cas, newCASWithoutResolution = 0xa2, 1, 1, 0x04 | 0x08
		p.Opcode = setWithMeta
		p.Extras = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(p.Extras, revision), cas)
		p.Extras = binary.BigEndian.AppendUint32(p.Extras, newCASWithoutResolution)
	}
	return p
}

// overfill writes more to a cache than its nodes have room for. The ledger doesn't follow these
// documents.
func (w *world) overfill(b bucket) {
	const perQuota = 100
	rules := w.ledger.rules[b.Name]
	rules.evicts = true
	rules.purges = true
	value := make([]byte, b.QuotaBytes/perQuota)
	_, err := rand.NewChaCha8([32]byte{}).Read(value)
	require.NoError(w.t, err)
	w.failing(vbucketsOf(b.Name), 0, func(c *client, at vbucket) bool {
		pace := time.NewTicker(100 * time.Millisecond)
		defer pace.Stop()
		for range perQuota * 2 / 3 { // most nodes have two copies
			set := &mcbp.Packet{Opcode: mcbp.OpSet, VBucket: at.vb, Extras: make([]byte, 8), Key: []byte(w.ledger.newKey()), Value: value}
			if _, err := c.do(at, set); err != nil && !errors.As(err, new(mcbp.Status)) {
				return false
			}
			<-pace.C
		}
		return true
	})
}

// purge waits until a bucket's tombstones are old enough, and has the servers that work purge them.
// Left alone, they would only do so after minutes, or once the files have grown.
func (w *world) purge(b bucket) {
	rules := w.ledger.rules[b.Name]
	if !rules.purgesSoon() || (*program == "" && b.Kind != rebalance.Ephemeral) { // embedded nodes purge no files
		return
	}
	elapse(rules.tombstoneAge + clockSlack)
	ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
	defer cancel()
	for _, node := range w.nodesThatAre(working, w.serversOf(b.Name)) {
		w.outcome("purge", w.purgeOn(ctx, node, b))
	}
	elapse(clockSlack)
}

func (w *world) purgeOn(ctx context.Context, node string, b bucket) error {
	engine, err := kv.Connect(ctx, w.observe(node), b.Name)
	if err != nil {
		return err
	}
	defer engine.Close()
	if b.Kind == rebalance.Ephemeral {
		return engine.SetParam(ctx, "ephemeral_metadata_purge_interval", "1")
	}
	for _, at := range vbucketsOf(b.Name) {
		if w.chainOf(at).Contains(node) {
			err = errors.Join(err, engine.Compact(ctx, at.vb, time.Now().Add(-w.ledger.rules[b.Name].tombstoneAge)))
		}
	}
	return err
}

// archive is a bucket's folder of backups, with the ledger as of the newest one.
type archive struct {
	folder      string
	versions    map[vbucket]map[documentID][]version
	collections []uint32
}

func (w *world) nodesOf(bucket string) *bridge.Nodes {
	nodes := &bridge.Nodes{
		Bucket: bucket, Credentials: credentials(), Dial: w.net.Dialer(memnet.Observer), Timeout: clientTimeout, Log: w.log,
	}
	for _, node := range w.serversOf(bucket) {
		nodes.Seeds = append(nodes.Seeds, w.machines[node].addr())
	}
	return nodes
}

func (w *world) backUp(bucket string) error {
	a := w.archives[bucket]
	if a == nil {
		a = &archive{folder: w.t.TempDir(), versions: map[vbucket]map[documentID][]version{}}
		w.archives[bucket] = a
	}
	if err := bridge.Backup(w.t.Context(), w.nodesOf(bucket), a.folder); err != nil {
		return err
	}
	for _, at := range vbucketsOf(bucket) {
		a.versions[at] = w.ledger.versionsIn(at)
	}
	a.collections = slices.Collect(maps.Keys(w.ledger.rules[bucket].collections))
	return nil
}

// restoreBackup overwrites the documents of batches with those in the newest backup, except in
// collections that were dropped since.
func (w *world) restoreBackup(bucket string) error {
	a := w.archives[bucket]
	if a == nil || a.collections == nil {
		return errors.New("there is no backup")
	}
	rules := w.ledger.rules[bucket]
	source := bridge.Source{Folder: a.folder, Prefixes: []string{batchPrefix}}
	for _, id := range a.collections {
		if c := rules.collections[id]; c != nil {
			source.Collections = append(source.Collections, "_default."+c.name)
		}
	}
	err := bridge.Restore(w.t.Context(), source, w.nodesOf(bucket))
	for at, saved := range a.versions {
		for id, versions := range saved {
			possible := w.ledger.possible(at, versions)
			for _, v := range possible {
				if v.presence == live && strings.HasPrefix(id.key, batchPrefix) {
					v.ack = write{durable: true, at: time.Now()}
					v.ambiguous = err != nil || len(possible) > 1 || rules.mayVanish(v)
					w.ledger.recordVersion(at, id, v)
				}
			}
		}
	}
	return err
}
