package insync

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestWhenAJoiningNodeMayHaveWritesThatNoOtherNodeHas(t *testing.T) {
	for name, c := range map[string]struct {
		chain, target vbmap.Chain
		nodes         []string
		old           mcbp.VBucketState
		want          bool
	}{
		"the old active is dead":          {vbmap.Chain{"a"}, vbmap.Chain{"x"}, []string{"x"}, mcbp.VBucketDead, true},
		"its state is unknown":            {vbmap.Chain{"a"}, vbmap.Chain{"x"}, []string{"x"}, mcbp.VBucketMissing, true},
		"it still serves":                 {vbmap.Chain{"a"}, vbmap.Chain{"x"}, []string{"x"}, mcbp.VBucketActive, false},
		"it is failed over too":           {vbmap.Chain{"a", "b"}, vbmap.Chain{"x"}, []string{"a", "x"}, mcbp.VBucketActive, true},
		"the whole vbucket is lost":       {vbmap.Chain{"a"}, vbmap.Chain{"x"}, []string{"a", "x"}, mcbp.VBucketDead, false},
		"the vbucket is being recreated":  {vbmap.Chain{vbmap.Undefined}, vbmap.Chain{"x"}, []string{"x"}, mcbp.VBucketMissing, true},
		"the new chain has a replica":     {vbmap.Chain{"a", "b"}, vbmap.Chain{"x", "b"}, []string{"x"}, mcbp.VBucketDead, false},
		"another node is failed over":     {vbmap.Chain{"a"}, vbmap.Chain{"x"}, []string{"y"}, mcbp.VBucketDead, false},
		"the active only drops a replica": {vbmap.Chain{"a", "b"}, vbmap.Chain{"a"}, []string{"a"}, mcbp.VBucketMissing, false},
	} {
		doc := store.BucketDoc{Map: vbmap.Map{c.chain}, Target: vbmap.Map{c.target}}
		losses := TakenOver(doc, c.nodes, func(Key) bool { return c.old == mcbp.VBucketActive })
		assert.Equal(t, c.want, len(losses) > 0, name)
	}
}

// b is promoted before its backfill is on disk, so it has confirmed nothing. But it may have a
// write that c has confirmed, without the commit.
func TestUnpersistedReplicaInheritsWritesOnPromotion(t *testing.T) {
	before, after := vbmap.Chain{"a", "b", "c"}, vbmap.Chain{"b", "c", vbmap.Undefined}
	for completed, inherits := range map[uint64]bool{0: false, 7: true} {
		tracker := New()
		tracker.tracking = true
		b := workercmd.Copy{State: mcbp.VBucketReplica, HighSeqno: 9, Complete: 9, Completed: completed}
		tracker.Decided(time.Time{}, 0, before, after, map[string]workercmd.Copies{
			"b": {Admits: true, Copies: map[uint16]workercmd.Copy{0: b}},
		})
		assert.Equal(t, inherits, tracker.Endangered(0, after, []string{"b"}) != nil, completed)
	}
}

// The failover of c has shortened the chain, but a may still have its first topology, and the two
// may have acknowledged writes since.
func TestAVoterThatLeavesBeforeTheFirstDocumentStillCounts(t *testing.T) {
	before, after := vbmap.Chain{"a", "b", "c"}, vbmap.Chain{"a", "b", vbmap.Undefined}
	tracker := New()
	tracker.Decided(time.Time{}, 0, vbmap.Chain{vbmap.Undefined, vbmap.Undefined, vbmap.Undefined}, before, nil)
	require.Nil(t, tracker.Lacks(0, before, []string{"b", "c"}))
	require.Nil(t, tracker.Decided(time.Time{}, 0, before, after, nil))
	assert.NotNil(t, tracker.Lacks(0, after, []string{"b"}), "the same manager")

	doc := store.BucketDoc{Map: vbmap.Map{after}, Epoch: 1}
	record, err := tracker.TakeRecord(doc.UUID)
	require.NoError(t, err)
	tracker, err = Load(doc, record)
	require.NoError(t, err)
	tracker.CheckEpoch(doc)
	assert.NotNil(t, tracker.Lacks(0, after, []string{"b"}), "the next manager")
}

// A backfill has raised a's prepared seqno to 7, although no write was durable.
func TestInheritedWritesAreSafeOnceTheReplicaHasThemOnDisk(t *testing.T) {
	for name, c := range map[string]struct {
		replica workercmd.Copy
		safe    bool
	}{
		"confirmed":         {workercmd.Copy{HighSeqno: 9, Complete: 9, HighPrepared: 7}, true},
		"on disk":           {workercmd.Copy{HighSeqno: 9, Complete: 9, Persisted: 9}, true},
		"partly on disk":    {workercmd.Copy{HighSeqno: 9, Complete: 9, Persisted: 8}, false},
		"inside a snapshot": {workercmd.Copy{HighSeqno: 8, Complete: 5, Persisted: 8}, false},
	} {
		chain, tracker := vbmap.Chain{"a", "b"}, New()
		tracker.tracking, c.replica.State = true, mcbp.VBucketReplica
		active := map[uint16]workercmd.Copy{0: {State: mcbp.VBucketActive, HighSeqno: 9, Complete: 9, Persisted: 9, HighPrepared: 7}}
		tracker.inherit(0, "a", workercmd.Copies{Copies: active})
		tracker.Observe(Poll{Map: vbmap.Map{chain}, Answers: map[string]workercmd.Copies{
			"a": {Admits: true, Copies: active},
			"b": {Admits: true, Copies: map[uint16]workercmd.Copy{0: c.replica}, Streams: map[uint16]string{0: "a"}},
		}})
		assert.Equal(t, c.safe, tracker.Endangered(0, chain, []string{"a"}) == nil, name)
	}
}
