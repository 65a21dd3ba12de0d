package kvnode_test

import (
	"encoding/binary"
	"flag"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/seeds"
)

var crashes = flag.Int("crashes", long.Choose(2, 10), "how often TestCrashes takes nodes down")

// version is a version of a document, as known to its writer or from a stream.
type version struct {
	seqno, cas uint64
	value      string
	deleted    bool
}

// copyOf is everything that a node has of a vbucket: its newest versions, its failover log, and the
// seqno up to which it claims to have everything: its high seqno, or the start of a snapshot that
// it has in part.
type copyOf struct {
	docs map[string]version
	log  []mcbp.FailoverEntry
	high uint64
}

// dump streams a vbucket from a node up to its current seqno. The node may still be handling frames
// from a closed connection; the documents may then be newer than the high seqno, but never older.
// A replica must have no incoming stream.
func dump(t testing.TB, n *kvnode.Node, vb uint16) copyOf {
	t.Helper()
	admin := login(t, n)
	defer admin.socket.Close()
	// As in engines, the stream of a replica that was cut off in a snapshot never ends.
	snapEnd := statUint(t, admin, "vbucket-digest", vb, "snap_end")
	high := statUint(t, admin, "vbucket-digest", vb, "high_seqno")
	isCutOff := snapEnd > high
	c := openDCP(t, n, kvnode.RoleProducer, "dump", "")
	defer c.socket.Close()
	r := mcbp.StreamRequest{
		VBucket: vb, Opaque: mcbp.Opaque{1}, Flags: mcbp.StreamFlagToLatest, End: mcbp.EndSeqnoForever,
	}
	c.write(r.Append(nil))
	answer := parsed(t, mcbp.ParseStreamRequestAnswer, c.read())
	require.Equal(t, mcbp.StatusSuccess, answer.Status)
	all := copyOf{docs: map[string]version{}, log: answer.Log, high: high}
	for seqno := uint64(0); !isCutOff || seqno < high; {
		switch f := c.read(); f.Opcode() {
		case mcbp.OpDCPSnapshotMarker:
		case mcbp.OpDCPSeqnoAdvanced:
			seqno = parsed(t, mcbp.ParseSeqnoMessage, f).Seqno
		case mcbp.OpDCPMutation:
			m := parsed(t, mcbp.ParseMutation, f)
			all.docs[string(m.Key[1:])] = version{m.BySeqno, m.CAS, string(m.Value), false}
			seqno = m.BySeqno
		case mcbp.OpDCPDeletion:
			m := parsed(t, mcbp.ParseDeletion, f)
			all.docs[string(m.Key[1:])] = version{m.BySeqno, m.CAS, string(m.Value), true}
			seqno = m.BySeqno
		case mcbp.OpDCPStreamEnd:
			require.False(t, isCutOff, "the stream has ended inside a snapshot")
			return all
		default:
			require.Fail(t, "another frame", "%v", f)
		}
	}
	return all
}

// claims returns the seqno up to which a replica is complete, according to its STREAM_REQ. Inside a
// snapshot, it may lack versions that were deduplicated. The stream of a closed connection may stay
// for a while.
func claims(t testing.TB, n *kvnode.Node, vb uint16) (upTo uint64) {
	t.Helper()
	c := openDCP(t, n, kvnode.RoleConsumer, "claims", "")
	defer c.socket.Close()
	add := mcbp.AddStream{VBucket: vb, Opaque: mcbp.Opaque{0xff, 0, 1, 0xff}}.Append(nil)
	c.write(add)
	for deadline := time.Now().Add(testTimeout); ; {
		switch f := c.read(); f.Opcode() {
		case mcbp.OpDCPStreamReq:
			request := parsed(t, mcbp.ParseStreamRequest, f)
			upTo = request.SnapStart
			c.write(mcbp.StreamRequestAnswer{Opaque: request.Opaque, Status: mcbp.StatusNotMyVBucket}.Append(nil))
		case mcbp.OpDCPAddStream:
			if f.Status() == mcbp.StatusNotMyVBucket {
				return upTo
			}
			require.Equal(t, mcbp.StatusKeyExists, f.Status())
			require.False(t, time.Now().After(deadline), "the old stream stays")
			c.write(add)
		default:
			c.write(mcbp.Response(f, mcbp.StatusSuccess).Frame())
		}
	}
}

// upper returns the seqno up to which a copy has the history of a UUID; ok is false if
// it has none of it.
func (c copyOf) upper(uuid uint64) (seqno uint64, ok bool) {
	for i, e := range c.log {
		if e.UUID != uuid {
			continue
		}
		if i == 0 {
			return c.high, true
		}
		return min(c.high, c.log[i-1].Seqno), true
	}
	return 0, false
}

// common is the seqno up to which two copies claim the same history.
func common(a, b copyOf) uint64 {
	for _, e := range a.log {
		mine, _ := a.upper(e.UUID)
		if theirs, ok := b.upper(e.UUID); ok {
			return min(mine, theirs)
		}
	}
	return 0
}

// agrees requires that two copies have the same documents, as far as they claim the same history. A
// document that one of them has replaced by a newer version may be missing.
func agrees(t testing.TB, what string, a, b copyOf) {
	t.Helper()
	upTo := common(a, b)
	for _, pair := range [][2]copyOf{{a, b}, {b, a}} {
		for key, mine := range pair[0].docs {
			if mine.seqno > upTo {
				continue
			}
			theirs, present := pair[1].docs[key]
			require.Truef(t, present, "%s: %q of seqno %d is missing, common up to %d\n%+v\n%+v", what, key, mine.seqno, upTo, a, b)
			if theirs.seqno <= upTo {
				require.Equalf(t, mine, theirs, "%s: %q differs, common up to %d\n%+v\n%+v", what, key, upTo, a, b)
			}
		}
	}
}

// crashCluster is a cluster that is taken down again and again. Vbucket i has an active and two
// replicas.
type crashCluster struct {
	t      *testing.T
	rng    *rand.Rand
	nodes  []*kvnode.Node
	active []int
	// acked and durable are what each vbucket's writer knows: the acknowledged versions, and those
	// before a SEQNO_PERSISTENCE.
	acked, durable []map[string]version
	// attemptLog records the attempts of each vbucket's durable writers. kept selects the attempts
	// that must survive once everything is reconnected, and what describes the fault.
	attemptLog [][]attemptLog
	kept       []func(attempt) bool
	what       []string
	fault      atomic.Value
	cycles     int

	relays                 []*relay
	lost, rolled, promoted int
}

const crashKeys = 12

func (cc *crashCluster) vbuckets() []int { return []int{0, 1, 2, 3} }

// crashRates are the speeds of a fast disk, of slow ones, and of one that hangs.
var crashRates = []int64{0, 0, 4 << 20, 300 << 10, kvnode.DiskStalled}

// connect replicates every active to the two other nodes, waits until all copies are equal, and
// looks for lost durable writes.
func (cc *crashCluster) connect() {
	t := cc.t
	for _, n := range cc.nodes {
		n.SetDiskRate(0)
	}
	for from, producer := range cc.nodes {
		for to, consumer := range cc.nodes {
			var r *relay
			for _, vb := range cc.vbuckets() {
				if from == to || cc.active[vb] != from {
					continue
				}
				if r == nil {
					r = join(t, producer, consumer, fmt.Sprintf("replication:n%d->n%d:default", from, to))
					cc.relays = append(cc.relays, r)
				}
				r.open(uint16(vb), 0)
			}
			if r != nil {
				cc.rolled += len(rollbacks(r))
			}
		}
	}
	admins := make([]*client, len(cc.nodes))
	for i, n := range cc.nodes {
		admins[i] = login(t, n)
		defer admins[i].socket.Close()
	}
	for _, vb := range cc.vbuckets() {
		cc.awaitDecided(vb)
		eventually(t, "copies are the same", func() bool {
			var all []string
			for _, c := range admins {
				all = append(all, c.summary(uint16(vb)))
			}
			return all[0] == all[1] && all[1] == all[2]
		})
	}
	onDisk := cc.rng.IntN(2) == 0
	if onDisk {
		for _, c := range admins {
			c.awaitSettled()
		}
	}
	for _, vb := range cc.vbuckets() {
		cc.verify(vb, onDisk)
	}
}

// summary is the same for equal copies. It ignores a snapshot of which only the marker has arrived:
// as in engines, that stays open until the next write, even on a new stream.
func (c *client) summary(vb uint16) string {
	pairs, _ := c.stats("vbucket-digest " + utoa(vb))
	prefix := "vb_" + utoa(vb) + ":"
	if high := pairs[prefix+"high_seqno"]; high == c.stat("vbucket-seqno", vb, "last_persisted_snap_start") {
		pairs[prefix+"snap_end"] = high
	}
	return fmt.Sprint(pairs)
}

func rollbacks(r *relay) (list []relayedFrame) {
	for _, s := range r.frames(0) {
		if s.frame.Opcode() == mcbp.OpDCPStreamReq && s.frame.IsResponse() && s.frame.Status() == mcbp.StatusRollback {
			list = append(list, s)
		}
	}
	return list
}

// writer writes to a vbucket until its node goes down, and records what was acknowledged.
func (cc *crashCluster) writer(vb int, rng *rand.Rand, c *client, ops *atomic.Int64) {
	acked, durable := cc.acked[vb], cc.durable[vb]
	request := func(p *mcbp.Packet) (mcbp.Frame, bool) {
		p.VBucket = uint16(vb)
		if _, err := c.socket.Write(p.Frame()); err != nil {
			return nil, false
		}
		f, err := c.tryRead()
		return f, err == nil
	}
	for {
		key := fmt.Sprintf("key-%d", rng.IntN(crashKeys))
		v := version{value: fmt.Sprintf("%d-%s", rng.Uint64(), strings.Repeat("x", rng.IntN(100)))}
		p := setPacket(0, "\x00"+key, v.value)
		if v.deleted = rng.IntN(6) == 0; v.deleted {
			p, v.value = &mcbp.Packet{Opcode: mcbp.OpDelete, Key: []byte("\x00" + key)}, ""
		}
		f, ok := request(p)
		if !ok {
			return
		}
		if f.Status() == mcbp.StatusSuccess {
			v.cas, v.seqno = f.CAS(), binary.BigEndian.Uint64(f.Extras()[8:])
			acked[key] = v
		}
		ops.Add(1)
		if rng.IntN(5) > 0 || v.seqno == 0 {
			continue
		}
		f, ok = request(&mcbp.Packet{Opcode: mcbp.OpSeqnoPersistence, Extras: binary.BigEndian.AppendUint64(nil, v.seqno)})
		if !ok {
			return
		}
		if f.Status() == mcbp.StatusSuccess {
			maps.Copy(durable, acked)
		}
	}
}

// writeWithoutReplicas lets actives write before their replicas are back. If they have lost
// something, they reuse its seqnos for other documents, and replicas that still have the old ones
// must not confuse the two.
func (cc *crashCluster) writeWithoutReplicas() {
	for _, vb := range cc.vbuckets() {
		c := login(cc.t, cc.nodes[cc.active[vb]], mcbp.FeatureMutationSeqno)
		for range cc.rng.IntN(3) * 10 {
			key := fmt.Sprintf("key-%d", cc.rng.IntN(crashKeys))
			v := version{value: fmt.Sprintf("alone-%d", cc.rng.Uint64())}
			f := c.set(uint16(vb), key, v.value)
			v.cas, v.seqno = f.CAS(), binary.BigEndian.Uint64(f.Extras()[8:])
			cc.acked[vb][key] = v
		}
		c.socket.Close()
	}
}

// cycle writes, takes some nodes down meanwhile, brings them back, and compares.
func (cc *crashCluster) cycle() {
	t := cc.t
	cc.cycles++
	cc.writeWithoutReplicas()
	cc.connect()
	for _, n := range cc.nodes {
		n.SetDiskRate(crashRates[cc.rng.IntN(len(crashRates))])
	}
	var ops atomic.Int64
	var writers sync.WaitGroup
	var clients []*client
	for _, vb := range cc.vbuckets() {
		c := login(t, cc.nodes[cc.active[vb]], append(replicationFeatures, mcbp.FeatureMutationSeqno)...)
		clients = append(clients, c)
		rng := rand.New(rand.NewPCG(cc.rng.Uint64(), 0))
		writers.Go(func() { cc.writer(vb, rng, c, &ops) })
		for w, h := range cc.attemptLog[vb] {
			c := login(t, cc.nodes[cc.active[vb]], append(replicationFeatures, durableFeatures...)...)
			clients = append(clients, c)
			rng, keys := rand.New(rand.NewPCG(cc.rng.Uint64(), 0)), []string{}
			for i := range durableKeys {
				keys = append(keys, durableKey(w, i))
			}
			writers.Go(func() { cc.durableWriter(vb, h, keys, rng, c, &ops) })
		}
	}
	until := 1 + cc.rng.Int64N(200)
	eventually(t, "documents are written", func() bool { return ops.Load() >= until })

	how := make([]string, len(cc.nodes))
	victims := cc.rng.Perm(len(cc.nodes))[:1+cc.rng.IntN(len(cc.nodes))]
	for _, i := range victims {
		if how[i] = "killed"; cc.rng.IntN(5) == 0 {
			how[i] = "stopped"
		}
		if how[i] == "stopped" {
			require.NoError(t, cc.nodes[i].Stop())
		} else {
			cc.nodes[i].Kill()
		}
	}
	for _, c := range clients {
		c.socket.Close()
	}
	writers.Wait()
	for _, r := range cc.relays {
		r.close()
	}
	cc.relays = nil
	require.Nil(t, cc.fault.Load())
	for _, i := range victims {
		require.NoError(t, cc.nodes[i].Restart())
		cc.nodes[i].SetDiskRate(0)
		require.NoError(t, cc.nodes[i].Warm(t.Context()))
	}
	for _, vb := range cc.vbuckets() {
		cc.compare(vb, how)
	}
}

// compare looks for lost data, and for copies that differ although they claim the same history.
// Sometimes it then fails the active over to the copy with the most prepares.
func (cc *crashCluster) compare(vb int, how []string) {
	t := cc.t
	copies := make([]copyOf, len(cc.nodes))
	for i, n := range cc.nodes {
		claimed := uint64(math.MaxUint64)
		if i != cc.active[vb] {
			claimed = claims(t, n, uint16(vb))
		}
		copies[i] = dump(t, n, uint16(vb))
		copies[i].high = min(copies[i].high, claimed)
	}
	what := fmt.Sprintf("vbucket %d, active on n%d, %q", vb, cc.active[vb], how)
	for i := range copies {
		for j := range i {
			agrees(t, fmt.Sprintf("%s, n%d and n%d", what, i, j), copies[i], copies[j])
		}
	}
	active := copies[cc.active[vb]]
	kept := cc.acked[vb]
	if how[cc.active[vb]] == "killed" {
		kept = cc.durable[vb]
		for key, v := range cc.acked[vb] {
			if active.docs[key].seqno < v.seqno {
				cc.lost++
			}
		}
	}
	for key, v := range kept {
		now, present := active.docs[key]
		require.Truef(t, present, "%s: %q is lost", what, key)
		require.GreaterOrEqualf(t, now.seqno, v.seqno, "%s: %q is an older version", what, key)
		if now.seqno == v.seqno {
			require.Equalf(t, v, now, "%s: %q is another document", what, key)
		}
	}
	if how[cc.active[vb]] != "" {
		cc.acked[vb], cc.durable[vb] = maps.Clone(active.docs), maps.Clone(active.docs) // everything that a restart finds is on disk
	}
	old, next := cc.active[vb], cc.active[vb]
	if cc.rng.IntN(4) == 0 || (how[old] == "killed" && cc.rng.IntN(2) == 0) {
		next = cc.best(vb)
	}
	cc.what[vb], cc.kept[vb] = fmt.Sprintf("%s, then on n%d", what, next), cc.keeps(old, next, how)
	if next == old {
		return
	}
	cc.promoted++
	cc.active[vb] = next
	demoted, promoted := login(t, cc.nodes[old]), login(t, cc.nodes[next], mcbp.FeatureJSON)
	defer demoted.socket.Close()
	defer promoted.socket.Close()
	demoted.setVBucket(uint16(vb), mcbp.VBucketReplica)
	promoted.topology(uint16(vb), cc.chains(next))
	for i, c := range map[int]*client{old: demoted, next: promoted} {
		cc.nodes[i].SetDiskRate(0)
		c.awaitSettled()
	}
	cc.acked[vb], cc.durable[vb] = maps.Clone(copies[next].docs), map[string]version{}
}

// Nodes that are killed at any moment lose nothing that they reported as persisted, nor what a
// durable write's level guarantees, and no replica differs from its active where both claim the
// same history.
func TestCrashes(t *testing.T) {
	long.Only(t)
	seed := seeds.First()
	cc := &crashCluster{t: t, rng: rand.New(rand.NewPCG(seed, 0))}
	for i := range 3 {
		n := startNode(t, fmt.Sprintf("n%d", i), func(o *kvnode.Options) {
			o.Dir, o.DiskNoSync, o.PersistenceTimeout = t.TempDir(), true, 50*time.Millisecond
		})
		cc.nodes = append(cc.nodes, n)
	}
	for _, vb := range cc.vbuckets() {
		cc.active = append(cc.active, vb%len(cc.nodes))
		cc.acked, cc.durable = append(cc.acked, map[string]version{}), append(cc.durable, map[string]version{})
		cc.kept, cc.what = append(cc.kept, nil), append(cc.what, "")
		cc.attemptLog = append(cc.attemptLog, nil)
		for w := range durableWriters {
			h := attemptLog{}
			for i := range durableKeys {
				h[durableKey(w, i)] = []attempt{{deleted: true, level: onEveryDisk}}
			}
			cc.attemptLog[vb] = append(cc.attemptLog[vb], h)
		}
		for i, n := range cc.nodes {
			c := login(t, n, mcbp.FeatureJSON)
			if i == cc.active[vb] {
				c.topology(uint16(vb), cc.chains(i))
			} else {
				c.setVBucket(uint16(vb), mcbp.VBucketReplica)
			}
			c.awaitSettled() // otherwise a copy that has not reached the disk would be gone
			c.socket.Close()
		}
	}
	for range *crashes {
		cc.cycle()
	}
	cc.writeWithoutReplicas()
	cc.connect()
	t.Logf("%d acknowledged writes that were not on disk were lost, %d streams began with a rollback, %d replicas were promoted",
		cc.lost, cc.rolled, cc.promoted)
}

// Durable writers of TestCrashes: who writes what, what each level promises when nodes are killed,
// and which copy should replace a lost active.

// attempt is a durable write. All attempts for a key come from one writer, one after another.
type attempt struct {
	value   string
	deleted bool
	level   mcbp.DurabilityLevel
	// acked means that the answer was success, in the given cycle.
	acked bool
	cycle int
}

// onEveryDisk is the level of attempts that are on the disk of every copy.
const onEveryDisk mcbp.DurabilityLevel = 0xff

// attemptLog has the attempts for each key since everything was on every disk, oldest first. The
// first entry is the version at that time.
type attemptLog map[string][]attempt

const (
	durableWriters = 2
	durableKeys    = 4
)

func durableKey(writer, key int) string { return fmt.Sprintf("durable-%d-%d", writer, key) }

// chains is a topology with the given node first.
func (cc *crashCluster) chains(active int) string {
	names := []string{cc.nodes[active].Name()}
	for i, n := range cc.nodes {
		if i != active {
			names = append(names, n.Name())
		}
	}
	return `[["` + strings.Join(names, `","`) + `"]]`
}

// durableWriter writes durably to a vbucket until its node goes down. An attempt without an answer,
// or with an ambiguous one, may have succeeded.
func (cc *crashCluster) durableWriter(vb int, h attemptLog, keys []string, rng *rand.Rand, c *client, ops *atomic.Int64) {
	for {
		key := keys[rng.IntN(len(keys))]
		a := attempt{value: fmt.Sprint(rng.Uint64()), level: mcbp.DurabilityLevel(1 + rng.IntN(3)), cycle: cc.cycles}
		p := setPacket(uint16(vb), "\x00"+key, a.value)
		if a.deleted = rng.IntN(6) == 0; a.deleted {
			p, a.value = &mcbp.Packet{Opcode: mcbp.OpDelete, VBucket: uint16(vb), Key: []byte("\x00" + key)}, ""
		}
		durably(p, a.level, time.Duration(1+rng.IntN(60))*time.Millisecond)
		h[key] = append(h[key], a)
		latest := &h[key][len(h[key])-1]
		if _, err := c.socket.Write(p.Frame()); err != nil {
			return
		}
		f, err := c.tryRead()
		if err != nil {
			return
		}
		switch f.Status() {
		case mcbp.StatusSuccess:
			latest.acked = true
		case mcbp.StatusSyncWriteAmbiguous:
		case mcbp.StatusSyncWriteInProgress, mcbp.StatusKeyNotFound, mcbp.StatusTemporaryFailure:
			h[key] = h[key][:len(h[key])-1]
		default:
			cc.fault.CompareAndSwap(nil, fmt.Sprintf("vbucket %d: a durable write is answered with %v", vb, f.Status()))
			return
		}
		ops.Add(1)
	}
}

// possible returns the attempts that the key may show: the newest one that must have survived, and
// all later ones.
func possible(list []attempt, kept func(attempt) bool) []attempt {
	for i, a := range slices.Backward(list) {
		if a.level == onEveryDisk || (a.acked && kept(a)) {
			return list[i:]
		}
	}
	return list
}

// keeps decides which attempts the levels guarantee when a vbucket's active changes from old to
// next, and nodes have gone down as how says. A killed node loses its memory, but keeps its disk.
// An active has on disk what it acknowledged as persisted there; other copies may have started from
// scratch in an earlier cycle.
func (cc *crashCluster) keeps(old, next int, how []string) func(attempt) bool {
	killed := 0
	for i := range how {
		if i != old && how[i] == "killed" {
			killed++
		}
	}
	cycle := cc.cycles
	return func(a attempt) bool {
		if next == old {
			return how[old] != "killed" || a.level != mcbp.DurabilityMajority
		}
		return killed == 0 || (a.level == mcbp.DurabilityPersistToMajority && a.cycle == cycle)
	}
}

// best is the copy, apart from the active, with the most prepares.
func (cc *crashCluster) best(vb int) (at int) {
	var most uint64
	at = -1
	for i, n := range cc.nodes {
		if i == cc.active[vb] {
			continue
		}
		c := login(cc.t, n)
		if has := statUint(cc.t, c, "vbucket-seqno", uint16(vb), "high_prepared_seqno"); at < 0 || has > most {
			at, most = i, has
		}
		c.socket.Close()
	}
	return at
}

// awaitDecided waits until a vbucket has no undecided durable writes: the active commits those that
// it found once its replicas are back.
func (cc *crashCluster) awaitDecided(vb int) {
	c := login(cc.t, cc.nodes[cc.active[vb]])
	defer c.socket.Close()
	for _, h := range cc.attemptLog[vb] {
		for key := range h {
			eventually(cc.t, "a durable write has ended", func() bool {
				return c.get(uint16(vb), key).Status() != mcbp.StatusSyncWriteRecommitInProgress
			})
		}
	}
}

// verify looks for lost durable writes once all copies are equal. With onDisk, everything is on
// every disk, so the current data must survive.
func (cc *crashCluster) verify(vb int, onDisk bool) {
	c := login(cc.t, cc.nodes[cc.active[vb]])
	defer c.socket.Close()
	for _, h := range cc.attemptLog[vb] {
		for key, list := range h {
			now := attempt{level: onEveryDisk, deleted: true}
			if f := c.get(uint16(vb), key); f.Status() == mcbp.StatusSuccess {
				now.value, now.deleted = string(f.Value()), false
			} else {
				require.Equal(cc.t, mcbp.StatusKeyNotFound, f.Status())
			}
			may := possible(list, cc.kept[vb])
			index := slices.IndexFunc(may, func(a attempt) bool { return a.value == now.value && a.deleted == now.deleted })
			require.GreaterOrEqualf(cc.t, index, 0, "%s: %q is %+v, which is none of %+v\nof %+v", cc.what[vb], key, now, may, list)
			for i := index + 1; i < len(may); i++ {
				// lost, as its level allows; the attempts of deletions are indistinguishable
				may[i].acked = may[i].acked && may[i].deleted && now.deleted
			}
			if onDisk {
				h[key] = []attempt{now}
			}
		}
	}
}
