package workload_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/workload"
)

func TestRefereeDetectsTwoActives(t *testing.T) {
	c := newCluster(t)
	nodes := []workload.Node{
		{Name: "a", Addr: c.nodes[0].Addr()}, {Name: "b", Addr: c.nodes[1].Addr()}, {Name: "gone", Addr: "127.0.0.1:1"},
	}
	assert.Empty(t, workload.StartReferee(t.Context(), nodes, credentials, bucket).Stop(t.Context()))
	c.set(1, 3, mcbp.VBucketActive)
	assert.Equal(t, "[vb 3 on a and b]", fmt.Sprint(workload.StartReferee(t.Context(), nodes, credentials, bucket).Stop(t.Context())))
}
