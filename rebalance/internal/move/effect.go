package move

import (
	"fmt"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// Effect is an action that a [Machine] or a [Set] asks its process to carry out.
type Effect interface{ String() string }

type (
	// Began reports that a step has begun.
	Began struct{ Step cluster.Step }
	// Ask tells the caller to send a command to a node's bucket worker, and to pass the reply to
	// [Machine.Answered].
	Ask struct {
		ID      int
		Node    string
		Command workercmd.Command
		// Next is the command that will follow if Command succeeds, or nil if unknown. The [Set]
		// sends it along, which saves a round trip. The move still asks for it, to get its result.
		Next workercmd.Command
	}
	// Commit puts the new chains into the map, provided that the map still has the old chains. Its
	// result goes to [Machine.Answered], like the answer to an [Ask].
	Commit struct {
		ID    int
		Plans []Plan
	}
	// OfMove wraps an effect of one move in a [Set]. An [Ask] or a [Commit] is never wrapped,
	// because the Set combines those of all its moves.
	OfMove struct {
		VB     uint16
		Effect Effect
	}
	// Downloading reports that a node has downloaded more of the vbucket's data file.
	Downloading struct{}
	// Copied reports how the "files" step has ended for one node. Either Bytes is the size of the
	// files that the node has loaded, or Failure says why the node will get its documents by DCP
	// instead.
	Copied struct {
		Node    string
		Bytes   uint64
		Failure string
	}
	// BackfillDone reports that the new copies have their data, so that another backfill may start.
	BackfillDone struct{}
	// AwaitsDisk reports that the move is only waiting for disks: its copies have received all the
	// changes that they must persist, but haven't written them yet.
	AwaitsDisk struct{}
	// Ready reports that a move has finished its last wait for the disks. The move pauses until the
	// caller calls [Machine.Proceed], so that moves switch in small groups.
	Ready struct{}
	// SetTimer starts a timer, whose expiry is reported to [Machine.Fired]. It replaces any timer
	// with the same kind and node.
	SetTimer struct {
		Timer Timer
		After time.Duration
	}
	// Finished is the last effect. Failure is nil if the vbucket has moved; copies that could not
	// be deleted don't count as a failure.
	Finished struct {
		Failure   *Failure
		Leftovers []Failure
	}
)

func (e Began) String() string      { return "step " + string(e.Step) }
func (e Ask) String() string        { return fmt.Sprintf("ask %d %s: %s", e.ID, e.Node, e.Command) }
func (e Commit) String() string     { return fmt.Sprintf("commit %d", e.ID) }
func (BackfillDone) String() string { return "filled" }
func (AwaitsDisk) String() string   { return "awaits disk" }
func (Ready) String() string        { return "ready" }
func (e SetTimer) String() string   { return fmt.Sprintf("timer %s %v", e.Timer, e.After) }

func (e OfMove) String() string    { return fmt.Sprintf("vb %d: %s", e.VB, e.Effect) }
func (Downloading) String() string { return "downloading" }

func (e Copied) String() string {
	if e.Failure != "" {
		return fmt.Sprintf("DCP for %s: %s", e.Node, e.Failure)
	}
	return fmt.Sprintf("copied %d bytes to %s", e.Bytes, e.Node)
}

func (e Finished) String() string {
	text := "finished"
	if e.Failure != nil {
		text = "failed: " + e.Failure.String()
	}
	for _, left := range e.Leftovers {
		text += "; left over: " + left.String()
	}
	return text
}

// Timer identifies a timer. The machine ignores timers of steps that are over.
type Timer struct {
	Step cluster.Step
	Kind TimerKind
	Node string
}

// TimerKind is the purpose of a [Timer].
type TimerKind uint8

const (
	// Watchdog ends a step that makes no progress.
	Watchdog TimerKind = iota
	// Poll repeats a query.
	Poll
	// Probe queries the progress of the nodes that a step is waiting for.
	Probe
	// DiskCheck fires periodically while a move waits for its copies to persist changes. The move
	// then checks whether the copies have at least received those changes.
	DiskCheck
	// Repeat retries a stream request that was refused.
	Repeat
)

func (k TimerKind) String() string {
	return [...]string{"watchdog", "poll", "probe", "disk", "repeat"}[k]
}

func (t Timer) String() string {
	if t.Node == "" {
		return t.Kind.String()
	}
	return t.Kind.String() + " " + t.Node
}

// Failure is why a move ended early, or why a copy was not deleted.
type Failure struct {
	Step cluster.Step
	Why  Reason
	// Node is the node that the failure concerns. It is empty if no single node is to blame, for
	// example if the store has failed or the move was stopped.
	Node string
	// Detail describes the failure. Depending on its kind, it says what the step was waiting for,
	// how a copy differs from the active, or what the producer reported about a backfill.
	Detail string
	// After is how long the step had made no progress when it failed.
	After time.Duration
	// Err is the error of the node or the store.
	Err error
}

// Reason is the kind of a [Failure].
type Reason uint8

const (
	// Refused means that Node, or the store, answered with Err.
	Refused Reason = iota
	// Unanswered means that there was no answer before the call timed out.
	Unanswered
	// Stuck means that the step made no progress for too long.
	Stuck
	// StreamLost means that the stream from the old active to Node ended unexpectedly.
	StreamLost
	// NoBackfill means that the move was waiting for a backfill to Node, but the old active reports
	// that it is running none.
	NoBackfill
	// Different means that the copy on Node differs from the active.
	Different
	// Stopped means that the whole rebalance was stopped. Aborted means that only this
	// move was aborted.
	Stopped
	Aborted
	// NoMemory means that Node kept refusing a stream because its bucket is near its quota.
	NoMemory
)

func (r Reason) String() string {
	return [...]string{
		"refused", "unanswered", "stuck", "stream lost", "no backfill", "different", "stopped", "aborted", "no memory",
	}[r]
}

func (f Failure) String() string {
	text := fmt.Sprintf("%s at %s", f.Why, f.Step)
	if f.Node != "" {
		text += " on " + f.Node
	}
	if f.After > 0 {
		text += fmt.Sprintf(" after %v", f.After)
	}
	if f.Detail != "" {
		text += ": " + f.Detail
	}
	if f.Err != nil {
		text += ": " + f.Err.Error()
	}
	return text
}
