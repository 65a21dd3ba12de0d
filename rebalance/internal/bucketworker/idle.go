package bucketworker

import (
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Reading the copies of a bucket costs its engine more than a dozen statistics for each vbucket, and managers ask every two seconds. Listing their
// seqnos costs ten bytes each. So while a bucket is idle, the worker lists the seqnos, and repeats its last reading if they still match.
//
// That answer is as fresh as a new reading, because everything else that changes a copy is ruled out:
//
//	what changes                 cause                       how the worker knows
//	seqnos, state                a write, a demotion         the list differs
//	topology                     a command of this worker    it counts its commands
//	a replica's failover log     a new stream                the replications differ
//	persisted, prepared seqno    the disk catches up         a bucket is only idle with everything on disk
//	anything                     a restart of the engine     the connection is new
//
// A topology that another program sets is found by a full reading every [rereadInterval].

const (
	// idleAfter is how long a bucket's readings must have been the same. A busy bucket thus never pays for the extra lists.
	idleAfter      = time.Second
	rereadInterval = time.Minute
)

// reading is what an engine has reported about its copies, and the worker's state at that time. It is never changed.
type reading struct {
	asked  time.Time
	client *kv.Client
	// commands counts the worker's commands up to the moment when the engine was asked.
	commands commandCount
	links    []dcp.ReplicationStatus
	copies   map[uint16]kv.VBucketInfo
}

type commandCount struct{ begun, ended uint64 }

// follows reports whether there has been no command, new connection or new stream since an earlier reading.
func (r reading) follows(earlier reading) bool {
	return r.client == earlier.client && r.commands == earlier.commands && r.commands.begun == r.commands.ended &&
		slices.EqualFunc(r.links, earlier.links, func(a, b dcp.ReplicationStatus) bool {
			return a.Producer == b.Producer && a.Incarnation == b.Incarnation && slices.Equal(a.Streams, b.Streams)
		})
}

// settled reports whether no copy can change without getting a new seqno or state.
func (r reading) settled() bool {
	for _, is := range r.copies {
		listed := is.State == mcbp.VBucketActive || is.State == mcbp.VBucketReplica
		if !listed || is.SnapshotEnd != 0 || is.PersistedSeqno != is.HighSeqno {
			return false
		}
	}
	return true
}

// matches reports whether the engine's lists of seqnos, by state, have exactly the copies of the reading.
func (r reading) matches(lists map[mcbp.VBucketState][]mcbp.VBSeqno) bool {
	count := 0
	for state, list := range lists {
		for _, now := range list {
			if was := r.copies[now.VBucket]; was.State != state || was.HighSeqno != now.Seqno {
				return false
			}
		}
		count += len(list)
	}
	return count == len(r.copies)
}

// idleDetector decides whether a bucket is idle on a node. It is safe for concurrent use, and the zero value has seen nothing yet.
type idleDetector struct {
	mu       sync.Mutex
	commands commandCount
	last     reading
	// since is when the engine first gave the same answer as in last.
	since time.Time
}

// command must be called before anything that may change a copy. Call the returned function afterwards.
func (d *idleDetector) command() (ended func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.commands.begun++
	return func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.commands.ended++
	}
}

// begin starts a reading. If the bucket has been idle, it also returns the last one, which may be repeated once the engine has confirmed it.
func (d *idleDetector) begin(now time.Time, client *kv.Client) (next reading, idle *reading) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if client != nil && client == d.last.client && d.commands == d.last.commands &&
		d.last.asked.Sub(d.since) >= idleAfter && now.Sub(d.last.asked) < rereadInterval {
		idle = new(d.last)
	}
	return reading{asked: now, client: client, commands: d.commands}, idle
}

// record stores a complete reading.
func (d *idleDetector) record(now time.Time, r reading) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !r.follows(d.last) || !r.settled() || !reflect.DeepEqual(r.copies, d.last.copies) {
		d.since = now
	}
	d.last = r
}
