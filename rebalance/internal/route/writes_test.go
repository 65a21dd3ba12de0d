package route

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

func TestLanesAreEmptyAfterTimeoutsAndPanics(t *testing.T) {
	n := startOneNode(t)
	m := *n.first
	m.minDurability = "none"
	var writers sync.WaitGroup
	for writer := range 20 {
		writers.Go(func() {
			for i := range 50 {
				ctx, cancel := context.WithTimeout(t.Context(), time.Duration(i)*20*time.Microsecond)
				_, _ = n.client.SendAs(ctx, PlainWrite+Kind(i%3), &m, 0, []mcbp.Packet{ // any outcome will do
					{Opcode: mcbp.OpDelete, Key: fmt.Append(nil, writer)}, {Opcode: mcbp.OpDelete, Key: fmt.Append(nil, i)},
				})
				cancel()
			}
		})
	}
	writers.Wait()
	require.Panics(t, func() {
		_ = n.client.Follow(t.Context(), "k", DurableWrite, func(context.Context, *kv.Client, uint16) error { panic("callback") })
	})
	n.client.draining.Wait()
	all := n.client.lanes[n.node.Addr()]
	assert.Empty(t, all.pins)
	assert.Empty(t, all.durable)
	for _, l := range slices.Concat(all.pools[:]...) {
		assert.Equal(t, []int{0, 0, 0}, []int{l.load, l.mayWait, len(l.abandoned)})
	}
}
