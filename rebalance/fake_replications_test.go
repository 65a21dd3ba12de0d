package rebalance

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/bucketworker"
	"github.com/shearpin/shearpin/supervisor"
)

// fakeReplications is the streams into one node of a [fakeWorld], with the epochs of the real ones.
type fakeReplications struct {
	world *fakeWorld
	node  string

	mu      sync.Mutex
	epoch   uint64
	streams map[uint16]string
	calls   map[*fakeCall]bool
	alive   context.Context
	counted []uint16
	carried uint64
}

func (r *fakeReplications) TrackTraffic(vbs []uint16) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.counted = slices.Clone(vbs)
}

func (r *fakeReplications) Flight(context.Context, string, int) ([]dcp.FlightEvent, error) {
	return nil, dcp.ErrNoReplication
}

func (r *fakeReplications) Heard() map[string]time.Time { return nil }

func (r *fakeReplications) Silent(string, error) {}

func (r *fakeReplications) Returned(string) {}

func (r *fakeReplications) Expect([]string) {}

func (r *fakeReplications) Suspend() {}

func (r *fakeReplications) Continue() {}

func (r *fakeReplications) Seal() map[uint16]uint64 { return nil }

func (r *fakeReplications) TrafficBytes() uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.carried
}

// documentBytes is the size of each document in a fake stream.
const documentBytes = 1000

func (r *fakeReplications) carry(vb uint16, documents uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if slices.Contains(r.counted, vb) {
		r.carried += documents * documentBytes
	}
}

// fakeCall is a change in progress. Its caller may get ErrSuperseded while the change continues.
type fakeCall struct {
	epoch      uint64
	superseded chan struct{}
	left       bool
	ended      chan struct{}
	fence      context.CancelCauseFunc
}

// fakeGrace is how long a new epoch waits for changes of older ones before it breaks them off.
const fakeGrace = 10 * time.Second

// replicate makes the tree of a node's replications: one process, whose exit interrupts all
// operations.
func (w *fakeWorld) replicate(_, node string, _ bucketworker.Settings) (supervisor.ChildSpec, bucketworker.Replications, error) {
	r := &fakeReplications{world: w, node: node, calls: map[*fakeCall]bool{}}
	child := supervisor.Worker("replications", func() actors.Process { return &fakeManager{replications: r} })
	return child, r, nil
}

type fakeManager struct {
	actors.Base
	replications *fakeReplications
}

func (m *fakeManager) Init(c *actors.Context) error {
	r := m.replications
	r.world.mu.Lock()
	r.world.replications[r.node] = r
	r.world.mu.Unlock()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.epoch, r.streams, r.alive = 0, map[uint16]string{}, c.Ctx()
	return nil
}

// change performs f as a call of an epoch.
func (r *fakeReplications) change(ctx context.Context, epoch uint64, f func(ctx context.Context) error) error {
	r.mu.Lock()
	if epoch != r.epoch {
		defer r.mu.Unlock()
		return &dcp.StaleEpoch{Got: epoch, Current: r.epoch}
	}
	inner, fence := context.WithCancelCause(r.alive)
	call := &fakeCall{epoch: epoch, superseded: make(chan struct{}), ended: make(chan struct{}), fence: fence}
	r.calls[call] = true
	r.mu.Unlock()
	var err error
	go func() {
		defer close(call.ended)
		defer fence(nil)
		err = f(inner)
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.calls, call)
	}()
	select {
	case <-call.ended:
		return err
	case <-call.superseded:
		return dcp.ErrSuperseded
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (r *fakeReplications) Prepare(ctx context.Context, epoch uint64) error {
	if err := r.world.pass(ctx, r.node, "prepare", 0); err != nil {
		return err
	}
	r.mu.Lock()
	if epoch < r.epoch {
		defer r.mu.Unlock()
		return &dcp.StaleEpoch{Got: epoch, Current: r.epoch}
	}
	r.epoch = epoch
	var older []*fakeCall
	for call := range r.calls {
		if call.epoch < epoch {
			if !call.left { // a superseded epoch may already have failed its caller
				call.left = true
				close(call.superseded)
			}
			older = append(older, call)
		}
	}
	r.mu.Unlock()
	grace, cancel := context.WithTimeout(ctx, fakeGrace)
	defer cancel()
	for _, call := range older {
		select {
		case <-call.ended:
		case <-grace.Done():
			call.fence(dcp.ErrFenced)
			<-call.ended
		}
	}
	return ctx.Err()
}

func (r *fakeReplications) RollBack(ctx context.Context, epoch uint64, _ string, changes map[uint16]string) error {
	return r.apply(ctx, epoch, changes, false)
}

func (r *fakeReplications) Resume(ctx context.Context, epoch uint64, _ string, changes map[uint16]string) error {
	return r.apply(ctx, epoch, changes, true)
}

func (r *fakeReplications) apply(ctx context.Context, epoch uint64, changes map[uint16]string, keep bool) error {
	return r.change(ctx, epoch, func(ctx context.Context) error {
		failed := map[uint16]error{}
		for _, vb := range slices.Sorted(maps.Keys(changes)) {
			if err := r.point(ctx, vb, changes[vb], keep); err != nil {
				failed[vb] = err
			}
		}
		if len(failed) > 0 {
			return &dcp.ApplyError{ByVB: failed}
		}
		return nil
	})
}

// point opens or closes one stream. Keep refuses to have the copy rolled back.
func (r *fakeReplications) point(ctx context.Context, vb uint16, producer string, keep bool) error {
	if r.stream(vb) == producer {
		return nil
	}
	if was := r.stream(vb); was != "" && producer != "" {
		r.world.mu.Lock()
		r.world.violatef("vb %d: %s streams from %s when it is to stream from %s", vb, r.node, was, producer)
		r.world.mu.Unlock()
	}
	what := "open"
	if producer == "" {
		what = "close"
	}
	if err := r.world.pass(ctx, r.node, what, vb); err != nil {
		return &dcp.ReplicationError{Producer: producer, Consumer: r.node, Err: err}
	}
	if producer != "" {
		if seqno, back := r.world.rollsBack(producer, r.node, vb); back && keep {
			return &dcp.RollbackRefused{VB: vb, Seqno: seqno}
		}
		if err := r.world.copyData(producer, r.node, vb); err != nil {
			return &dcp.ReplicationError{Producer: producer, Consumer: r.node, Err: err}
		}
	}
	r.set(vb, producer)
	return nil
}

// breakStreams loses the streams from some producers.
func (r *fakeReplications) breakStreams(from func(producer string) bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.streams, func(_ uint16, producer string) bool { return from(producer) })
}

func (r *fakeReplications) stream(vb uint16) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.streams[vb]
}

func (r *fakeReplications) set(vb uint16, producer string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.streams[vb] = producer
	if producer == "" {
		delete(r.streams, vb)
	}
}

func (r *fakeReplications) Retain(ctx context.Context, epoch uint64, _ string, wanted map[uint16]string) error {
	return r.change(ctx, epoch, func(ctx context.Context) error {
		r.mu.Lock()
		live := slices.Sorted(maps.Keys(r.streams))
		r.mu.Unlock()
		for _, vb := range live {
			if wanted[vb] != r.stream(vb) {
				if err := r.point(ctx, vb, "", false); err != nil {
					return err
				}
			}
		}
		return nil
	})
}

func (r *fakeReplications) Takeover(ctx context.Context, epoch uint64, _ string, vb uint16, producer string) error {
	return r.change(ctx, epoch, func(ctx context.Context) error {
		if err := r.takeover(ctx, vb, producer); err != nil {
			return &dcp.ReplicationError{Producer: producer, Consumer: r.node, Err: err}
		}
		return nil
	})
}

// takeover can be interrupted at four places: before anything has happened, with both still ready
// to continue, with nobody active, and after it has succeeded but before that is reported.
func (r *fakeReplications) takeover(ctx context.Context, vb uint16, producer string) error {
	if err := r.world.pass(ctx, r.node, "takeover", vb); err != nil {
		return err
	}
	r.set(vb, "")
	if seqno, back := r.world.rollsBack(producer, r.node, vb); back {
		return &dcp.RollbackRefused{VB: vb, Seqno: seqno}
	}
	if err := r.world.copyData(producer, r.node, vb); err != nil {
		return err
	}
	r.world.switchState(r.node, vb, mcbp.VBucketPending)
	if err := r.world.pass(ctx, r.node, "takeover with the consumer pending", vb); err != nil {
		return err
	}
	r.world.switchState(producer, vb, mcbp.VBucketDead)
	if err := r.world.pass(ctx, r.node, "takeover with nobody active", vb); err != nil {
		return err
	}
	r.world.switchState(r.node, vb, mcbp.VBucketActive)
	return r.world.pass(ctx, r.node, "takeover that has happened", vb)
}

// switchState is the state change of a takeover, which begins no branch.
func (w *fakeWorld) switchState(node string, vb uint16, state mcbp.VBucketState) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if state == mcbp.VBucketActive {
		w.handleActivation(node, vb)
	}
	w.nodes[node].copies[vb].state = state
}

func (r *fakeReplications) ResumeLater(ctx context.Context, epoch uint64, wanted map[uint16]string) error {
	return r.Resume(ctx, epoch, "", wanted)
}

func (r *fakeReplications) Release(ctx context.Context, epoch uint64, _ string) error {
	return r.change(ctx, epoch, func(ctx context.Context) error { return r.world.pass(ctx, r.node, "release", 0) })
}

// Fence breaks the only connection with a producer.
func (r *fakeReplications) Fence(ctx context.Context, _ uint16, producer string) error {
	if err := r.world.pass(ctx, r.node, "fence", 0); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for vb, from := range r.streams {
		if from == producer {
			delete(r.streams, vb)
		}
	}
	for call := range r.calls {
		call.fence(dcp.ErrFenced)
	}
	return nil
}

func (r *fakeReplications) Disconnect(ctx context.Context) error {
	return r.world.pass(ctx, r.node, "disconnect", 0)
}

func (r *fakeReplications) Expel(ctx context.Context, _ []string) error {
	return r.world.pass(ctx, r.node, "expel", 0)
}

func (r *fakeReplications) Status(context.Context) (dcp.Status, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	byProducer := map[string][]uint16{}
	for vb, producer := range r.streams {
		byProducer[producer] = append(byProducer[producer], vb)
	}
	var status dcp.Status
	for producer, vbs := range byProducer {
		status.Links = append(status.Links, dcp.ReplicationStatus{Producer: producer, Streams: vbs})
	}
	return status, nil
}

func (r *fakeReplications) Shut(ctx context.Context) error {
	return r.world.pass(ctx, r.node, "shut", 0)
}
