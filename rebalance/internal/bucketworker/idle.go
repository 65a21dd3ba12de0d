package bucketworker

import (
	"maps"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// A full reading of a bucket's copies costs the engine more than a dozen statistics per vbucket,
// and managers ask for one every two seconds. Listing only the seqnos costs ten bytes per vbucket.
// So while a bucket is idle, the worker lists the seqnos, and reuses its last reading if they still
// match.
//
// The reused reading is as fresh as a new one, because everything else that changes a
// copy is ruled out:
//
//	what changes                 cause                       how the worker knows
//	seqnos, state                a write, a demotion         the list differs
//	topology                     a command of this worker    it counts its commands
//	a replica's failover log     a new stream                the replications differ
//	persisted, prepared seqno    the disk catches up         a bucket is only idle with everything on disk
//	anything                     a restart of the engine     the connection is new
//
// The worker can't notice if another program sets a topology. To catch that case, it takes a full
// reading every [rereadInterval], even of an idle bucket.

const (
	// idleAfter is how long an engine must keep reporting the same state for a bucket's copies
	// before that bucket counts as idle. Only for an idle bucket does the worker try the cheap list
	// of seqnos first. For a busy bucket that list would rarely match, and so would just be an
	// extra query.
	idleAfter      = time.Second
	rereadInterval = time.Minute
	// sharedFor is how long the result of a poll of the copies stays usable for the health checks,
	// which then needn't query the engine themselves. The health checks are scheduled to run just
	// after each poll.
	sharedFor = time.Second
)

// reading is an engine's report of its copies, and the worker's state at that time. It
// is never changed.
type reading struct {
	asked  time.Time
	client *kv.Client
	// The field commands says how many of the worker's commands had begun, and how many had ended,
	// at the time when the engine was asked.
	commands commandCount
	links    []dcp.ReplicationStatus
	copies   map[uint16]kv.VBucketInfo
	// seqnos is what the engine's cheap list of seqnos must look like while these copies are
	// unchanged. It is only set once a reading has repeated the previous one.
	seqnos seqnos
}

type commandCount struct{ begun, ended uint64 }

// follows reports whether there has been no command, new connection or new stream since
// an earlier reading.
func (r reading) follows(earlier reading) bool {
	return r.client == earlier.client && r.commands == earlier.commands &&
		r.commands.begun == r.commands.ended && sameStreams(r.links, earlier.links)
}

func sameStreams(a, b []dcp.ReplicationStatus) bool {
	return slices.EqualFunc(a, b, func(a, b dcp.ReplicationStatus) bool {
		return a.Producer == b.Producer && a.Incarnation == b.Incarnation && slices.Equal(a.Streams, b.Streams)
	})
}

// isSettled reports whether any change of the copies would show in the engine's list of seqnos.
// That is so if every copy is an active or a replica, is not in the middle of a snapshot, and has
// everything on disk.
func (r reading) isSettled() bool {
	for _, info := range r.copies {
		listed := info.State == mcbp.VBucketActive || info.State == mcbp.VBucketReplica
		if !listed || info.SnapshotEnd != 0 || info.PersistedSeqno != info.HighSeqno {
			return false
		}
	}
	return true
}

func seqnosOf(copies map[uint16]kv.VBucketInfo) (s seqnos) {
	for _, vb := range slices.Sorted(maps.Keys(copies)) {
		if info := copies[vb]; info.State == mcbp.VBucketActive {
			s.active = append(s.active, mcbp.VBSeqno{VBucket: vb, Seqno: info.HighSeqno})
		} else {
			s.replica = append(s.replica, mcbp.VBSeqno{VBucket: vb, Seqno: info.HighSeqno})
		}
	}
	return s
}

// idleDetector decides whether a bucket is idle on a node. It is safe for concurrent use, and the
// zero value has seen nothing yet.
type idleDetector struct {
	mu       sync.Mutex
	commands commandCount
	last     reading
	// since is when the engine first gave the answer that is stored in the field last.
	since time.Time
	// confirmed is the start time of the latest poll that found the same copies as the
	// last reading.
	confirmed time.Time
}

// noteCommand must be called before anything that may change a copy. Call the returned function
// afterwards.
func (d *idleDetector) noteCommand() (ended func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.commands.begun++
	return func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.commands.ended++
	}
}

// begin starts a reading. If the bucket has been idle, it also returns the last reading. The caller
// may reuse that one, if the engine's list of seqnos still matches it.
func (d *idleDetector) begin(now time.Time, client *kv.Client) (next reading, idle *reading) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if client != nil && client == d.last.client && d.isIdle() && now.Sub(d.last.asked) < rereadInterval {
		idle = new(d.last)
	}
	return reading{asked: now, client: client, commands: d.commands}, idle
}

// isIdle reports whether the engine has reported the same copies for at least idleAfter, and the
// worker has begun no command since the last report. The caller must hold d.mu.
func (d *idleDetector) isIdle() bool {
	return d.commands == d.last.commands && d.last.asked.Sub(d.since) >= idleAfter
}

// confirm records that the engine's copies still matched r when the engine was queried; asked is
// the time of that query.
func (d *idleDetector) confirm(r reading, asked time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if lists.Shared(r.copies, d.last.copies) {
		d.confirmed = asked
	}
}

// idleSince is [Pool.IdleSince].
func (d *idleDetector) idleSince(now time.Time) time.Time {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.isIdle() || now.Sub(d.confirmed) > sharedFor || d.last.client == nil || d.last.client.Err() != nil {
		return time.Time{}
	}
	return d.since
}

// record stores a complete reading, and returns its copies. If the bucket is idle, it returns the
// same map as for the previous reading.
func (d *idleDetector) record(now time.Time, r reading) map[uint16]kv.VBucketInfo {
	d.mu.Lock()
	defer d.mu.Unlock()
	if r.follows(d.last) && r.isSettled() && reflect.DeepEqual(r.copies, d.last.copies) {
		r.copies, r.seqnos = d.last.copies, seqnosOf(r.copies)
	} else {
		d.since = now
	}
	d.last, d.confirmed = r, r.asked
	return r.copies
}
