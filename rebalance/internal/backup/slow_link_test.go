//go:build long

package backup_test

import (
	"bytes"
	"context"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/time/rate"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/backup"
	"github.com/shearpin/shearpin/test/support/lateconn"
)

// through wraps the connections of a backup or restore.
func (w *world) through(bucket string, wrap func(net.Conn) net.Conn) backup.Access {
	access := w.access(bucket)
	access.Nodes.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := w.network.Dialer("backup")(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return wrap(conn), nil
	}
	return access
}

// slowConn shares the bandwidth of a link with other connections.
type slowConn struct {
	net.Conn
	link *rate.Limiter
}

const segment = 16 << 10

func (c slowConn) Write(p []byte) (written int, err error) {
	for part := range slices.Chunk(p, segment) {
		_ = c.link.WaitN(context.Background(), len(part)) // it is within the burst
		n, err := c.Conn.Write(part)
		if written += n; err != nil {
			return written, err
		}
	}
	return written, nil
}

func (c slowConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p[:min(len(p), segment)])
	_ = c.link.WaitN(context.Background(), n)
	return n, err
}

func TestASlowLinkCausesNoTimeout(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ documents, size, bitsPerSecond int }{
		"20 MiB at 8 Mbit/s":       {1, 20 << 20, 8e6},
		"20 MiB at 2 Mbit/s":       {1, 20 << 20, 2e6},
		"small values at 2 Mbit/s": {600, 16 << 10, 2e6},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				link := rate.NewLimiter(rate.Limit(c.bitsPerSecond/8), segment)
				slow := func(bucket string) backup.Access {
					access := w.through(bucket, func(conn net.Conn) net.Conn { return slowConn{conn, link} })
					access.Timeout = 15 * time.Second
					return access
				}
				w.put(0, c.documents, c.size)
				w.create(backup.Schedule{})
				done, err := backup.Restore(w.Context(), backup.Source{Folder: w.folder}, slow("copy"), backup.Policy{}, nil)
				assert.NoError(w, err)
				assert.Equal(w, []int64{int64(c.documents), 0}, []int64{done.Restored, done.Skipped.Exists})
				_, err = backup.Create(w.Context(), slow("orders"), w.folder, backup.Schedule{Full: true}, nil)
				require.NoError(w, err)
			})
		})
	}
}

// lossyConn breaks in place of delivering the answer to a write, as long as losses are left.
type lossyConn struct {
	net.Conn
	losses *atomic.Int32
}

func (c lossyConn) Read(p []byte) (int, error) {
	const setWithMeta, addWithMeta = 0xa2, 0xa4
	n, err := c.Conn.Read(p)
	if f := mcbp.Frame(p[:n]); n >= mcbp.HeaderLen && f.IsResponse() && f.Status() == mcbp.StatusSuccess &&
		(f.Opcode() == setWithMeta || f.Opcode() == addWithMeta) && c.losses.Add(-1) >= 0 {
		return 0, net.ErrClosed
	}
	return n, err
}

func TestAWriteWhoseAnswerIsLostCountsAsRestored(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put(0, 60, 16)
		w.create(backup.Schedule{})
		for _, bucket := range []string{"copy", "orders"} { // one has never had the keys, the other has their tombstones
			if bucket == "orders" {
				w.remove(0, 60)
			}
			var losses atomic.Int32
			losses.Store(3)
			to := w.through(bucket, func(conn net.Conn) net.Conn { return lossyConn{conn, &losses} })
			done, err := backup.Restore(w.Context(), backup.Source{Folder: w.folder}, to, backup.Policy{}, nil)
			require.NoError(w, err)
			require.LessOrEqual(w, losses.Load(), int32(0))
			assert.Equal(w, []int64{60, 0}, []int64{done.Restored, done.Skipped.Exists}, bucket)
		}
	})
}

func TestAWriteThatARestoreHasGivenUpOnDoesNotArriveAfterwards(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put(0, 1, 16)
		w.create(backup.Schedule{})
		saved := []byte(w.model["k0"])
		var delayed atomic.Bool
		to := w.through("orders", func(conn net.Conn) net.Conn {
			return lateconn.New(conn, func(sent []byte) time.Duration {
				if bytes.Contains(sent, saved) && !delayed.Swap(true) {
					return time.Minute
				}
				return 0
			})
		})
		_, err := backup.Restore(w.Context(), backup.Source{Folder: w.folder}, to, backup.Policy{Overwrite: true}, nil)
		require.NoError(w, err)
		require.True(w, delayed.Load())
		w.put(0, 1, 16)
		actortest.Elapse(time.Minute)
		assert.Equal(w, w.model, w.contents("orders"))
	})
}
