package bucketworker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// openStreams opens replication streams for a repair or a move: see [workercmd.OpenStreams].
//
// A vbucket is quarantined if its stream could not be reopened, or is suspected of crashing a
// connection. Its stream is normally only scheduled to open later, and openStreams doesn't wait for
// it.
func (w *worker) openStreams(ctx context.Context, r workercmd.OpenStreams) error {
	// If rollbacks are allowed, open all streams now, even those that have crashed a connection.
	// The janitor's decision to allow a rollback could be out of date later.
	if !r.Resume {
		return w.replications.RollBack(ctx, r.Epoch, r.Owner, r.Streams)
	}
	status, err := w.replications.Status(ctx)
	if err != nil {
		return err
	}
	for _, link := range status.Links {
		if errors.Is(link.LastError, mcbp.StatusTemporaryFailure) {
			// One of the two engines refused this connection because it wasn't ready after a
			// restart. The janitor has enabled its traffic by now, so retry at once. We don't know
			// which engine it was, so report both as being back.
			w.replications.Returned(link.Producer)
			w.replications.Returned(w.node)
		}
	}
	now, quarantined := map[uint16]string{}, map[uint16]string{}
	for vb, producer := range r.Streams {
		_, kept := status.KeptApart[vb]
		// Put off a quarantined stream, unless it is known to need a rollback. In that case the
		// janitor must get the [dcp.RollbackRefused] error now, so that it compares the copies
		// again.
		_, held := status.Held[vb]
		if kept && !held {
			quarantined[vb] = producer
		} else {
			now[vb] = producer
		}
	}
	waiting := ctx
	if r.Patience > 0 {
		var cancel context.CancelFunc
		waiting, cancel = context.WithTimeout(ctx, r.Patience)
		defer cancel()
	}
	err = w.resume(waiting, r, now)
	if waiting.Err() != nil && ctx.Err() == nil {
		err = nil
	}
	if err != nil || len(quarantined) == 0 {
		return err
	}
	return w.replications.ResumeLater(ctx, r.Epoch, quarantined)
}

// resume opens streams, but doesn't let them roll a copy back.
//
// If a stream still has no connection to its producer after r.ConnectTimeout, resume reports it as
// failed, although the attempts to open it continue.
//
// Streams that do have a connection get more time. If resume returned while they were still
// opening, the next janitor run or rebalance would reset their connections.
func (w *worker) resume(ctx context.Context, r workercmd.OpenStreams, streams map[uint16]string) error {
	if r.ConnectTimeout == 0 {
		return w.replications.Resume(ctx, r.Epoch, r.Owner, streams)
	}
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	unconnected := make(chan map[uint16]error, 1)
	check := func() error {
		if failed := w.unconnectedErrors(waiting, streams); len(failed) > 0 {
			unconnected <- failed
			cancel()
		}
		return nil
	}
	defer time.AfterFunc(r.ConnectTimeout, func() { _ = task.Guard(w.Log, check) }).Stop() // without the check, Resume only waits longer
	err := w.replications.Resume(waiting, r.Epoch, r.Owner, streams)
	if err == nil || waiting.Err() == nil || ctx.Err() != nil {
		return err
	}

	// The timeout cancelled Resume before it could return an error for each vbucket. The janitor
	// needs those errors to learn which streams require a rollback, so call Resume again for the
	// streams that do have a connection.
	failed, others := <-unconnected, maps.Clone(streams)
	maps.DeleteFunc(others, func(vb uint16, _ string) bool { return failed[vb] != nil })
	var more *dcp.ApplyError
	if err := w.replications.Resume(ctx, r.Epoch, r.Owner, others); errors.As(err, &more) {
		maps.Copy(failed, more.ByVB)
	} else if err != nil {
		return err
	}
	return &dcp.ApplyError{ByVB: failed}
}

// unconnectedErrors returns an error for each stream from a producer to which no connection is up.
func (w *worker) unconnectedErrors(ctx context.Context, streams map[uint16]string) map[uint16]error {
	status, err := w.replications.Status(ctx)
	if err != nil {
		return nil // the call to Resume fails for the same reason
	}
	failed := map[uint16]error{}
	for _, link := range status.Links {
		if slices.ContainsFunc(status.Links, func(l dcp.ReplicationStatus) bool { return l.Producer == link.Producer && l.State == "up" }) {
			continue
		}
		for vb, producer := range streams {
			if producer == link.Producer {
				failed[vb] = &dcp.ReplicationError{
					Producer: producer, Consumer: w.node, Conn: link.Conn,
					Err: &dcp.NotConnectedError{Err: cmp.Or(link.LastError, dcp.ErrDeadline)},
				}
			}
		}
	}
	return failed
}

// closeTimeout is the timeout for closing streams, closeAttempts the number of attempts.
const (
	closeTimeout  = 2 * time.Second
	closeAttempts = 3
)

// endStreams ends all streams from some producers: see [workercmd.EndStreams].
//
// Closing a stream in the normal way needs the producer's cooperation, and a failed-over producer
// may not respond. So endStreams first closes the whole connections. If a producer is still alive,
// its streams may be reopened automatically right afterwards, so endStreams then closes any such
// streams in the normal way.
func (w *worker) endStreams(ctx, fence context.Context, r workercmd.EndStreams) (err error) {
	ctx, cancel := context.WithTimeout(ctx, w.Limit(r))
	defer cancel()
	ctx, done := until(ctx, fence)
	defer done()
	for range closeAttempts {
		if err = w.tryEndStreams(ctx, r); err == nil || ctx.Err() != nil {
			break
		}
	}
	return err
}

func (w *worker) tryEndStreams(ctx context.Context, r workercmd.EndStreams) error {
	from := func(producer string) bool { return slices.Contains(r.Producers, producer) }
	status, err := w.replications.Status(ctx)
	if err != nil {
		return err
	}
	links := slices.DeleteFunc(status.Links, func(l dcp.ReplicationStatus) bool { return !from(l.Producer) })
	if err := w.breakLinks(ctx, links); err != nil {
		return err
	}
	if status, err = w.replications.Status(ctx); err != nil {
		return err
	}
	retain := liveStreams(status)
	maps.Copy(retain, status.Desired)
	maps.DeleteFunc(retain, func(_ uint16, producer string) bool { return from(producer) })
	ctx, cancel := context.WithTimeout(ctx, closeTimeout)
	defer cancel()
	return w.replications.Retain(ctx, r.Epoch, r.Owner, retain)
}

// breakLinks closes the connections of replications. When it returns, the producers get no more
// acknowledgements over them.
func (w *worker) breakLinks(ctx context.Context, links []dcp.ReplicationStatus) error {
	var group task.ErrGroup
	for _, l := range links {
		group.Go(func() error {
			if err := w.breakLink(ctx, l); err != nil {
				return fmt.Errorf("closing the connection of replication %s→%s/%d: %w", l.Producer, w.node, l.Conn, err)
			}
			return nil
		})
	}
	return group.Wait()
}

// confirmTimeout is how long the consumer's engine gets to confirm that it has ended the streams of
// a closed connection.
const confirmTimeout = time.Second

// breakLink closes the connection of one replication.
//
// It gives the consumer's engine a short time to confirm that the streams have ended, but also
// succeeds without that confirmation. Confirming takes a new DCP connection, which may hang even on
// an engine that answers everything else. At worst, the engine goes on to apply some frames that it
// has already received. It can no longer acknowledge them, so no durable write depends on them.
func (w *worker) breakLink(ctx context.Context, l dcp.ReplicationStatus) error {
	for {
		waiting, cancel := context.WithTimeout(ctx, confirmTimeout)
		err := w.replications.Fence(waiting, uint16(l.Conn), l.Producer) // any vbucket on that connection will do
		unconfirmed := err != nil && waiting.Err() != nil && ctx.Err() == nil
		cancel()
		if !unconfirmed {
			return err
		}
		status, err := w.replications.Status(ctx)
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(status.Links, func(now dcp.ReplicationStatus) bool {
			return now.Producer == l.Producer && now.Conn == l.Conn && (now.State == "up" || now.State == "stopping")
		}) {
			w.log.Warn("end_of_streams_unconfirmed", "producer", l.Producer)
			return nil
		}
	}
}
