package repair

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

func TestPromotionsComeBeforeNewTopologies(t *testing.T) {
	const active, replica = mcbp.VBucketActive, mcbp.VBucketReplica
	refusal := &dcp.ApplyError{ByVB: map[uint16]error{1: mcbp.StatusInvalid}}
	for name, c := range map[string]struct {
		failover bool
		// other is how long the promotions in another bucket take on the same node.
		other time.Duration
		err   error
		want  []string
	}{
		"repair":               {false, time.Hour, nil, []string{"0s [1 2 0]"}},
		"failover":             {true, 300 * time.Millisecond, nil, []string{"0s [1 2]", "300ms [0]"}},
		"another bucket hangs": {true, time.Hour, nil, []string{"0s [1 2]", "1s [0]"}},
		"one vbucket fails":    {true, 0, refusal, []string{"0s [1 2]", "0s [0]"}},
		"the node hangs":       {true, 0, context.DeadlineExceeded, []string{"0s [1 2]"}},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			var sent []string
			r := New(Env{Workers: askWorkers(func(_ string, command workercmd.Command) (any, error) {
				var vbs []uint16
				for _, s := range command.(workercmd.ApplyStates).States {
					vbs = append(vbs, s.VB)
				}
				sent = append(sent, fmt.Sprint(time.Since(began), vbs))
				if len(sent) == 1 {
					return nil, c.err
				}
				return nil, nil
			})})
			r.promoting.add("orders", "n0", "n1")
			r.promoting.add("other", "n0", "n1")
			defer time.AfterFunc(c.other, func() { r.promoting.remove("other", "n0") }).Stop()
			p := r.begin("orders").pollOf(began, map[string]workercmd.Copies{
				"n0": {Copies: map[uint16]workercmd.Copy{0: {State: active}, 1: {State: replica}, 2: {State: replica}}},
			}).phases(nil)
			p.awaitsPromotions = c.failover
			states := []workercmd.CopyState{{VB: 0, State: active}, {VB: 1, State: active}, {VB: 2, State: active}}
			assert.ErrorIs(t, p.applyInOrder(t.Context(), "n0", workercmd.ApplyStates{States: states}), c.err, name)
			assert.Equal(t, c.want, sent, name)
		})
	}
}
