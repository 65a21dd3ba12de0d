package dcp

import (
	"maps"
	"slices"
	"time"
)

// Status is a snapshot of a manager's replications and vbuckets.
type Status struct {
	Bucket, Consumer string
	Epoch            uint64
	Links            []ReplicationStatus
	// Desired is the desired producer of each vbucket.
	Desired map[uint16]string
	// KeptApart lists the vbuckets whose streams are retried one at a time, with the time of the
	// next attempt for each. A vbucket is listed if its stream could not be reopened, or is
	// suspected of making a DCP connection fail.
	KeptApart map[uint16]time.Time
	// Held lists the vbuckets whose lost streams the manager doesn't reopen, because the producer
	// has asked the local copy to roll back. Each value is the seqno to which it would roll back.
	// See [RollbackRefused].
	Held map[uint16]uint64
	// Orphaned lists, in order, the vbuckets that have lost their stream while they have an owner:
	// an operation, such as a move, named in [Manager.Apply]. The [Manager] leaves it to the owner
	// to reopen the stream.
	Orphaned []uint16
	// Heard is when each node last sent a byte over one of this manager's replications. Even idle
	// connections carry a NOOP about every second, so a recent time shows that the node's engine is
	// alive. A node's time can decrease when one of its replications is removed.
	//
	// A node is listed from its first byte until the manager has no more replications with that
	// node.
	Heard map[string]time.Time
	// StreamRequests counts the manager's attempts to open or reopen a stream, whether or not they
	// succeeded. An attempt is counted when it begins, so its stream may open later.
	StreamRequests uint64
	// VBucketRequests breaks StreamRequests down by vbucket. A vbucket is left out while an attempt
	// to open its stream is in progress.
	VBucketRequests map[uint16]uint64 `json:"-"`
}

// ReplicationStatus is a snapshot of one replication.
type ReplicationStatus struct {
	Producer string
	Conn     int
	// State is starting, connecting, up, stopping or down.
	State       string
	Incarnation uint64
	// Streams are the vbuckets with a live stream, sorted. Streams that are being
	// closed are left out.
	Streams []uint16
	// LastError is why the replication is not up, or nil.
	LastError error
	// RetryAt is when a replication that is down will be restarted.
	RetryAt time.Time
	// Outdated means that the connections were opened before [Manager.Refresh] and will be
	// replaced.
	Outdated bool
	// Backlog is the number of unanswered operations.
	Backlog int
}

// status returns a snapshot.
func (m *managerMachine) status() Status {
	status := Status{
		Bucket: m.bucket, Consumer: m.consumer, Epoch: m.epoch, StreamRequests: m.streamRequests, VBucketRequests: m.answeredRequests(),
		Desired: map[uint16]string{}, KeptApart: map[uint16]time.Time{}, Held: map[uint16]uint64{},
	}
	streams := map[replicationKey][]uint16{}
	for _, r := range m.sortedReplicas() {
		if r.desired != "" {
			status.Desired[r.vb] = r.desired
		}
		if !r.has && (r.failures > 0 || !r.exists.IsZero()) {
			status.KeptApart[r.vb] = r.notBefore
		}
		if r.owner != "" && r.desired != "" && !r.has && r.work == nil {
			status.Orphaned = append(status.Orphaned, r.vb)
		}
		if r.held != nil {
			status.Held[r.vb] = r.held.Seqno
		}
		if ending := r.work != nil && (r.work.closing || r.work.takesOver()); r.has && !ending {
			streams[r.on] = append(streams[r.on], r.vb)
		}
	}
	for _, s := range m.sortedReplications() {
		one := ReplicationStatus{
			Producer: s.key.producer, Conn: s.key.conn, State: s.phase.String(), Incarnation: s.incarnation,
			Streams: streams[s.key], LastError: s.lastErr, Outdated: s.outdated, Backlog: s.backlog,
		}
		if s.awaitsCrashEvent() {
			one.Streams = nil
		}
		if s.phase == replicationDown {
			one.RetryAt = s.retryAt
		}
		status.Links = append(status.Links, one)
	}
	return status
}

// awaitsCrashEvent reports whether the manager knows from a failed stream operation that the
// replication has crashed, but has yet to receive [ReplicationCrashed]. Until that event arrives,
// lastErr is nil and the dead streams are still recorded as open.
func (s *replicationState) awaitsCrashEvent() bool {
	return s.phase == replicationConnecting && s.upAs != 0 && s.lastErr == nil
}

// answeredRequests returns [Status].VBucketRequests.
func (m *managerMachine) answeredRequests() map[uint16]uint64 {
	counts := maps.Clone(m.vbucketRequests)
	for _, b := range m.sent {
		for _, change := range b.changes {
			if change.Kind != opClose {
				delete(counts, change.VB)
			}
		}
	}
	return counts
}

// clone returns a status that shares no memory with s, except for Heard. It is much cheaper than a
// new snapshot.
func (s Status) clone() Status {
	s.Desired = maps.Clone(s.Desired)
	s.KeptApart = maps.Clone(s.KeptApart)
	s.Held = maps.Clone(s.Held)
	s.Orphaned = slices.Clone(s.Orphaned)
	s.Links, s.VBucketRequests = slices.Clone(s.Links), maps.Clone(s.VBucketRequests)
	for i, link := range s.Links {
		s.Links[i].Streams = slices.Clone(link.Streams)
	}
	return s
}
