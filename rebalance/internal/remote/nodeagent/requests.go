package nodeagent

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/bucketworker"
	"github.com/shearpin/shearpin/rebalance/internal/remote/engine"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// hello handles a manager's request to open a session. It first writes to the state file that this
// manager is now the leader.
//
// If the agent already belongs to the manager's cluster, the session is opened even if that write
// fails, so that the manager can learn of the broken disk.
func (s *server) hello(ctx context.Context, r *wire.Request, addr string, arrived time.Time) (any, error) {
	var h wire.Hello
	if err := unmarshal(r.Args, &h); err != nil {
		return nil, err
	}
	done, err := s.lockLeader(ctx)
	if err != nil {
		return nil, err
	}
	defer done()
	s.mu.Lock()
	next, protocol, err := s.leadership.hello(r, &h)
	joins := next.Cluster != s.leadership.Cluster
	s.mu.Unlock()
	if err == nil && joins {
		err = s.Stops.SetRemoved(false)
	}
	if err == nil && joins {
		err = s.file.save(next)
	}
	if err != nil {
		if refused := (refusal{r.Manager, err.Error()}); refused != s.refused { // log it once, because the manager keeps trying
			s.refused = refused
			s.Log.Warn("manager_refused", "addr", addr, "manager", r.Manager, "term", r.Term.String(), "err", err)
		}
		return nil, err
	}
	session, err := s.begin(next, s.record(next), arrived, time.Duration(h.LeaseMS)*time.Millisecond)
	if err != nil {
		return nil, err
	}
	return wire.Welcome{
		Node: s.Node, Release: s.Release, Instance: s.leadership.instance, Session: session, Protocol: protocol,
		Engine: s.Engine, User: s.User(), Buckets: s.buckets(), Event: s.events.number(), ClockMS: s.clockMS(),
	}, nil
}

// record stores the leader, or returns why it can't. The caller must hold s.changing.
func (s *server) record(l leader) *wire.Unrecorded {
	err := s.file.save(l)
	if err == nil {
		return nil
	} else if s.unrecorded.Load() == nil {
		s.Log.Error("term_not_recorded", "term", l.Term.String(), "err", err)
	}
	return &wire.Unrecorded{Reason: err.Error()}
}

// recordAgain writes the leading manager's ID and term to the [stateFile], if an earlier attempt to
// do so has failed.
func (s *server) recordAgain(ctx context.Context) {
	if s.unrecorded.Load() == nil {
		return
	}
	if done, err := s.lockLeader(ctx); err == nil { // otherwise the next heartbeat tries
		defer done()
		s.unrecorded.Store(s.record(s.leadership.leader)) // the leader only changes under s.changing
	}
}

// refusal records that the agent has denied a manager a session, and why.
type refusal struct{ manager, reason string }

// lockLeader waits for exclusive access to change the leader.
func (s *server) lockLeader(ctx context.Context) (done func(), err error) {
	select {
	case s.changing <- struct{}{}:
		return func() { <-s.changing }, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// begin opens a session for the given manager.
//
// If the manager's previous session is still valid, its running requests continue, and the new
// session expires no later than the previous one would have. The manager may never get the reply
// that announces the new session, and would go on relying on the old expiry time.
func (s *server) begin(next leader, unrecorded *wire.Unrecorded, arrived time.Time, lease time.Duration) (session string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return "", errClosed
	}
	now, l := s.Clock.Now(), &s.leadership
	s.expire(now)
	last, interrupted := l.leader, l.session == ""
	if next != last {
		if !interrupted {
			s.dropRequests(&wire.OldTerm{Got: last.Term, Current: next.Term})
		}
		s.Workers.Replace()
		s.Workers.CountNothing()
		s.directory, s.armed = 0, 0
		s.Log.Info("manager_leads", "term", next.Term.String(), "manager", next.Manager, "cluster", next.Cluster)
	} else if interrupted {
		s.Workers.Continue()
		s.Log.Info("manager_returned", "term", next.Term.String(), "manager", next.Manager)
	}
	if next != last || interrupted {
		s.sessionCtx, s.endSession = context.WithCancelCause(s.ctx)
	}
	if next == last && !interrupted {
		lease = min(lease, l.until.Sub(arrived))
	}
	session = rand.Text()
	s.unrecorded.Store(unrecorded)
	l.begin(next, session, arrived, lease)
	s.schedule(now)
	s.events.wakeAll() // so that the last leader's streams end
	return session, nil
}

// heartbeat renews the session.
func (s *server) heartbeat(r *wire.Request, arrived time.Time) (any, error) {
	var b wire.Beat
	if err := unmarshal(r.Args, &b); err != nil {
		return nil, err
	}
	s.mu.Lock()
	err := s.leadership.admit(r, true, s.Clock.Now())
	if err == nil {
		lease := time.Duration(b.LeaseMS) * time.Millisecond
		if b.UntilMS != 0 { // the heartbeat may have been delayed
			lease = min(lease, s.started.Add(time.Duration(b.UntilMS)*time.Millisecond).Sub(arrived))
		}
		s.leadership.heartbeat(arrived, lease)
	}
	s.expire(s.Clock.Now())
	s.mu.Unlock()
	if err != nil {
		return nil, err
	}
	report := wire.Report{ClockMS: s.clockMS(), Carried: s.Workers.Carried(), Buckets: s.buckets(), Heard: map[string]int64{}}
	report.Fenced = s.Fence.fencedBuckets()
	for node, at := range s.Workers.Heard() {
		report.Heard[node] = time.Since(at).Milliseconds()
	}
	return report, nil
}

// clockMS returns the agent's clock in milliseconds. It is never 0.
func (s *server) clockMS() int64 { return s.Clock.Now().Sub(s.started).Milliseconds() + 1 }

func (s *server) buckets() []string { return slices.Sorted(slices.Values(s.Workers.Buckets(s.Node))) }

// handlers returns the server's request handlers by name: its own, which control the replications,
// and the additional ones from its options.
func (s *server) handlers() map[string]engine.Handler {
	own := map[string]engine.Handler{
		wire.DirectoryRequest: change(func(_ context.Context, _ string, d wire.Directory) (any, error) {
			s.mu.Lock()
			defer s.mu.Unlock()
			if d.Revision > s.directory {
				s.directory = d.Revision
				s.Directory(d)
			}
			return nil, nil
		}),
		wire.StartRequest: change(s.start),
		wire.EndRequest: change(func(ctx context.Context, bucket string, _ wire.End) (any, error) {
			s.Workers.Drop(bucket, s.Node) // drop first, because Stop may have to wait for other buckets
			// Don't let Stop be cancelled. It returns the seqnos up to which the node has
			// acknowledged durable writes, and it only returns them once. They must get into the
			// stored reply, which is what the manager receives if it repeats the request.
			confirmed, err := s.Workers.Stop(context.WithoutCancel(ctx), bucket, s.Node)
			s.Fence.awaitLift(ctx, bucket)
			return wire.Ended{Confirmed: confirmed}, err
		}),
		wire.ArmRequest: change(func(_ context.Context, _ string, order wire.Arm) (any, error) {
			s.mu.Lock()
			defer s.mu.Unlock()
			if order.Revision >= s.armed { // a leader with release 1.4 always sends 0
				s.armed = order.Revision
				s.Fence.arm(order)
			}
			return nil, nil
		}),
		wire.LiftRequest: change(s.Fence.lift),
		wire.CountRequest: change(func(_ context.Context, bucket string, c wire.Count) (any, error) {
			if bucket == "" {
				s.Workers.CountNothing()
			} else {
				s.Workers.Count(bucket, s.Node, c.VBuckets)
			}
			return nil, nil
		}),
		wire.NodeRequest: change(func(_ context.Context, _ string, n wire.NodeChange) (any, error) {
			if n.Silent != nil {
				s.Workers.Silent(n.Node, s.Errors.Decode(n.Silent))
				return nil, nil
			}
			s.Workers.Returned(n.Node)
			s.Returned(n.Node)
			return nil, nil
		}),
		wire.ExpectRequest: change(func(_ context.Context, bucket string, e wire.Expect) (any, error) {
			s.Workers.ExpectFrom(bucket, s.Node, e.Producers)
			return nil, nil
		}),
		wire.LeaveRequest:  change(s.leave),
		wire.RecallRequest: query(s.recall),
		wire.MirrorRequest: change(s.updateMirror),
		wire.RecordsRequest: query(func(ctx context.Context, _ string, asked wire.Records) (any, error) {
			records := []wire.Record{}
			for _, r := range s.Workers.Records(ctx, !asked.Brief) {
				records = append(records, wire.EncodeRecord(r.Bucket, r.Status, r.Flights, r.Err, s.Errors))
			}
			return records, nil
		}),
	}
	maps.Copy(own, s.Requests)
	return own
}

// change is like [query], but for a request that changes something.
func change[T any](do func(ctx context.Context, bucket string, args T) (any, error)) engine.Handler {
	return engine.Handler{Changes: true, Do: query(do).Do}
}

// query turns a function into the handler of a read-only request. The handler decodes the request's
// JSON arguments, and passes them to the function.
func query[T any](do func(ctx context.Context, bucket string, args T) (any, error)) engine.Handler {
	return engine.Handler{Do: func(ctx context.Context, bucket string, args json.RawMessage) (any, error) {
		var decoded T
		if err := unmarshal(args, &decoded); err != nil {
			return nil, err
		}
		return do(ctx, bucket, decoded)
	}}
}

// unmarshal decodes args into value. It leaves value unchanged if there are no arguments.
func unmarshal(args json.RawMessage, value any) error {
	if len(args) == 0 {
		return nil
	}
	if err := json.Unmarshal(args, value); err != nil {
		return fmt.Errorf("the request's arguments: %w", err)
	}
	return nil
}

var errNoBucket = errors.New("the request names no bucket")

func (s *server) start(ctx context.Context, bucket string, args wire.Start) (any, error) {
	if bucket == "" {
		return nil, errNoBucket
	}
	running, err := s.Workers.StartWith(ctx, bucket, s.Node, bucketworker.Settings{
		Connections: args.Connections,
		Limits:      workercmd.Limits{State: args.State, Query: args.Query, Grace: args.Grace, Replication: args.Replication},
	})
	return wire.Started{Running: running}, err
}

// leave ends all replications and makes the agent leave the cluster.
func (s *server) leave(ctx context.Context, _ string, _ struct{}) (any, error) {
	done, err := s.lockLeader(ctx)
	if err != nil {
		return nil, err
	}
	defer done()
	for _, bucket := range s.buckets() {
		if _, err := s.Workers.Stop(ctx, bucket, s.Node); err != nil {
			return nil, err
		}
	}
	if err := s.file.save(leader{}); err != nil {
		return nil, err
	}
	s.Fence.arm(wire.Arm{})
	if err := s.mirror.Clear(); err != nil { // the copy is void anyway, but has the users' password hashes
		s.Log.Warn("records_not_removed", "err", err)
	}
	// Before a node stops, it asks the manager to move its actives away. Record that the node has
	// left the cluster, so that this request succeeds at once. A failure here is not serious: the
	// request then waits for a manager until it times out.
	if err := s.Stops.SetRemoved(true); err != nil {
		s.Log.Warn("removal_not_recorded", "err", err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.Log.Info("cluster_left", "cluster", s.leadership.Cluster)
	s.leadership.leave(s.Clock.Now())
	return nil, nil
}
