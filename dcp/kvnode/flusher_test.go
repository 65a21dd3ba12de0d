package kvnode

import (
	"encoding/binary"
	"fmt"
	"io/fs"
	"log/slog"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	bbolterrors "go.etcd.io/bbolt/errors"

	"github.com/shearpin/shearpin/dcp/kvnode/internal/disk"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// diskBucket is a bucket with a disk, but without a node.
func diskBucket(t *testing.T) *bucket {
	t.Helper()
	d, err := disk.Open(t.TempDir(), true)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, d.Close()) })
	b := &bucket{
		node: &Node{disk: d, limiter: newRateLimiter(0), log: slog.New(slog.DiscardHandler)}, name: "b",
	}
	b.quota.Store(defaultQuota)
	v, err := newBucket(b.node, "b", 8, 0, true)
	require.NoError(t, err)
	b.vbs = v.vbs
	require.NoError(t, b.createFile())
	return b
}

// Failed writes are retried as long as the node runs, and do not count as persisted. A stop reports
// that it could not save everything, and the file is not marked as complete.
func TestFailedDiskWritesAreRetriedAndNotCountedAsPersisted(t *testing.T) {
	b := diskBucket(t)
	require.Equal(t, mcbp.StatusSuccess, b.setVBucket(7, mcbp.VBucketActive, nil))
	<-b.flusher.barrier()
	path := b.flusher.file.Path()
	require.NoError(t, b.flusher.file.Close())
	_, status := b.vb(7).write(mcbp.OpSet, &item{key: "\x00k"}, 0, time.Now())
	require.Equal(t, mcbp.StatusSuccess, status)
	w := b.vb(7).await(1)
	require.NotNil(t, w, "it is not persisted")
	require.ErrorIs(t, b.flusher.end(true), bbolterrors.ErrDatabaseNotOpen)
	select {
	case <-w.done:
		require.Fail(t, "it counts as persisted")
	default:
	}
	var s storedSettings
	f, err := b.node.disk.Open(path, &s)
	require.NoError(t, err)
	state, err := f.State()
	require.NoError(t, err)
	assert.Equal(t, disk.State{VBuckets: []uint16{7}}, state)
	require.NoError(t, f.Close())
}

// While the disk is full, changes wait in memory and the reason is reported. They are persisted
// once there is space again.
func TestAFullDiskIsReportedUntilSpaceIsFreed(t *testing.T) {
	n, b := startInside(t, mcbp.VBucketActive, func(o *Options) {
		o.Dir, o.DiskNoSync, o.PersistenceTimeout = t.TempDir(), true, time.Millisecond
	})
	<-b.flusher.barrier()
	limit := func(size int) {
		require.NoError(t, b.flusher.file.Limit(size))
	}
	limit(1 << 20)
	v := b.vb(1)
	_, status := v.write(mcbp.OpSet, &item{key: defaultCollectionPrefix + "k", value: make([]byte, 2<<20)}, 0, time.Now())
	require.Equal(t, mcbp.StatusSuccess, status)
	require.Eventually(t, func() bool { return b.flusher.trouble.reason() != "" }, 10*time.Second, time.Millisecond)
	assert.Zero(t, v.stats().persisted)

	persist := &mcbp.Packet{Opcode: mcbp.OpSeqnoPersistence, VBucket: 1, Extras: binary.BigEndian.AppendUint64(nil, 1)}
	failures := &mcbp.Packet{Opcode: mcbp.OpStat, Key: []byte("disk-failures")}
	r := newFrameReader(say(t, n, persist.Frame(), failures.Frame()))
	require.Equal(t, mcbp.StatusSuccess, nextFrame(t, r).Status())
	f := nextFrame(t, r)
	assert.Equal(t, mcbp.StatusTemporaryFailure, f.Status())
	assert.Contains(t, string(f.Value()), "disk")
	f = nextFrame(t, r)
	assert.Equal(t, "ep_data_write_failed", string(f.Key()))
	assert.NotEqual(t, "0", string(f.Value()))

	waiting := v.await(1)
	limit(0)
	if waiting != nil {
		<-waiting.done
	}
	assert.Empty(t, b.flusher.trouble.reason())
}

func TestDiskFullErrorsAreRecognised(t *testing.T) {
	path := &fs.PathError{Op: "write", Path: "a", Err: syscall.ENOSPC}
	for _, err := range []error{path, fmt.Errorf("file resize error: %s", path), syscall.EDQUOT} { //nolint:errorlint // as bbolt does
		assert.True(t, disk.IsFull(err), err)
		assert.Equal(t, "the node's disk is full", forClients(err), "nothing of its file system")
	}
	assert.False(t, disk.IsFull(syscall.EIO))
}

// A transaction takes many vbuckets, up to a limit.
func TestTransactionSizeIsBounded(t *testing.T) {
	b := diskBucket(t)
	b.node.limiter.set(DiskStalled)
	for vb := range uint16(8) {
		require.Equal(t, mcbp.StatusSuccess, b.setVBucket(vb, mcbp.VBucketActive, nil))
		_, status := b.vb(vb).write(mcbp.OpSet, &item{key: "\x00k", value: make([]byte, flushLimit/2)}, 0, time.Now())
		require.Equal(t, mcbp.StatusSuccess, status)
	}
	before := b.flusher.file.Transactions()
	b.node.limiter.set(0)
	<-b.flusher.barrier()
	assert.GreaterOrEqual(t, b.flusher.file.Transactions()-before, 3)
	require.NoError(t, b.flusher.end(true))
	for vb := range uint16(8) {
		h, items, err := readCopy(b.flusher.file, vb)
		require.NoError(t, err)
		assert.EqualValues(t, 1, h.High)
		assert.Len(t, items, 1)
	}
	require.NoError(t, b.flusher.file.Close())
}

// Changes accumulate between two rounds, unless a client is waiting for persistence.
func TestWaitingForPersistenceTriggersAFlush(t *testing.T) {
	n := &Node{log: slog.New(slog.DiscardHandler)}
	b, err := newBucket(n, "b", 8, 0, true)
	require.NoError(t, err)
	b.flusher = newFlusher(b, nil, newRateLimiter(0)) // it does not run
	require.Equal(t, mcbp.StatusSuccess, b.setVBucket(7, mcbp.VBucketActive, nil))
	v := b.vb(7)
	expedited := func() bool {
		select {
		case <-b.flusher.expedited:
			return true
		default:
			return false
		}
	}
	prepare := func(seqno uint64, level mcbp.DurabilityLevel) {
		v.mu.Lock()
		defer v.mu.Unlock()
		v.hold(&item{key: fmt.Sprint("\x00", level), seqno: seqno, kind: prepared, level: level})
	}
	_, status := v.write(mcbp.OpSet, &item{key: "\x00k"}, 0, time.Now())
	require.Equal(t, mcbp.StatusSuccess, status)
	prepare(2, mcbp.DurabilityMajority)
	assert.False(t, expedited(), "nobody waits")
	prepare(3, mcbp.DurabilityPersistToMajority)
	assert.True(t, expedited(), "a durable write")
	assert.NotNil(t, v.await(1))
	assert.True(t, expedited(), "SEQNO_PERSISTENCE")
	_, status = v.observe(v.log.uuid())
	require.Equal(t, mcbp.StatusSuccess, status)
	assert.True(t, expedited(), "OBSERVE_SEQNO")
	b.flusher.barrier()
	assert.True(t, expedited(), "a deletion")
}

// Any number of callers may wait for a hanging disk and leave again without using up memory.
func TestWaitingForPersistenceLeaksNoMemory(t *testing.T) {
	b := diskBucket(t)
	b.node.limiter.set(DiskStalled)
	require.Equal(t, mcbp.StatusSuccess, b.setVBucket(7, mcbp.VBucketActive, nil))
	barriers := map[<-chan struct{}]bool{}
	for range 100 {
		barriers[b.flusher.barrier()] = true
	}
	assert.LessOrEqual(t, len(barriers), 2, "one of the write that stands still, one of the next")
	b.node.limiter.set(0)
	for c := range barriers {
		<-c
	}
	assert.NotContains(t, barriers, b.flusher.barrier(), "who comes later waits for what is entered by then")
	require.NoError(t, b.flusher.end(true))
	require.NoError(t, b.flusher.file.Close())
}

// If a node goes down in the middle of a transaction, it is not committed.
func TestTransactionsAreAtomic(t *testing.T) {
	b := diskBucket(t)
	file := b.flusher.file
	h := header{State: mcbp.VBucketActive, Log: newFailoverLog(), High: 1, SnapStart: 1, SnapEnd: 1}
	writes := changesOf([]inFlightBatch{
		{vb: 3, fresh: true, header: h, write: []*item{{key: "k", seqno: 1}}},
		{vb: 4, fresh: true, header: h},
	})
	require.ErrorIs(t, file.Write(writes, func() error { return errFrozen }), errFrozen)
	ids, err := file.VBuckets(8)
	require.NoError(t, err)
	assert.Empty(t, ids)
	require.NoError(t, b.flusher.end(false))
	require.ErrorIs(t, file.Write(writes, b.flusher.mayCommit), errFrozen)
	require.NoError(t, file.Close())
}

// Waiting takes no longer than the disk requires, and a change of its speed takes effect at once.
func TestTheFlushRateCanChangeAtRuntime(t *testing.T) {
	l := newRateLimiter(1) // one byte per second
	done := make(chan bool)
	go func() { done <- l.wait(1<<40, nil) }()
	l.set(DiskStalled)
	l.set(1 << 50)
	assert.True(t, <-done)

	quit := make(chan struct{})
	l.set(DiskStalled)
	go func() { done <- l.wait(1, quit) }()
	close(quit)
	assert.False(t, <-done)
}
