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
	// idleAfter is how long the state of a bucket's copies must stay the same before the bucket
	// counts as idle. For an idle bucket, the worker first fetches just the seqnos, which is cheap,
	// and skips the full query if they haven't changed. For a busy bucket that would rarely
	// succeed, and only add a query.
	idleAfter      = time.Second
	rereadInterval = time.Minute
	// sharedFor is how long the health checks may rely on the worker's last poll of the copies,
	// instead of querying the engine themselves. They are scheduled to run just after each poll.
	sharedFor = time.Second
)

// reading is the result of one full query of the engine for the state of a bucket's copies. It also
// records the worker's connection, commands and replications at that time. It is immutable.
type reading struct {
	asked  time.Time
	client *kv.Client
	// commands has two counts, taken when the query was sent: how many commands the worker had
	// started, and how many it had finished.
	commands commandCount
	links    []dcp.ReplicationStatus
	copies   map[uint16]kv.VBucketInfo
	// seqnos has the copies' high seqnos, which a later poll compares with a cheap query to see
	// whether anything has changed. That is only worthwhile for an idle bucket, so it is only set
	// if the last two full queries agreed.
	seqnos seqnos
}

type commandCount struct{ begun, ended uint64 }

// follows reports whether the worker has done nothing since an earlier reading that could have
// changed the copies: it has run no command, and has the same connection and the same DCP streams.
func (r reading) follows(earlier reading) bool {
	return r.client == earlier.client && r.commands == earlier.commands &&
		r.commands.begun == r.commands.ended && sameStreams(r.links, earlier.links)
}

func sameStreams(a, b []dcp.ReplicationStatus) bool {
	return slices.EqualFunc(a, b, func(a, b dcp.ReplicationStatus) bool {
		return a.Producer == b.Producer && a.Incarnation == b.Incarnation && slices.Equal(a.Streams, b.Streams)
	})
}

// isSettled reports whether a change of the copies would show in the engine's list of seqnos, so
// that polling that list is enough. That requires every copy to be an active or a replica, not to
// be in the middle of a snapshot, and to have all its changes on disk.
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
	// since is when the copies were first seen in the state that the last reading shows.
	since time.Time
	// confirmed is the start time of the latest poll that found the copies unchanged.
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

// begin is called before the engine is asked for the state of its copies, and returns a new reading
// for the caller to fill in. If the bucket has been idle, it also returns the previous reading. The
// caller may then fetch only the seqnos, and reuse the previous reading if they haven't changed.
func (d *idleDetector) begin(now time.Time, client *kv.Client) (next reading, idle *reading) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if client != nil && client == d.last.client && d.isIdle() && now.Sub(d.last.asked) < rereadInterval {
		idle = new(d.last)
	}
	return reading{asked: now, client: client, commands: d.commands}, idle
}

// isIdle reports whether the state of the copies has stayed the same for at least idleAfter, and
// the worker has started no command since it last read that state. The caller must hold d.mu.
func (d *idleDetector) isIdle() bool {
	return d.commands == d.last.commands && d.last.asked.Sub(d.since) >= idleAfter
}

// confirm records that a query sent at the given time found the copies unchanged since the
// [reading] r.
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

// record stores the result of a full query as the latest reading, and returns the state of its
// copies. If the bucket is idle and nothing has changed, it returns the very same Go map as last
// time, rather than an equal one.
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
