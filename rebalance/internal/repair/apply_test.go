package repair

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/diverged"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestAHeldVBucketKeepsItsWantedStreams(t *testing.T) {
	l := &poll{answers: map[string]workercmd.Copies{"n1": {Wanted: map[uint16]string{5: "n0"}}}}
	p := l.phases(nil)
	p.retained["n1"] = map[uint16]string{}
	p.retain(Decision{VB: 5, Hold: &Hold{Why: NoAnswer, Nodes: []string{"n2"}}})
	assert.Equal(t, map[uint16]string{5: "n0"}, p.retained["n1"], "its stream is just being restored")
}

// Its replication would end, and with it the metric that shows that it is down.
func TestStreamsOfUnresponsiveNodeStayWanted(t *testing.T) {
	r := begun(nil, vbmap.Chain{"n0", "n1"}, vbmap.Chain{"n1", "n0"}, vbmap.Chain{"n0", "n2"})
	p := (&poll{run: r, answers: map[string]workercmd.Copies{"n0": {}, "n2": {}}}).phases(nil)
	p.retained["n1"], p.retained["n2"] = map[uint16]string{}, map[uint16]string{}
	for vb := range uint16(3) {
		p.retain(Decision{VB: vb, Hold: &Hold{Why: NoAnswer, Nodes: []string{"n1"}}})
	}
	assert.Equal(t, map[uint16]string{0: "n0"}, p.retained["n1"])
	assert.Empty(t, p.retained["n2"], "it has reported no stream")
}

// askWorkers only implements Ask.
type askWorkers func(node string, c workercmd.Command) (any, error)

func (askWorkers) Start(context.Context, string, string) error                  { return nil }
func (askWorkers) Stop(context.Context, string, string) error                   { return nil }
func (askWorkers) Create(context.Context, string, string) error                 { return nil }
func (askWorkers) Demote(context.Context, string, string, []uint16) error       { return nil }
func (askWorkers) Admit(context.Context, string, string, workercmd.Block) error { return nil }
func (askWorkers) Renew(context.Context, string, string) (workercmd.Confirmed, error) {
	return nil, nil
}

func (askWorkers) Heard(string) bool { return false }

func (askWorkers) WritesFail(string) bool { return false }

func (askWorkers) LastHeard(string) time.Time { return time.Time{} }

func (askWorkers) Interrupted(string) time.Time { return time.Time{} }

func (askWorkers) Dropped(string, error) (time.Time, bool) { return time.Time{}, false }

func (askWorkers) PurgeSeqnos(_ context.Context, _, _ string, vbs []uint16) (map[uint16]uint64, error) {
	return map[uint16]uint64{vbs[0]: 0}, nil
}

func (askWorkers) LowerTTLs(context.Context, store.BucketDoc, string, []uint16) ([]uint16, error) {
	return nil, nil
}

func (askWorkers) Newest(context.Context, string, string) (time.Time, error) { return time.Time{}, nil }

func (askWorkers) Quiesce(
	context.Context, string, string, func(context.Context, map[uint16]kv.VBucketInfo) bool,
) (*workercmd.Block, error) {
	return nil, errors.ErrUnsupported
}

func (askWorkers) Drain(context.Context, string, string, workercmd.Block, func(context.Context, map[uint16]kv.VBucketInfo) bool) error {
	return errors.ErrUnsupported
}

func (a askWorkers) Ask(_ context.Context, _ time.Duration, _, node string, c workercmd.Command) (any, error) {
	return a(node, c)
}

// noMarks has no diverged copies.
type noMarks struct{ diverged.Saver }

func (noMarks) Marks(context.Context, string) ([]diverged.Mark, error) { return nil, nil }

// currentMaps finds every map as new as the copies.
type currentMaps struct{ Maps }

func (currentMaps) Check(context.Context, store.BucketDoc, map[string]workercmd.Copies) error {
	return nil
}

func (currentMaps) Gaps(context.Context, string) ([]byte, error) { return nil, nil }

func (currentMaps) KeepGaps(context.Context, string, []byte) error { return nil }

func begun(agents askWorkers, chains ...vbmap.Chain) *run {
	r := New(Env{Workers: agents, Maps: currentMaps{}, Saver: noMarks{}}).begin("orders")
	r.doc = store.BucketDoc{Name: "orders", Map: chains, Servers: vbmap.Map(chains).Nodes()}
	r.ready = r.doc.Servers
	return r
}

// The disk of a copy at seqno 100 had 90 when it was promoted.
func TestAPromotionIsRememberedOnlyIfTheCopyStillHasItsUnpersistedChanges(t *testing.T) {
	engine := []kv.FailoverEntry{{UUID: 2, Seqno: 90}, {UUID: 1, Seqno: 0}}
	for high, begins := range map[uint64]uint64{
		100: 100,
		107: 100, // clients have written since
		90:  90,  // the engine was killed and restarted before
	} {
		r := begun(func(string, workercmd.Command) (any, error) {
			return workercmd.History{Entries: engine, High: high}, nil
		})
		p := &poll{run: r, answers: map[string]workercmd.Copies{"n1": {Copies: map[uint16]workercmd.Copy{
			5: {State: mcbp.VBucketReplica, HighSeqno: 100, Complete: 100, Persisted: 90, UUID: 1},
		}}}}
		p.phases(nil).rememberPromotions(t.Context(), "n1", []workercmd.CopyState{{VB: 5, State: mcbp.VBucketActive}})
		assert.Equal(t, begins, r.promotions.Corrected("orders", 5, engine)[0].Seqno, "at seqno %d", high)
	}
}

func TestThePromotionOfAnEphemeralCopyIsAlwaysRemembered(t *testing.T) {
	engine := []kv.FailoverEntry{{UUID: 2, Seqno: 0}, {UUID: 1, Seqno: 0}} // as on engine 7.6
	r := begun(func(string, workercmd.Command) (any, error) {
		return workercmd.History{Entries: engine, High: 100}, nil
	})
	r.MayBeEphemeral = func(context.Context, string) bool { return true }
	was := workercmd.Copy{State: mcbp.VBucketReplica, HighSeqno: 100, Complete: 100, Persisted: 100, UUID: 1}
	p := &poll{run: r, answers: map[string]workercmd.Copies{"n1": {Copies: map[uint16]workercmd.Copy{5: was}}}}
	p.phases(nil).rememberPromotions(t.Context(), "n1", []workercmd.CopyState{{VB: 5, State: mcbp.VBucketActive}})
	assert.EqualValues(t, 100, r.promotions.Corrected("orders", 5, engine)[0].Seqno)
}

func TestNodeThatFreezesAfterPromotionIsQueriedOnlyOnce(t *testing.T) {
	asked := 0
	r := begun(func(string, workercmd.Command) (any, error) { asked++; return nil, context.DeadlineExceeded })
	was := workercmd.Copy{State: mcbp.VBucketReplica, HighSeqno: 100, Complete: 100, Persisted: 90}
	p := &poll{run: r, answers: map[string]workercmd.Copies{"n1": {Copies: map[uint16]workercmd.Copy{5: was, 6: was}}}}
	p.phases(nil).rememberPromotions(t.Context(), "n1", []workercmd.CopyState{
		{VB: 5, State: mcbp.VBucketActive}, {VB: 6, State: mcbp.VBucketActive},
	})
	assert.Equal(t, 1, asked)
}

// The copies are compared again because of one replica. Meanwhile the active may be killed, and the
// other replica must not roll back with it.
func TestOnlyTheReplicaThatWasRefusedMayRollBack(t *testing.T) {
	chain := vbmap.Chain{"n1", "n2", "n3"}
	var mu sync.Mutex
	resumed := map[string][]bool{}
	r := begun(func(node string, c workercmd.Command) (any, error) {
		switch c := c.(type) {
		case workercmd.Query:
			vbCopy := workercmd.Copy{State: mcbp.VBucketReplica, HighSeqno: 100, Complete: 100, UUID: 1}
			if node == "n1" {
				vbCopy.State, vbCopy.Topology = mcbp.VBucketActive, [][]string{chain}
			}
			return workercmd.Copies{Copies: map[uint16]workercmd.Copy{0: vbCopy}, Admits: true}, nil
		case workercmd.OpenStreams:
			mu.Lock()
			defer mu.Unlock()
			resumed[node] = append(resumed[node], c.Resume)
			if c.Resume && node == "n2" {
				return nil, &dcp.ApplyError{ByVB: map[uint16]error{0: &dcp.RollbackRefused{VB: 0, Seqno: 90}}}
			}
		}
		return nil, nil
	}, chain)
	assert.True(t, r.round(t.Context(), false))
	assert.False(t, r.round(t.Context(), false))
	assert.Equal(t, map[string][]bool{"n2": {true, false}, "n3": {true, true}}, resumed)
}

// The active was killed after the copies were compared for the second time, and was back before the
// stream was asked for.
func TestCopiesAreComparedAgainAfterSecondRefusedRollback(t *testing.T) {
	asked := []bool{}
	r := begun(func(node string, c workercmd.Command) (any, error) {
		switch c := c.(type) {
		case workercmd.Query:
			vbCopy := workercmd.Copy{State: mcbp.VBucketReplica, HighSeqno: 100, Complete: 100, UUID: 1}
			if node == "n1" {
				vbCopy.State, vbCopy.Topology = mcbp.VBucketActive, [][]string{{"n1", "n2"}}
			}
			return workercmd.Copies{Copies: map[uint16]workercmd.Copy{0: vbCopy}, Admits: true}, nil
		case workercmd.OpenStreams:
			asked = append(asked, c.Resume)
			if len(asked) < 3 {
				return nil, &dcp.ApplyError{ByVB: map[uint16]error{0: &dcp.RollbackRefused{VB: 0, Seqno: 90}}}
			}
		}
		return nil, nil
	}, vbmap.Chain{"n1", "n2"})
	assert.True(t, r.round(t.Context(), false))
	assert.True(t, r.round(t.Context(), false))
	assert.False(t, r.round(t.Context(), false))
	assert.Equal(t, []bool{true, false, false}, asked)
	assert.Empty(t, r.result.Problems)
}

// One node cannot be repaired. Vbuckets that have nothing to do with it still get the rollback that
// they need.
func TestABrokenNodeDoesNotKeepOthersFromRollingBack(t *testing.T) {
	chains := []vbmap.Chain{{"n1", "n2"}, {"n3", "n4"}}
	r := begun(func(node string, c workercmd.Command) (any, error) {
		switch c := c.(type) {
		case workercmd.Query:
			answer := workercmd.Copies{Copies: map[uint16]workercmd.Copy{}, Admits: true}
			for vb, chain := range chains {
				switch node {
				case chain[0]:
					answer.Copies[uint16(vb)] = workercmd.Copy{State: mcbp.VBucketActive, HighSeqno: 100, Complete: 100, UUID: 1}
				case chain[1]:
					answer.Copies[uint16(vb)] = workercmd.Copy{State: mcbp.VBucketReplica, HighSeqno: 100, Complete: 100, UUID: 1}
				}
			}
			return answer, nil
		case workercmd.ApplyStates:
			if node == "n3" && len(c.States) > 0 {
				return nil, context.DeadlineExceeded
			}
		case workercmd.OpenStreams:
			if c.Resume {
				return nil, &dcp.ApplyError{ByVB: map[uint16]error{0: &dcp.RollbackRefused{VB: 0, Seqno: 90}}}
			}
		}
		return nil, nil
	}, chains...)
	assert.True(t, r.round(t.Context(), false), "the copies must be compared again")
	assert.Zero(t, r.result.Streams)
	assert.False(t, r.round(t.Context(), false))
	assert.Equal(t, 1, r.result.Streams)
}

func TestANodeThatIsKilledSoonAfterItsAdmissionMayHaveLostChanges(t *testing.T) {
	restarted := func(branch uint64) map[string]workercmd.Copies {
		vbCopy := workercmd.Copy{State: mcbp.VBucketActive, HighSeqno: 100, Complete: 100, Persisted: 100, UUID: branch}
		return map[string]workercmd.Copies{"n1": {Copies: map[uint16]workercmd.Copy{0: vbCopy}}}
	}
	r := begun(func(string, workercmd.Command) (any, error) { return nil, nil }, vbmap.Chain{"n1"})
	p := &poll{run: r, answers: restarted(1)}
	assert.NoError(t, r.observe(t.Context(), time.Now(), map[string]workercmd.Copies{"n1": {Copies: p.answers["n1"].Copies, Admits: true}}))
	assert.NoError(t, r.observe(t.Context(), time.Now(), p.answers))
	assert.Empty(t, r.known.Gaps(0, r.doc.Map[0]))
	p.phases(nil).admit(t.Context())
	assert.NoError(t, r.observe(t.Context(), time.Now(), restarted(2)))
	assert.True(t, r.known.Gaps(0, r.doc.Map[0])["n1"].Forgot)
}
