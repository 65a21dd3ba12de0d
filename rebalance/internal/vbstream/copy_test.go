package vbstream

import (
	"context"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// slowCopy persists step seqnos while a request waits. With a negative step, it never answers.
type slowCopy struct {
	kv.SeqnoInfo
	step int64
}

func (c *slowCopy) VBucketSeqno(context.Context, uint16) (kv.SeqnoInfo, error) {
	return c.SeqnoInfo, nil
}

func (c *slowCopy) SeqnoPersistence(ctx context.Context, _ uint16, seqno uint64) error {
	if c.step < 0 {
		<-ctx.Done()
		return ctx.Err()
	}
	if c.Persisted += uint64(c.step); c.Persisted < seqno {
		<-time.After(30 * time.Second)
		return mcbp.StatusTemporaryFailure
	}
	return nil
}

// produce answers one request with what a copy has persisted. Like an engine, it doesn't end a
// stream inside a snapshot.
func (c *slowCopy) produce(conn net.Conn, lacks uint64, flags *uint32) {
	for f, err := ReadFrame(conn, nil); err == nil; f, err = ReadFrame(conn, nil) {
		if request, err := mcbp.ParseStreamRequest(f); err == nil {
			*flags = request.Flags
			end := c.Persisted - lacks
			frames := (&mcbp.Mutation{Key: []byte("k"), BySeqno: end}).Append(mcbp.SnapshotMarker{End: end}.Append(nil))
			if end >= c.SnapshotEnd {
				frames = mcbp.StreamEnd{}.Append(frames)
			}
			_, _ = conn.Write(frames)
			_, _ = io.Copy(io.Discard, conn)
		}
	}
}

func TestACopyIsReadFromDiskOnceItIsPersisted(t *testing.T) {
	inside := kv.SeqnoInfo{High: 10, SnapshotEnd: 15}
	for name, c := range map[string]struct {
		copy      slowCopy
		isIdle    bool
		lacks     uint64
		hasCursor bool
		err       string
	}{
		"it is persisted":        {copy: slowCopy{kv.SeqnoInfo{High: 10, Persisted: 10}, -1}},
		"the disk is slow":       {copy: slowCopy{kv.SeqnoInfo{High: 10}, 1}},
		"it is idle":             {copy: slowCopy{kv.SeqnoInfo{High: 10}, 5}, isIdle: true},
		"its snapshot arrives":   {copy: slowCopy{inside, 5}},
		"it was cut off":         {copy: slowCopy{inside, 5}, isIdle: true, hasCursor: true},
		"its snapshot is stuck":  {copy: slowCopy{inside, 0}, err: "only received its snapshot up to seqno 10 of 15"},
		"the disk is full":       {copy: slowCopy{kv.SeqnoInfo{High: 10, Persisted: 9}, 0}, err: ErrNotPersisted.Error()},
		"cut off on a full disk": {copy: slowCopy{inside, 0}, isIdle: true, err: ErrNotPersisted.Error()},
		"the disk hangs":         {copy: slowCopy{kv.SeqnoInfo{High: 10}, -1}, err: ErrNotPersisted.Error()},
		"it was rolled back":     {copy: slowCopy{kv.SeqnoInfo{High: 9}, 9}, err: "gone back from seqno 10 to 9"},
		"the stream falls short": {copy: slowCopy{kv.SeqnoInfo{High: 10}, 10}, lacks: 1, err: "ended at seqno 9 instead of 10"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ours, theirs := net.Pipe()
				defer ours.Close()
				var flags uint32
				go c.copy.produce(theirs, c.lacks, &flags)
				var last error
				for _, err := range NewReader(ours).Copy(t.Context(), &c.copy, Part{To: 10, IsIdle: c.isIdle}) {
					last = err
				}
				if c.err != "" {
					require.ErrorContains(t, last, c.err)
					return
				}
				require.NoError(t, last)
				assert.Equal(t, c.hasCursor, flags&mcbp.StreamFlagDiskOnly == 0)
			})
		})
	}
}
