package page

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

func TestTheHistoryShowsAShortOutageAndStaysBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var down atomic.Bool
		var asked atomic.Int64
		nodes := func() []cluster.NodeStatus {
			all := []cluster.NodeStatus{{Node: "a", State: cluster.NodeUp, OpsPerSecond: 70}, {Node: "b", State: cluster.NodeUp}}
			if down.Load() {
				all[1].State, all[1].Problem = cluster.NodeDown, cluster.NodeRefused
			}
			return all
		}
		status := func(context.Context) (cluster.Status, error) {
			asked.Add(1)
			copies := map[string]cluster.CopyCount{"a": {Active: 5, Replica: 3}, "b": {Active: 3, Replica: 5}}
			return cluster.Status{
				Nodes: nodes(), Buckets: []cluster.BucketStatus{{VBuckets: 8, Replicas: 1, Map: cluster.MapSummary{Nodes: copies}}},
			}, nil
		}
		h := newHistory()
		go h.Record(t.Context(), status, nodes)
		actortest.Elapse(time.Hour + 500*time.Millisecond)
		for _, ok := range []bool{true, false} {
			down.Store(ok)
			h.RecordEvent(cluster.NodeChanged{After: nodes()[1], At: time.Now()})
			actortest.Elapse(time.Second)
		}
		actortest.Elapse(sampleInterval)
		g := h.graphs(time.Now())
		require.Len(t, g.Samples, 180)
		assert.Equal(t, []sample{{g.Until - 2*g.Step, 70, 3, 5}, {g.Until - g.Step, 70, 0, 0}}, g.Samples[178:])
		require.Len(t, g.Marks, 1)
		assert.Equal(t, "b is down", g.Marks[0].Text)
		assert.EqualValues(t, 3, asked.Load(), "the status is only read at the start, and after a change")
	})
}
