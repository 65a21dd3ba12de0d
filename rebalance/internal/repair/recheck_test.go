package repair

import (
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// The active on n1 answers a poll, and its replica on n2 answers without its stream.
func TestAReplicaStaysInSyncIfItsActiveDiesDuringAPoll(t *testing.T) {
	polls := map[string]func(context.Context, *run) error{
		"repair": func(ctx context.Context, r *run) error {
			p := r.poll(ctx, r.ready)
			return r.observe(ctx, p.asked, p.answers)
		},
		"confirmation": func(ctx context.Context, r *run) error {
			r.confirm(ctx, r.ready, time.Minute, true)
			return nil
		},
		"check": func(ctx context.Context, r *run) error {
			_, err := (&failover{run: r}).pollSurvivors(ctx, r.ready)
			return err
		},
	}
	for name, poll := range polls {
		for active, c := range map[string]struct {
			afterwards func() error
			inSync     bool
		}{
			"is dead":  {func() error { return io.EOF }, true},
			"is alive": {func() error { return nil }, false},
			"is slow":  {func() error { <-time.After(2 * recheckTimeout); return context.DeadlineExceeded }, false},
		} {
			synctest.Test(t, func(t *testing.T) {
				chain, wanted := vbmap.Chain{"n1", "n2"}, map[uint16]string{0: "n1"}
				streams, asked := wanted, 0
				r := begun(func(node string, _ workercmd.Command) (answer any, err error) {
					vbCopy := workercmd.Copy{State: mcbp.VBucketReplica, HighSeqno: 100, Complete: 100, Persisted: 100, UUID: 1}
					if node == "n2" {
						return workercmd.Copies{
							Admits: true, Copies: map[uint16]workercmd.Copy{0: vbCopy}, Wanted: wanted, Streams: streams,
						}, nil
					}
					if asked++; asked > 2 {
						err = c.afterwards()
					}
					vbCopy.State, vbCopy.Topology = mcbp.VBucketActive, [][]string{chain}
					return workercmd.Copies{Admits: true, Copies: map[uint16]workercmd.Copy{0: vbCopy}}, err
				}, chain)
				require.NoError(t, poll(t.Context(), r))
				require.Equal(t, 1, asked, "%s: one query is enough while the stream is up", name)
				streams = nil
				require.NoError(t, poll(t.Context(), r))
				assert.Equal(t, c.inSync, len(r.known.Gaps(0, chain)) == 0, "%s: the active %s", name, active)
			})
		}
	}
}
