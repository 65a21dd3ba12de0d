package publish

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/collections"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// noGuard lets the publisher use every node.
type noGuard struct{ Guard }

func (noGuard) Node(string) error { return nil }

func (noGuard) Bucket(context.Context, string) error { return nil }

// A client changes the collections after the node's manifest was read, but before its copy was. The
// copy then seems to refer to a manifest that has been lost.
func TestAConcurrentChangeIsNotMistakenForALostManifest(t *testing.T) {
	before, after := collections.Default(1), collections.Default(2)
	buckets, err := store.NewBuckets(t.Context(), store.NewMemory())
	require.NoError(t, err)
	_, err = buckets.Create(t.Context(), store.BucketDoc{
		Name: "orders", UUID: "uuid", VBuckets: 1, Servers: []string{"n0"}, Map: vbmap.Map{{"n0"}}, Collections: before.Text(),
	})
	require.NoError(t, err)
	has := before
	node := func(_ context.Context, _, _ string, o enginecmd.Order) error {
		switch answer := o.Answer.(type) {
		case *enginecmd.Manifest:
			*answer = enginecmd.Manifest{UID: has.UID, Text: has.Text(), Copies: after.UID}
			has = after
		case *[]enginecmd.Stat:
			*answer = []enginecmd.Stat{
				{"vb_0:0x0:name:", "_default"}, {"vb_0:0x0:name", "_default"}, {"vb_0:0x0:scope", "0x0"}, {"vb_0:manifest:uid", "2"},
			}
		}
		return nil
	}
	p := New(Options{Buckets: buckets, Guard: noGuard{}, Send: node, Limit: time.Minute, Log: slog.New(slog.DiscardHandler)})

	require.NoError(t, p.ShareManifest(t.Context(), "orders", []string{"n0"}))
	doc, err := buckets.Get(t.Context(), "orders")
	require.NoError(t, err)
	stored, err := collections.Parse(doc.Collections)
	require.NoError(t, err)
	assert.Equal(t, after, stored, "another uid would collide with the client's next change")
}
