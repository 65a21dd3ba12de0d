package supervisor

import (
	"context"
	"time"

	"github.com/shearpin/shearpin/actors"
)

// ChildInfo describes a supervisor's child.
type ChildInfo struct {
	// ID is empty for a dynamic child.
	ID string
	// PID is nil if the child has no process.
	PID *actors.PID
	// Name and Kind are those given to actors.WithName and actors.WithKind.
	Name, Kind string
	Type       ChildType
	Restart    Restart
	// State is "running", "stopping", "stopped", or "restarting" if a restart has
	// failed or is delayed.
	State string
	// Since is when the state began.
	Since time.Time
	// RetryAt is when the next attempt is due, if the child is restarting.
	RetryAt time.Time
	// Incarnation counts successful starts. Restarts counts the automatic restarts among them.
	Incarnation, Restarts int
	// LastExit is the reason of its last exit; nil if there was none.
	LastExit error
	// MailboxLen is the number of messages waiting for the process.
	MailboxLen int
	// Lingering counts dead processes of this child that still have callbacks or goroutines
	// running: see actors.PID.Lingering.
	Lingering int
}

// SupervisorInfo describes the supervisor itself.
type SupervisorInfo struct {
	Strategy     Strategy
	AutoShutdown AutoShutdown
	// Restarts is the number of restarts within the last Period. The supervisor gives up when
	// Restarts exceeds Intensity.
	Restarts, Intensity int
	Period              time.Duration
	// Lingering counts dead processes of removed children that still have callbacks or
	// goroutines running.
	Lingering int
}

// Counts is the result of CountChildren.
type Counts struct {
	// Specs is the number of child specs. Under SimpleOneForOne it is 1, because all children share
	// the template.
	Specs int
	// Active is the number of children with a process.
	Active int
	// Supervisors and Workers are the number of children of each type, with or without a process.
	Supervisors, Workers int
}

// Node is a process in a supervision tree.
type Node struct {
	// ChildInfo is what the process's supervisor knows about the process. For the root, ID is
	// Spec.Name, and Restart, Incarnation, Restarts and LastExit are zero.
	ChildInfo
	// Supervisor is nil for a worker, and for a supervisor that did not answer.
	Supervisor *SupervisorInfo
	// Err says why a supervisor's children could not be listed.
	Err error
	// Children are in the order of their start.
	Children []Node
}

// Tree returns a supervisor and everything below it. A supervisor below the root may not answer,
// because it is dying or stays busy until ctx ends. It then appears with Err set and without
// children, and the rest of the tree is still listed.
func Tree(ctx context.Context, sup *actors.PID) (Node, error) {
	l, err := actors.Call[listing](ctx, sup, listRequest{})
	if err != nil {
		return Node{}, err
	}
	root := Node{ID: l.name, PID: sup, Type: TypeSupervisor, State: alive.String(), Since: l.since}
	root.describe()
	q := treeQuery{left: make(map[*Node]bool)}
	q.enter(&root, l)
	for {
		o, err := q.requests.Receive(ctx)
		if err != nil { // all have answered, or ctx has ended
			for n := range q.left {
				n.Err = err
			}
			return root, nil
		}
		q.hear(o.Label.(*Node), o.Value, o.Err)
	}
}

// treeQuery is the state of one call of [Tree]: the requests that have been sent to supervisors,
// and not yet answered. Tree queries each nested supervisor as soon as it learns of it, so several
// requests can be outstanding.
type treeQuery struct {
	requests actors.Collection
	left     map[*Node]bool
}

// enter stores a supervisor's answer in n, and queries those of its children that are supervisors.
func (q *treeQuery) enter(n *Node, l listing) {
	n.fill(l)
	for i := range n.Children {
		c := &n.Children[i]
		if c.Type == TypeSupervisor && c.PID != nil && q.requests.Add(c.PID.SendRequest(listRequest{}), c) == nil {
			q.left[c] = true
		}
	}
}

func (q *treeQuery) hear(n *Node, v any, err error) {
	delete(q.left, n)
	l, ok := v.(listing)
	switch {
	case err != nil:
		n.Err = err
	case !ok:
		n.Err = &actors.ReplyTypeError{PID: n.PID, Reply: v}
	default:
		q.enter(n, l)
	}
}

// fill adds a supervisor's description of itself and its children.
func (n *Node) fill(l listing) {
	n.Supervisor = &l.info
	n.Children = make([]Node, len(l.children))
	for i, info := range l.children {
		n.Children[i].ChildInfo = info
	}
}

// describe adds the details that come from the process itself.
func (i *ChildInfo) describe() {
	i.Name = i.PID.Name()
	i.Kind = i.PID.Kind()
	i.MailboxLen = i.PID.MailboxLen()
}
