package guardrail

import (
	"maps"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/backlog"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

const (
	// An engine is only asked whether writes to its disk fail once a change has waited for
	// suspicionAge, or for suspicionStandstill while nothing was persisted. Asking takes many
	// statistics.
	suspicionAge        = 3 * time.Second
	suspicionStandstill = time.Second
	// failureTimeout is how long writes must keep failing before a disk counts as unable to store.
	// An engine keeps retrying a failed write, so failures that are more than failureGap apart
	// don't count as one run.
	failureTimeout = 3 * time.Second
	failureGap     = 10 * time.Second
	// earlyStandstill is the standstill from which the replicas are polled too. When the active's
	// disk counts as stalled, a stall of theirs has then been timed for nearly as long.
	earlyStandstill = 7 * time.Second
	// followTimeout is how long a replica may be out of reach, or receive none of the changes that
	// it lacks, before it no longer counts as a place for new writes.
	followTimeout = 10 * time.Second
)

// reading is what one poll has found out about a bucket on a node.
type reading struct {
	workercmd.Copies
	asked time.Time
	// failures counts the failed writes to the disk. It is nil if the poll hasn't asked for it.
	failures *uint64
	// isBroken means that the engine says outright that writes to its disk fail.
	isBroken bool
	// stall is what a manager has reported about the bucket on that node, or nil.
	stall *backlog.Stall
}

// disk judges whether one node can store the changes of the bucket.
type disk struct {
	backlog.Backlog
	failures *uint64
	// Writes have kept failing from firstFailure until lastFailure.
	firstFailure, lastFailure time.Time
	// isFailing means that such a run has lasted for failureTimeout, and goes on. storesNothing
	// means that not even a copy without waiting changes could store a new one.
	isFailing, storesNothing bool
}

// observe takes in a poll. If isSuspect is set, waiting changes count as stalled until the disk is
// seen to work.
func (d *disk) observe(r reading, isSuspect bool) {
	before := d.Polled()
	d.Observe(r.Copies, r.asked)
	if isSuspect || (r.stall != nil && d.Confirms(*r.stall)) {
		d.AssumeStall()
	}
	if r.isBroken || (r.failures != nil && d.failures != nil && *r.failures > *d.failures) {
		if d.lastFailure.IsZero() || (!d.lastFailure.Equal(before) && r.asked.Sub(d.lastFailure) > failureGap) {
			d.firstFailure = r.asked
		}
		d.lastFailure = r.asked
	}
	d.failures = r.failures
	isRun, sinceFailure, standstill := d.lastFailure.Sub(d.firstFailure) >= failureTimeout, r.asked.Sub(d.lastFailure), d.Standstill()
	d.isFailing = isRun && sinceFailure < failureTimeout
	d.storesNothing = standstill >= backlog.StallTimeout || (isRun && standstill >= failureTimeout && sinceFailure < standstill)
}

// cannotStore reports whether a new change to a vbucket would stay in the node's memory. A disk
// that is nearly full may still take some files' writes, so failures are also judged by copy.
func (d *disk) cannotStore(vb uint16) bool {
	return d.storesNothing || (d.isFailing && d.AgeOf(vb) >= failureTimeout)
}

// peer is another node, which may have replicas of this node's actives.
type peer struct {
	disk
	// followed says when each copy was last seen to have, or to receive, its active's changes.
	followed map[uint16]time.Time
}

// machine decides whether one node must refuse the writes to one bucket.
type machine struct {
	own disk
	// actives has the high seqnos of the node's actives, by vbucket.
	actives map[uint16]uint64
	// peers is nil while the node's own disk gives no cause to poll other nodes. Otherwise they
	// have been polled since peersSince.
	peers      map[string]*peer
	peersSince time.Time
	// isInherited means that an earlier process has left the guardrail in place. Its verdict stands
	// until a disk is seen to work.
	isInherited bool
	refuses     bool
}

// inherit tells the machine that the engine refuses writes, although the machine hasn't asked for
// that.
func (m *machine) inherit() { m.isInherited, m.refuses = true, true }

// needsFailures reports whether the next poll of the node itself should count its failed writes.
func (m *machine) needsFailures() bool {
	return m.refuses || m.own.Age() >= suspicionAge || m.own.Standstill() >= suspicionStandstill
}

// handleOwn takes in a poll of the node itself, and reports whether the other nodes must be polled
// now. [machine.handlePeers] must then follow.
func (m *machine) handleOwn(r reading) (needsPeers bool) {
	m.own.observe(r, m.isInherited)
	if m.own.Standstill() < earlyStandstill && r.asked.Sub(m.own.lastFailure) >= failureGap {
		m.actives, m.peers, m.isInherited, m.refuses = nil, nil, false, false
		return false
	}
	m.actives = map[uint16]uint64{}
	for vb, c := range r.Copies.Copies {
		if c.State == mcbp.VBucketActive {
			m.actives[vb] = c.HighSeqno
		}
	}
	if m.peers == nil {
		m.peers, m.peersSince = map[string]*peer{}, r.asked
	}
	return true
}

// handlePeers takes in the polls of the other nodes, and decides. A node that hasn't answered has a
// nil reading.
func (m *machine) handlePeers(readings map[string]*reading, now time.Time) {
	maps.DeleteFunc(m.peers, func(node string, _ *peer) bool { _, isMember := readings[node]; return !isMember })
	isComplete := true
	for node, r := range readings {
		if r != nil {
			m.observePeer(node, *r)
		}
		isComplete = isComplete && m.peers[node] != nil
	}
	m.isInherited = false
	// A node that has yet to answer may have a replica with a working disk.
	mayRefuse := m.refuses || isComplete || now.Sub(m.peersSince) >= followTimeout
	m.refuses = mayRefuse && m.hasUnstorable(now)
}

func (m *machine) observePeer(node string, r reading) {
	p, isNew := m.peers[node], m.peers[node] == nil
	if isNew {
		p = &peer{followed: map[uint16]time.Time{}}
		m.peers[node] = p
	}
	for vb, high := range m.actives {
		switch c := r.Copies.Copies[vb]; {
		case c.State != mcbp.VBucketReplica && c.State != mcbp.VBucketPending:
			delete(p.followed, vb)
		case c.HighSeqno >= high:
			p.followed[vb] = r.asked
		case isNew && m.refuses: // one poll can't show that it is catching up, and doubt lifts nothing
		case isNew || c.HighSeqno > p.Copy(vb).HighSeqno:
			p.followed[vb] = r.asked
		}
	}
	p.observe(r, isNew && m.refuses)
}

// hasUnstorable reports whether the node has an active whose changes no disk can store.
func (m *machine) hasUnstorable(now time.Time) bool {
	for vb := range m.actives {
		if m.own.cannotStore(vb) && !m.isStoredElsewhere(vb, now) {
			return true
		}
	}
	return false
}

func (m *machine) isStoredElsewhere(vb uint16, now time.Time) bool {
	for _, p := range m.peers {
		if now.Sub(p.followed[vb]) < followTimeout && !p.cannotStore(vb) {
			return true
		}
	}
	return false
}
