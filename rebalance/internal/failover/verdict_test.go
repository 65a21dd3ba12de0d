package failover

import (
	"errors"
	"reflect"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestAFailoverIsRefusedUnlessItsLossesAreAccepted(t *testing.T) {
	errHeld := errors.New("held")
	last := map[string][]cluster.PossibleLoss{"orders": {{Since: cluster.Unwatched, InSync: true, VBuckets: []uint16{0}}}}
	older := map[string][]cluster.PossibleLoss{"orders": {{Since: cluster.Unwatched, VBuckets: []uint16{0}}}}
	unsafe := new(cluster.UnsafeFailover)
	for name, c := range map[string]struct {
		change func(*facts)
		want   error
	}{
		"a replica is in sync":          {func(*facts) {}, nil},
		"no copy is left":               {func(f *facts) { f.request.Nodes = []string{"a", "b"} }, unsafe},
		"the replica was failed over":   {func(f *facts) { f.failedOver = []string{"b"} }, unsafe},
		"the last writes may be lost":   {func(f *facts) { f.losses = last }, unsafe},
		"that is accepted":              {func(f *facts) { f.losses, f.request.RiskDurable = last, true }, nil},
		"older writes are not":          {func(f *facts) { f.losses, f.request.RiskDurable = older, true }, unsafe},
		"unless anything is":            {func(f *facts) { f.losses, f.request.AllowUnsafe = older, true }, nil},
		"a held bucket is never":        {func(f *facts) { f.held, f.request.AllowUnsafe = errHeld, true }, errHeld},
		"the node can't be told to end": {func(f *facts) { f.serving = []string{"a"} }, new(cluster.StillServing)},
	} {
		f := &facts{
			request: cluster.FailoverRequest{Nodes: []string{"a"}}, active: []string{"a", "b", "c"},
			docs: []store.BucketDoc{{Name: "orders", Map: vbmap.Map{{"a", "b"}}}},
		}
		c.change(f)
		assert.Equal(t, reflect.TypeOf(c.want), reflect.TypeOf(f.verdict()), name)
	}
}
