package nodeagent

import (
	"cmp"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
)

// leader is the manager with the highest term so far. It may be gone.
type leader struct {
	// Cluster is empty if the agent belongs to no cluster.
	Cluster string    `json:"cluster,omitempty"`
	Term    wire.Term `json:"term,omitzero"`
	Manager string    `json:"manager,omitempty"`
	// Left lists the clusters that the node belonged to before another cluster took it over, as
	// abbreviated UUIDs separated by spaces. It lets the agent tell their managers that the node
	// has left.
	//
	// One entry wouldn't be enough, because a recovery can change the cluster's UUID several times
	// in a row.
	Left string `json:"left,omitempty"`
	// MirroredSince is the token of the agent's copy of the store's records: see mirror.File. It is
	// the ID of the first manager that the agent has obeyed since it last belonged to no cluster.
	MirroredSince string `json:"mirrored_since,omitempty"`
}

// maxLeft is how many former clusters the agent remembers in [leader].Left. The list must fit in
// the state file, which has a fixed size.
const maxLeft = 64

func abbreviated(uuid string) string { return uuid[:min(len(uuid), 8)] }

// leadership decides which manager's requests are accepted. It does no I/O.
//
// Only the leader may make changes, and only during its session, which it has to renew regularly. A
// manager that froze and was replaced can do no harm when it resumes, because its session has
// expired.
type leadership struct {
	node, instance string
	// leader is the manager that the agent obeys. It must be written to the state file before that
	// manager's requests may change anything.
	leader
	// session is the current session's ID, or empty if there is none. until is when the
	// session expires.
	session string
	until   time.Time
	// lastSessionEnd is when the last session ended.
	lastSessionEnd time.Time
	// lastHeartbeat is when a leader last renewed a session, or else when the agent started.
	// Opening a session doesn't count, because a leader that never hears the answer may fail the
	// node over.
	lastHeartbeat time.Time
}

// longestLease is the longest lease that a manager can get.
const longestLease = 30 * time.Second

var errNoSender = errors.New("the request does not say which cluster and manager it is from")

// hello returns the new leader and the protocol to use, or why the manager is refused.
func (l *leadership) hello(r *wire.Request, h *wire.Hello) (next leader, protocol int, err error) {
	next = leader{Cluster: r.Cluster, Term: r.Term, Manager: r.Manager, Left: l.Left}
	next.MirroredSince = cmp.Or(l.MirroredSince, r.Manager)
	changesSides := slices.Contains(h.Former, l.Cluster)
	switch {
	case r.Cluster == "" || r.Manager == "":
		err = errNoSender
	case h.Node != l.node:
		err = &wire.WrongNode{Wanted: h.Node, Is: l.node}
	case l.Cluster == "" || (changesSides && l.Cluster != r.Cluster):
		left := strings.Fields(l.Left + " " + abbreviated(l.Cluster))
		next.Left = strings.Join(left[max(0, len(left)-maxLeft):], " ")
	default:
		err = l.recognise(r)
	}
	for _, one := range wire.Protocols() {
		if slices.Contains(h.Protocols, one) {
			protocol = one
		}
	}
	if err == nil && protocol == 0 {
		err = &wire.NoCommonProtocol{Manager: h.Protocols, Agent: wire.Protocols()}
	}
	return next, protocol, err
}

// recognise refuses requests from other clusters and from managers that were replaced.
func (l *leadership) recognise(r *wire.Request) error {
	switch newer := r.Term.Compare(l.Term); {
	case r.Cluster != l.Cluster:
		return &wire.WrongCluster{Node: l.node, Cluster: l.Cluster, Left: slices.Contains(strings.Fields(l.Left), abbreviated(r.Cluster))}
	case newer < 0:
		return &wire.OldTerm{Got: r.Term, Current: l.Term}
	case newer == 0 && r.Manager != l.Manager:
		return &wire.TermTaken{Term: r.Term}
	}
	return nil
}

// admit returns an error if a request must be refused. Every request must come from a manager that
// hasn't been replaced, and must be meant for this agent process. A request that changes something
// also needs a session that hasn't expired by the given time. For other requests, the time is
// ignored.
func (l *leadership) admit(r *wire.Request, changes bool, now time.Time) error {
	if err := l.recognise(r); err != nil {
		return err
	}
	if r.Instance != l.instance {
		return &wire.AgentRestarted{Node: l.node, Was: r.Instance, Is: l.instance}
	}
	if changes && (l.session == "" || r.Session != l.session || r.Term != l.Term || !now.Before(l.until)) {
		return &wire.NoSession{Session: r.Session}
	}
	return nil
}

// begin opens a session, and ends the previous one.
func (l *leadership) begin(next leader, session string, arrived time.Time, lease time.Duration) {
	l.leader = next
	l.session = session
	l.until = time.Time{}
	l.extend(arrived, lease)
}

func (l *leadership) heartbeat(arrived time.Time, lease time.Duration) {
	l.lastHeartbeat = arrived
	l.extend(arrived, lease)
}

// extend makes the session expire at arrived plus lease. It never shortens the session.
func (l *leadership) extend(arrived time.Time, lease time.Duration) {
	if until := arrived.Add(min(max(lease, 0), longestLease)); until.After(l.until) {
		l.until = until
	}
}

// leave removes the agent from its cluster.
func (l *leadership) leave(now time.Time) {
	l.leader = leader{}
	l.session = ""
	l.lastSessionEnd = now
}

// expire ends the session if its lease has run out, and reports whether it did.
func (l *leadership) expire(now time.Time) bool {
	if l.session == "" || now.Before(l.until) {
		return false
	}
	l.session, l.lastSessionEnd = "", l.until
	return true
}
