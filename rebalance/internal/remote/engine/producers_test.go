package engine

import (
	"context"
	"net"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

func producers(t *testing.T) *Producers {
	kept := NewProducers()
	t.Cleanup(kept.Close)
	return kept
}

// dialled remembers the connections that were opened for reading copies.
type dialled struct {
	mu    sync.Mutex
	conns []net.Conn
}

func (d *dialled) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	if err == nil {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.conns = append(d.conns, conn)
	}
	return conn, err
}

func (d *dialled) all() []net.Conn {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.conns
}

// withDocuments runs a test with direct access and through the agent. Each of the bucket's four
// vbuckets has the documents "a" and "b".
func withDocuments(t *testing.T, test func(t *testing.T, access Access, kept *Producers, opened *dialled)) {
	for _, way := range []string{"direct", "through the agent"} {
		t.Run(way, func(t *testing.T) {
			b := start(t, kvnode.Options{})
			client, err := kv.Connect(t.Context(), b.endpoint(), "orders")
			require.NoError(t, err)
			defer client.Close()
			require.NoError(t, client.EnableTraffic(t.Context()))
			for vb := range uint16(4) {
				require.NoError(t, client.SetVBucket(t.Context(), vb, mcbp.VBucketActive, nil))
				for key := range strings.FieldsSeq("a b") {
					_, err = client.Set(t.Context(), vb, key, []byte("value"), 0, 0, 0)
					require.NoError(t, err)
				}
			}
			opened, at := new(dialled), b.endpoint()
			at.Dial = opened.dial
			b.engine.Endpoint = func() kv.Endpoint { return at }
			access := Through(b.call, "n1")
			if way == "direct" {
				access = Direct(at, false)
			}
			test(t, access, producers(t), opened)
		})
	}
}

func TestOneLoginServesManyCopies(t *testing.T) {
	withDocuments(t, func(t *testing.T, access Access, kept *Producers, opened *dialled) {
		first := collected(t, access, Copy{Bucket: "orders", End: 2}, kept)
		logins := len(opened.all())
		require.Positive(t, logins)
		for i := range uint16(20) {
			assert.Len(t, collected(t, access, Copy{Bucket: "orders", VB: i % 4, End: 2}, kept), 2)
			assert.Empty(t, collected(t, access, Copy{Bucket: "orders", VB: i % 4}, kept))
		}
		assert.Len(t, opened.all(), logins)

		withValues := collected(t, access, Copy{Bucket: "orders", End: 2, Values: true}, kept)
		assert.NotEqual(t, first[0].Value, withValues[0].Value, "a connection without values can't serve this reading")
	})
}

func TestAnIdleConnectionThatHasBrokenIsReplaced(t *testing.T) {
	withDocuments(t, func(t *testing.T, access Access, kept *Producers, opened *dialled) {
		before := collected(t, access, Copy{Bucket: "orders", End: 2}, kept)
		for _, conn := range opened.all() {
			require.NoError(t, conn.Close())
		}
		assert.Equal(t, before, collected(t, access, Copy{Bucket: "orders", End: 2}, kept))
	})
}

func TestAnAbandonedReadingLeavesNoDocumentsToTheNext(t *testing.T) {
	withDocuments(t, func(t *testing.T, access Access, kept *Producers, _ *dialled) {
		want := collected(t, access, Copy{Bucket: "orders", VB: 1, End: 2}, kept)
		all, done, err := access.Documents(t.Context(), Copy{Bucket: "orders", End: 2}, kept)
		require.NoError(t, err)
		for _, err := range all {
			require.NoError(t, err)
			break
		}
		done()
		assert.Equal(t, want, collected(t, access, Copy{Bucket: "orders", VB: 1, End: 2}, kept))
	})
}
