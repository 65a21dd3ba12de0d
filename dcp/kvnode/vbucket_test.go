package kvnode

import (
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Helpers for tests that look inside a node.

// startInside starts a node with a bucket "b" of 4 vbuckets, of which it has vbucket 1.
func startInside(t *testing.T, state mcbp.VBucketState, change ...func(*Options)) (*Node, *bucket) {
	t.Helper()
	opts := Options{Name: "n0"}
	for _, f := range change {
		f(&opts)
	}
	n, err := Start(opts)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, n.Close()) })
	require.NoError(t, n.CreateBucket("b", 4))
	b := n.bucket("b")
	require.Equal(t, mcbp.StatusSuccess, b.setVBucket(1, state, nil))
	return n, b
}

// say connects, selects the bucket and sends frames.
func say(t *testing.T, n *Node, frames ...mcbp.Frame) net.Conn {
	t.Helper()
	socket, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", n.Addr())
	require.NoError(t, err)
	t.Cleanup(func() { socket.Close() })
	require.NoError(t, socket.SetDeadline(time.Now().Add(20*time.Second)))
	out := (&mcbp.Packet{Opcode: mcbp.OpSelectBucket, Key: []byte("b")}).Frame()
	for _, f := range frames {
		out = append(out, f...)
	}
	_, err = socket.Write(out)
	require.NoError(t, err)
	return socket
}

// nextFrame reads a frame.
func nextFrame(t *testing.T, r *frameReader) mcbp.Frame {
	t.Helper()
	for {
		f, ok, err := r.next(maxBody)
		require.NoError(t, err)
		if ok {
			return f
		}
		require.NoError(t, r.fill())
	}
}

func testVBucket(t testing.TB, state mcbp.VBucketState) *vbucket {
	t.Helper()
	b, err := newBucket(nil, "b", 16, 0, true)
	require.NoError(t, err)
	return newVBucket(b, 3, state)
}

func (v *vbucket) set(t testing.TB, key string) *item {
	t.Helper()
	it := &item{key: defaultCollectionPrefix + key, value: []byte(key)}
	_, status := v.write(mcbp.OpSet, it, 0, time.Now())
	require.Equal(t, mcbp.StatusSuccess, status)
	return it
}

func (v *vbucket) keysSince(seqno uint64) []string {
	var keys []string
	for _, it := range itemsOf(v.items.since(nil, seqno)) {
		keys = append(keys, fmt.Sprintf("%s@%d", plainKey(it.key), it.seqno))
	}
	return keys
}

func TestPromotionBranchesHistory(t *testing.T) {
	v := testVBucket(t, mcbp.VBucketReplica)
	v.high, v.snapStart, v.snapEnd = 7, 3, 7
	v.setState(mcbp.VBucketActive, nil, false)
	assert.Equal(t, []uint64{7, 0}, seqnos(v.log), "a complete snapshot")

	v.setState(mcbp.VBucketActive, []byte("[[]]"), false)
	assert.Len(t, v.log, 2, "active already")

	v.setState(mcbp.VBucketDead, nil, false)
	v.setState(mcbp.VBucketActive, nil, true)
	assert.Len(t, v.log, 2, "a takeover goes on with the history")
}

func TestRollbackReachesRequestedSeqnoOrZero(t *testing.T) {
	v := testVBucket(t, mcbp.VBucketActive)
	for _, key := range []string{"a", "b", "c", "d"} {
		v.set(t, key)
	}
	assert.EqualValues(t, 2, v.rollback(2), "c and d were new: taking them away is exact")
	assert.Equal(t, []string{"a@1", "b@2"}, v.keysSince(0))
	assert.Equal(t, 2, v.items.documents)

	v.set(t, "a") // the version at 1 is gone
	assert.Zero(t, v.rollback(2))
	assert.Empty(t, v.keysSince(0))
	assert.Zero(t, v.items.tally.Items)
	assert.Zero(t, v.high)
	assert.Zero(t, v.bucket.memory.Load())
	assert.Len(t, v.log, 1)
}

func TestRollbackPrunesTheFailoverLog(t *testing.T) {
	v := testVBucket(t, mcbp.VBucketActive)
	for range 3 {
		v.set(t, fmt.Sprint(v.high))
		v.log = v.log.branch(v.high)
	}
	v.rollback(2)
	assert.Equal(t, []uint64{2, 1, 0}, seqnos(v.log))
	v.log = failoverLog{{UUID: 5, Seqno: 1}}
	v.rollback(0)
	require.Len(t, v.log, 1)
	assert.NotEqualValues(t, 5, v.log.uuid(), "nothing of the old history is left, so it has another name")
}

func TestCASGrowsEvenIfTheClockStandsStill(t *testing.T) {
	v := testVBucket(t, mcbp.VBucketActive)
	v.lastCAS = 1 << 62
	assert.EqualValues(t, 1<<62+1, v.nextCAS(), "the clock is behind")
	v.lastCAS = 0
	first := v.nextCAS()
	assert.Zero(t, first&0xffff)
	assert.Greater(t, v.nextCAS(), first)
}

func digestOf(items ...*item) string {
	entries := make([]entry, len(items))
	for i, it := range items {
		entries[i] = it.entry()
	}
	return digest(entries)
}

func TestDigestDoesNotDependOnOrder(t *testing.T) {
	a := &item{key: "a", value: []byte("1"), cas: 1, seqno: 1, rev: 1}
	b := &item{key: "b", value: []byte("2"), cas: 2, seqno: 2, rev: 1}
	gone := &item{key: "c", deleted: true, seqno: 3}
	whole := digestOf(a, b)
	assert.Equal(t, whole, digestOf(b, gone, a))
	for name, other := range map[string]*item{
		"key":                {key: "x", value: []byte("2"), cas: 2, seqno: 2, rev: 1},
		"value":              {key: "b", value: []byte("3"), cas: 2, seqno: 2, rev: 1},
		"cas":                {key: "b", value: []byte("2"), cas: 3, seqno: 2, rev: 1},
		"seqno":              {key: "b", value: []byte("2"), cas: 2, seqno: 3, rev: 1},
		"rev":                {key: "b", value: []byte("2"), cas: 2, seqno: 2, rev: 2},
		"flags":              {key: "b", value: []byte("2"), cas: 2, seqno: 2, rev: 1, flags: 1},
		"where the key ends": {key: "b2", cas: 2, seqno: 2, rev: 1},
	} {
		assert.NotEqual(t, whole, digestOf(a, other), name)
	}
}

// The pager only scans a vbucket if a document may be due.
func TestThePagerRemembersTheNextExpiry(t *testing.T) {
	now := time.Unix(1000, 0)
	v := testVBucket(t, mcbp.VBucketActive)
	for key, expiry := range map[string]uint32{"a": 1010, "b": 1020, "stays": 0} {
		_, status := v.write(mcbp.OpSet, &item{key: defaultCollectionPrefix + key, expiry: expiry}, 0, now)
		require.Equal(t, mcbp.StatusSuccess, status)
	}
	assert.EqualValues(t, 1010, v.nextExpiry)
	v.expireDue(now.Add(9 * time.Second))
	assert.EqualValues(t, 3, v.high)
	v.expireDue(now.Add(10 * time.Second))
	assert.EqualValues(t, 4, v.high)
	assert.EqualValues(t, 1020, v.nextExpiry)
	v.expireDue(now.Add(time.Hour))
	assert.EqualValues(t, 5, v.high)
	assert.Zero(t, v.nextExpiry)
	assert.Equal(t, 1, v.items.documents)
}

// Every rule for resuming a stream, with its edge cases. The producer is at seqno 100; its history
// 3 began after 60, 2 after 20, and 1 at the start.
func TestRollbackDecision(t *testing.T) {
	log := failoverLog{{UUID: 3, Seqno: 60}, {UUID: 2, Seqno: 20}, {UUID: 1, Seqno: 0}}
	for name, c := range map[string]struct {
		start, snapStart, snapEnd, uuid uint64
		flags                           uint32
		purge, consumerPurge            uint64
		to                              uint64
		needed                          bool
	}{
		"1 from scratch":                   {},
		"1 from scratch, any uuid":         {uuid: 99},
		"1 strict, no uuid":                {flags: mcbp.StreamFlagStrictVBUUID},
		"1 strict, unknown uuid":           {uuid: 99, flags: mcbp.StreamFlagStrictVBUUID, needed: true},
		"1 strict, known uuid":             {uuid: 1, flags: mcbp.StreamFlagStrictVBUUID},
		"2 purged":                         {start: 10, snapStart: 10, snapEnd: 10, uuid: 3, purge: 30, needed: true},
		"2 purged, but the consumer knows": {start: 10, snapStart: 10, snapEnd: 10, uuid: 3, purge: 30, consumerPurge: 30},
		"2 purged, but it does not matter": {
			start: 10, snapStart: 10, snapEnd: 10, uuid: 3, purge: 30, flags: mcbp.StreamFlagIgnorePurged,
		},
		"2 not purged":                              {start: 30, snapStart: 30, snapEnd: 30, uuid: 3, purge: 30},
		"3 unknown uuid":                            {start: 10, snapStart: 10, snapEnd: 10, uuid: 99, needed: true},
		"4 newest history":                          {start: 100, snapStart: 100, snapEnd: 100, uuid: 3},
		"4 newest history, inside a snapshot":       {start: 70, snapStart: 65, snapEnd: 90, uuid: 3},
		"4 older history, before it ended":          {start: 60, snapStart: 50, snapEnd: 60, uuid: 2},
		"4 start of a snapshot that reaches beyond": {start: 50, snapStart: 50, snapEnd: 90, uuid: 2},
		"5 older history, after it ended":           {start: 70, snapStart: 70, snapEnd: 70, uuid: 2, to: 60, needed: true},
		"5 newest history, ahead of the producer":   {start: 120, snapStart: 110, snapEnd: 120, uuid: 3, to: 100, needed: true},
		"5 snapshot begins after the end":           {start: 70, snapStart: 65, snapEnd: 80, uuid: 2, to: 60, needed: true},
		"6 inside a snapshot across the end":        {start: 55, snapStart: 50, snapEnd: 70, uuid: 2, to: 50, needed: true},
		"6 inside a snapshot ahead of the producer": {start: 95, snapStart: 90, snapEnd: 110, uuid: 3, to: 90, needed: true},
		"oldest history":                            {start: 20, snapStart: 20, snapEnd: 20, uuid: 1},
		"oldest history, after it ended":            {start: 21, snapStart: 21, snapEnd: 21, uuid: 1, to: 20, needed: true},
	} {
		r := resumption{
			request: mcbp.StreamRequest{
				Flags: c.flags, Start: c.start, SnapStart: c.snapStart, SnapEnd: c.snapEnd, VBUUID: c.uuid,
			},
			consumerPurge: c.consumerPurge, high: 100, purge: c.purge, log: log,
		}
		to, needed := r.rollback()
		assert.Equal(t, c.needed, needed, name)
		assert.Equal(t, c.to, to, name)
	}
}

func TestFailoverLogBranches(t *testing.T) {
	l := newFailoverLog()
	require.Len(t, l, 1)
	require.NotZero(t, l.uuid())
	first := l.uuid()

	l = l.branch(10)
	l = l.branch(20)
	require.Len(t, l, 3)
	assert.Equal(t, []uint64{20, 10, 0}, seqnos(l))
	assert.NotEqual(t, first, l.uuid())
	assert.Equal(t, first, l[2].UUID)

	l = l.branch(15)
	assert.Equal(t, []uint64{15, 10, 0}, seqnos(l), "what began after 15 is a branch that was left")
	assert.Equal(t, []uint64{10, 0}, seqnos(l.prune(14)))
	assert.Empty(t, failoverLog{{UUID: 1, Seqno: 5}}.prune(4))
}

func TestFailoverLogKeepsTheNewestEntries(t *testing.T) {
	l := newFailoverLog()
	for i := range uint64(40) {
		l = l.branch(i + 1)
	}
	require.Len(t, l, maxFailoverEntries)
	assert.EqualValues(t, 40, l[0].Seqno)
	assert.EqualValues(t, 16, l[maxFailoverEntries-1].Seqno)
}

func seqnos(l failoverLog) []uint64 {
	list := make([]uint64, len(l))
	for i, e := range l {
		list[i] = e.Seqno
	}
	return list
}

func TestUUIDsFitInFortyEightBits(t *testing.T) {
	for range 1000 {
		u := newUUID()
		require.NotZero(t, u)
		require.Less(t, u, uint64(1)<<48)
	}
}

// If two clients create or delete the same bucket at once, one of them has to retry.
func TestBucketCreationAndDeletionAreSerialised(t *testing.T) {
	n, _ := startInside(t, mcbp.VBucketActive)
	require.True(t, n.reserveBucketName("b"))
	assert.Equal(t, mcbp.StatusTemporaryFailure, n.deleteBucket("b", false, nil))
	require.ErrorIs(t, n.CreateBucket("b", 4), mcbp.StatusTemporaryFailure)
	require.NoError(t, n.CreateBucket("another", 4))
	n.unmanage("b")
	assert.Equal(t, mcbp.StatusSuccess, n.deleteBucket("b", false, nil))
	require.NoError(t, n.CreateBucket("b", 4))
}

func TestStaleResumeDoesNotEndLaterPause(t *testing.T) {
	n, _ := startInside(t, mcbp.VBucketActive)
	first := n.pause()
	assert.Nil(t, n.pause(), "it is paused already")
	n.Resume()
	n.Pause()
	first()
	assert.True(t, n.paused.Load(), "by another pause")
	n.Resume()
	assert.False(t, n.paused.Load())
}

// STAT warmup is answered at any time, so it must not look at a result that the warm-up is just
// writing: the race detector sees it.
func TestStatWarmupWhileAWarmUpFails(t *testing.T) {
	b := &bucket{warmup: newWarmup(nil), flusher: &flusher{}}
	question := (&mcbp.Packet{Opcode: mcbp.OpStat, Key: []byte(warmupGroup)}).Frame()
	c := &conn{node: &Node{}, out: newOutbox()}
	assert.Equal(t, mcbp.StatusSuccess, statWarmup(b, c.stats(question), nil))
	go func() {
		b.warmup.err = errDown
		close(b.warmup.done)
	}()
	for ended := false; !ended; ended, _ = b.warmup.outcome() {
		assert.Equal(t, mcbp.StatusSuccess, statWarmup(b, c.stats(question), nil))
	}
	c.out = newOutbox()
	assert.Equal(t, mcbp.StatusSuccess, statWarmup(b, c.stats(question), nil))
	assert.Contains(t, string(c.out.begin()), errDown.Error())
}

// If another change comes between the read and the write of an update, the update starts over from
// the new version.
func TestAnUpdateRetriesFromTheCurrentDocument(t *testing.T) {
	n, b := startInside(t, mcbp.VBucketActive)
	c, v := &conn{node: n}, b.vb(1)
	between := func(op mcbp.Opcode, value string) {
		t.Helper()
		_, status := v.write(op, &item{key: "\x00k", value: []byte(value), deleted: op == mcbp.OpDelete}, 0, time.Now())
		require.Equal(t, mcbp.StatusSuccess, status)
	}
	// Each look at the current version triggers the next of these functions.
	update := func(behind ...func()) (value string, status mcbp.Status) {
		it, uuid, status := c.update(v, "\x00k", 0, nil, func(present *item) (*item, mcbp.Status) {
			if len(behind) > 0 {
				behind[0]()
				behind = behind[1:]
			}
			if present == nil {
				return &item{value: []byte("new")}, mcbp.StatusSuccess
			}
			return &item{value: append([]byte("+"), present.value...)}, mcbp.StatusSuccess
		})
		if status != mcbp.StatusSuccess {
			return "", status
		}
		assert.Equal(t, v.log.uuid(), uuid)
		return string(it.value), status
	}
	value, _ := update()
	assert.Equal(t, "new", value)
	value, _ = update(func() { between(mcbp.OpSet, "a") })
	assert.Equal(t, "+a", value, "changed")
	value, _ = update(func() { between(mcbp.OpDelete, "") })
	assert.Equal(t, "new", value, "deleted")
	value, _ = update(func() { between(mcbp.OpDelete, "") }, func() { between(mcbp.OpAdd, "b") })
	assert.Equal(t, "+b", value, "deleted, and made again")

	always := make([]func(), updateAttempts)
	for i := range always {
		always[i] = func() { between(mcbp.OpSet, "c") }
	}
	_, status := update(always...)
	assert.Equal(t, mcbp.StatusTemporaryFailure, status, "there is an end to it")
	value, _ = update(always[1:]...)
	assert.Equal(t, "+c", value)
}
