package inspect

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/janitor"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// eventLog keeps the last events of a cluster in a ring, so that its memory is bounded even if
// nobody reads it.
type eventLog struct {
	mu   sync.Mutex
	size int
	// ring holds the events up to number last. Event seq is at index (seq-1) % size.
	ring []cluster.LoggedEvent
	last uint64
	// appended is closed when there are new events. It is nil unless a reader may be waiting.
	appended chan struct{}
}

func newEventLog(size int) *eventLog { return &eventLog{size: size} }

// add appends an event, and drops the oldest if there is no room.
func (l *eventLog) add(e cluster.LoggedEvent) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.last++
	e.Seq = l.last
	if len(l.ring) < l.size {
		l.ring = append(l.ring, e)
	} else {
		l.ring[(e.Seq-1)%uint64(l.size)] = e
	}
	if l.appended != nil {
		close(l.appended)
		l.appended = nil
	}
}

// Since returns the retained events after number seq, oldest first. The returned channel is closed
// when there are more events.
func (l *eventLog) Since(seq uint64) (events []cluster.LoggedEvent, appended <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	first := max(seq, l.last-uint64(len(l.ring))) // the last event that is not wanted
	if first < l.last {
		events = make([]cluster.LoggedEvent, 0, l.last-first)
		for ; first < l.last; first++ {
			events = append(events, l.ring[first%uint64(l.size)])
		}
	}
	if l.appended == nil {
		l.appended = make(chan struct{})
	}
	return events, l.appended
}

// Follow yields the events after number seq, and new ones as they happen, until ctx or the process
// of the cluster ends.
func (l *eventLog) Follow(ctx context.Context, root *actors.PID, seq uint64) iter.Seq[cluster.LoggedEvent] {
	return func(yield func(cluster.LoggedEvent) bool) {
		for {
			closed := !root.Alive() // checked before reading, so that the final events are not missed
			events, appended := l.Since(seq)
			for _, e := range events {
				seq = e.Seq
				if ctx.Err() != nil || !yield(e) {
					return
				}
			}
			if len(events) > 0 {
				continue
			}
			if closed {
				return
			}
			select {
			case <-appended:
			case <-root.Done():
			case <-ctx.Done():
				return
			}
		}
	}
}

// The functions below turn events into log entries. They use ns_server's event types
// where one fits.

// logEntries returns the log entries for an event of the cluster, or none if it is not logged.
// Lists of nodes are copied, because the originals may still change.
func logEntries(event cluster.Event) []cluster.LoggedEvent {
	one := func(e cluster.LoggedEvent) []cluster.LoggedEvent { return []cluster.LoggedEvent{e} }
	switch e := event.(type) {
	case cluster.RebalanceStarted:
		return one(cluster.LoggedEvent{Type: "rebalanceAccepted", At: e.At, Run: e.ID, Who: e.Who, Reason: e.Reason})
	case cluster.RebalanceBegan:
		return one(cluster.LoggedEvent{
			Type: "rebalanceStart", At: e.At, Run: e.ID, Keep: slices.Clone(e.Nodes.Keep), Eject: slices.Clone(e.Nodes.Eject),
			Failed: slices.Clone(e.Nodes.Failed), Delta: slices.Clone(e.Nodes.Delta), Count: len(e.Buckets),
		})
	case cluster.RebalanceEnded:
		return one(cluster.LoggedEvent{
			Type: "rebalanceEnd", At: e.Report.Ended, Run: e.Report.ID, Reason: string(e.Report.Outcome), Cause: e.Report.Cause,
			Count: e.Report.Moves,
		})
	case cluster.RebalanceStuck:
		return one(cluster.LoggedEvent{
			Type: "rebalanceStuck", At: e.At, Run: e.ID, Bucket: e.Stuck.Bucket, Reason: e.Stuck.String(), Count: len(e.Stuck.Moves),
		})
	case cluster.RebalanceUnstuck:
		return one(cluster.LoggedEvent{Type: "rebalanceUnstuck", At: e.At, Run: e.ID, Bucket: e.Bucket})
	case cluster.BucketRebalanceStarted:
		return one(cluster.LoggedEvent{Type: "bucketRebalanceStarted", At: e.At, Run: e.ID, Bucket: e.Bucket})
	case cluster.BucketRebalanceEnded:
		return one(cluster.LoggedEvent{Type: "bucketRebalanceEnded", At: e.At, Run: e.ID, Bucket: e.Bucket, Cause: cluster.Causes(e.Err)})
	case cluster.FilesCompacted:
		return one(cluster.LoggedEvent{
			Type: "filesCompacted", At: e.At, Bucket: e.Bucket, Node: e.Node, Count: e.Files,
			Reason: fmt.Sprintf("%d bytes compacted to %d, %d files failed", e.Before, e.After, e.Failed),
		})
	case cluster.NodeChanged:
		return one(cluster.LoggedEvent{
			Type: "nodeStateChanged", At: e.At, Node: e.After.Node, State: string(e.After.State), Reason: e.After.Reason,
		})
	case cluster.AgentChanged:
		return one(cluster.LoggedEvent{
			Type: "agentStateChanged", At: e.At, Node: e.Node, State: string(e.Agent.State), Reason: e.Agent.Reason,
		})
	case cluster.BucketCreated:
		return one(cluster.LoggedEvent{Type: "createBucket", At: e.At, Bucket: e.Bucket})
	case cluster.BucketFlushed:
		return one(cluster.LoggedEvent{Type: "flushBucket", At: e.At, Bucket: e.Bucket})
	case cluster.BucketDeleted:
		return one(cluster.LoggedEvent{Type: "deleteBucket", At: e.At, Bucket: e.Bucket})
	case cluster.BucketEdited:
		return one(cluster.LoggedEvent{Type: "editBucket", At: e.At, Bucket: e.Bucket, Reason: e.Edit.String()})
	case cluster.TargetSet:
		return one(cluster.LoggedEvent{Type: "updateFastForwardMap", At: e.At, Bucket: e.Bucket, Count: e.Moves})
	case cluster.TargetReset:
		return one(cluster.LoggedEvent{Type: "resetFastForwardMap", At: e.At, Bucket: e.Bucket})
	case cluster.ChainChanged:
		return one(cluster.LoggedEvent{
			Type: "updateMap", At: e.At, Bucket: e.Bucket, HasVB: true, VB: e.VB, Before: e.Before, After: e.After,
		})
	case cluster.VBucketStateSet:
		return one(cluster.LoggedEvent{
			Type: "vbucketStateChange", At: e.At, Bucket: e.Bucket, Node: e.Node, HasVB: true, VB: e.VB, State: e.State.String(),
			Reason: workercmd.TopologyText(e.Topology),
		})
	case cluster.JanitorEnded:
		return loggedJanitor(e.Report)
	case cluster.MaintenanceStarted:
		m := e.Maintenance
		return one(cluster.LoggedEvent{
			Type: "maintenanceStarted", At: m.Since, Who: m.Who, Reason: m.Reason, What: "until " + m.Until.UTC().Format(time.RFC3339),
		})
	case cluster.MaintenanceEnded:
		return one(cluster.LoggedEvent{Type: "maintenanceEnded", At: e.At})
	case cluster.AutoFailoverDecision:
		return one(cluster.LoggedEvent{
			Type: "autoFailoverDecided", At: e.At, Nodes: slices.Clone(e.Nodes), State: string(e.Refused), Reason: e.Reason,
		})
	case cluster.Audit:
		return one(cluster.LoggedEvent{
			Type: "audit", At: e.At, Who: e.Who, From: e.From, What: e.What, Reason: e.Reason, Cause: cluster.Causes(e.Err),
		})
	case cluster.FailoverStarted:
		return one(cluster.LoggedEvent{Type: "failoverStarted", At: e.At, Nodes: slices.Clone(e.Nodes), Who: e.Who, Reason: e.Reason})
	case cluster.FailoverEnded:
		return loggedFailover(e.Report)
	}
	return loggedMove(event)
}

// loggedMove returns the entries for an event of a move.
func loggedMove(event cluster.Event) []cluster.LoggedEvent {
	switch e := event.(type) {
	case cluster.MoveStarted:
		return []cluster.LoggedEvent{{
			Type: "vbucketMoveStart", At: e.At, Bucket: e.Bucket, HasVB: true, VB: e.VB, Node: e.Old.Active(), Before: e.Old, After: e.New,
		}}
	case cluster.MoveEnded:
		entry := cluster.LoggedEvent{Type: "vbucketMoveDone", At: e.At, Bucket: e.Bucket, HasVB: true, VB: e.VB}
		if e.Err != nil {
			entry.Type, entry.Cause = "vbucketMoverTerminate", cluster.Causes(e.Err)
		}
		return []cluster.LoggedEvent{entry}
	case cluster.MoveStepped:
		return loggedSteps(e)
	}
	return nil
}

// loggedSteps returns the log entries for the phases that end and begin with a step of a move.
func loggedSteps(e cluster.MoveStepped) (entries []cluster.LoggedEvent) {
	phase := func(what string, step cluster.Step) {
		var name string
		switch step {
		case cluster.StepBackfill:
			name = "backfillPhase"
		case cluster.StepPersist, cluster.StepBarrier:
			name = "seqnoWaiting"
		case cluster.StepTakeover:
			name = "takeover"
		default:
			return
		}
		entry := cluster.LoggedEvent{Type: name + what, At: e.At, Bucket: e.Bucket, HasVB: true, VB: e.VB, Step: step, Producer: e.From}
		if step == cluster.StepTakeover {
			entry.Node = e.To
		} else {
			entry.Nodes = e.Build
		}
		entries = append(entries, entry)
	}
	phase("Ended", e.Previous)
	phase("Started", e.Step)
	return entries
}

// loggedJanitor returns the log entries for a janitor run. Periodic runs that have found nothing
// are not logged.
func loggedJanitor(r cluster.JanitorReport) []cluster.LoggedEvent {
	problem := r.Problem()
	if problem == nil && r.Fixes() == 0 && r.Reason == janitor.ReasonPeriodic {
		return nil
	}
	return []cluster.LoggedEvent{{Type: "janitorRun", At: r.Ended, Reason: r.Reason, Count: r.Fixes(), Cause: cluster.Causes(problem)}}
}

func loggedFailover(r cluster.FailoverReport) (entries []cluster.LoggedEvent) {
	for _, b := range r.Buckets {
		entries = append(entries, cluster.LoggedEvent{
			Type: "bucketFailoverEnded", At: r.Ended, Bucket: b.Name, Nodes: slices.Clone(r.Nodes), Count: len(b.Promoted),
			Reason: fmt.Sprintf("%d promoted, %d lost, %d refused", len(b.Promoted), len(b.Lost), len(b.Refused)),
		})
	}
	return append(entries, cluster.LoggedEvent{
		Type: "failover", At: r.Ended, Nodes: slices.Clone(r.Nodes), Who: r.Who, Reason: r.Reason, Cause: r.Cause,
	})
}

// crashedRole returns the role of the crashed connection that reason refers to, or "".
func crashedRole(reason error) string {
	if crash, ok := errors.AsType[*dcp.CrashError](reason); ok {
		return crash.Role
	}
	return ""
}

// loggedReplication returns the entries for an event of a replication.
func loggedReplication(event dcp.Event) []cluster.LoggedEvent {
	of := func(r dcp.Replication, kind string, at time.Time) cluster.LoggedEvent {
		return cluster.LoggedEvent{Type: kind, At: at, Bucket: r.Bucket, Node: r.Consumer, Producer: r.Producer, Connection: r.Name()}
	}
	var entry cluster.LoggedEvent
	switch e := event.(type) {
	case dcp.ConsumerStarted:
		entry = of(e.Link, "dcpReplicatorStart", e.At)
	case dcp.ReplicationUp:
		entry = of(e.Link, "dcpReplicatorUp", e.At)
	case dcp.ReplicationCrashed:
		entry = of(e.Link, "dcpReplicatorTerminate", e.At)
		entry.Reason = "crashed"
		entry.Cause = cluster.Causes(e.Reason)
		entry.Role = crashedRole(e.Reason)
	case dcp.ReplicationFenced:
		entry = of(e.Link, "dcpReplicatorTerminate", e.At)
		entry.Reason = "fenced"
	case dcp.ReplicationGaveUp:
		entry = of(e.Link, "dcpReplicatorTerminate", e.At)
		entry.Reason = "given up for a while"
		entry.Cause = cluster.Causes(e.Reason)
		entry.Role = crashedRole(e.Reason)
	case dcp.StreamEnded:
		entry = of(e.Link, "dcpStreamEnd", e.At)
		entry.HasVB = true
		entry.VB = e.VB
		entry.Reason = e.Reason.String()
	case dcp.StreamLost:
		entry = of(e.Link, "dcpStreamLost", e.At)
		entry.HasVB = true
		entry.VB = e.VB
		entry.Reason = e.Owner
	case dcp.StreamHeld:
		entry = of(e.Link, "dcpStreamHeld", e.At)
		entry.HasVB, entry.VB = true, e.VB
		entry.Reason = fmt.Sprintf("the copy would be rolled back to seqno %d", e.Seqno)
	default:
		return nil
	}
	return []cluster.LoggedEvent{entry}
}
