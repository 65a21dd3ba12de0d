package dcp

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp/relay"
)

// traffic counts the bytes that the replications of one manager have carried. The counts survive
// reconnects and restarts of the manager's actor. Reading them only takes a mutex, so a peer that
// hangs can't delay a reader.
type traffic struct {
	mu           sync.Mutex
	replications map[replicationKey]*replicationTraffic
	// tracked lists the vbuckets whose bytes [Manager.TrafficBytes] counts. The field before keeps
	// the part of that count that came from replications which no longer exist.
	tracked []uint16
	before  uint64
	// confirmed records, for each vbucket, up to which seqno this node may have acknowledged
	// durable writes, to whichever producer.
	confirmed relay.Confirmed
}

// replicationTraffic counts the traffic of one replication, across its restarts.
type replicationTraffic struct {
	all *traffic
	// relay is the current relay, nil before the first. The other fields hold the
	// totals of earlier relays.
	relay   *relay.Relay
	before  relay.Stats
	tracked uint64
}

func newTraffic() *traffic { return &traffic{replications: map[replicationKey]*replicationTraffic{}} }

// replication returns the counters of a replication, which last across its restarts.
func (t *traffic) replication(key replicationKey) *replicationTraffic {
	t.mu.Lock()
	defer t.mu.Unlock()
	r, ok := t.replications[key]
	if !ok {
		r = &replicationTraffic{all: t}
		t.replications[key] = r
	}
	return r
}

// forget drops replications that no longer exist.
func (t *traffic) forget(ended func(replicationKey) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.replications, func(key replicationKey, r *replicationTraffic) bool {
		if !ended(key) {
			return false
		}
		t.before += r.trackedBytes()
		return true
	})
}

// track sets the vbuckets whose bytes are counted.
func (t *traffic) track(vbs []uint16) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.tracked = slices.Clone(vbs)
	for _, r := range t.replications {
		if r.relay != nil {
			r.relay.Tally(t.tracked)
		}
	}
}

// trackedBytes returns the bytes of tracked vbuckets so far. It never decreases.
func (t *traffic) trackedBytes() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	total := t.before
	for _, r := range t.replications {
		total += r.trackedBytes()
	}
	return total
}

// stats returns what was read from the two nodes of a replication.
func (t *traffic) stats(key replicationKey) relay.Stats {
	t.mu.Lock()
	defer t.mu.Unlock()
	r, ok := t.replications[key]
	if !ok {
		return relay.Stats{}
	}
	return r.stats()
}

// lastHeard returns when each node last sent something over a replication into consumer.
func (t *traffic) lastHeard(consumer string) map[string]time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	last := map[string]time.Time{}
	for key, r := range t.replications {
		read := r.stats()
		for node, at := range map[string]time.Time{consumer: read.FromConsumer.Last, key.producer: read.FromProducer.Last} {
			if at.After(last[node]) {
				last[node] = at
			}
		}
	}
	return last
}

// follow is called when the replication has connected, and so has a new relay whose counters start
// at zero. It saves the totals so far, so that they can be added to the new relay's counters.
func (r *replicationTraffic) follow(next *relay.Relay) {
	r.all.mu.Lock()
	defer r.all.mu.Unlock()
	r.before, r.tracked = r.stats(), r.trackedBytes()
	r.relay = next
	next.Tally(r.all.tracked)
}

// The caller of stats and trackedBytes must hold all.mu.
func (r *replicationTraffic) stats() relay.Stats {
	if r.relay == nil {
		return r.before
	}
	now := r.relay.Stats()
	return relay.Stats{
		FromConsumer: sum(r.before.FromConsumer, now.FromConsumer), FromProducer: sum(r.before.FromProducer, now.FromProducer),
	}
}

func (r *replicationTraffic) trackedBytes() uint64 {
	if r.relay == nil {
		return r.tracked
	}
	return r.tracked + r.relay.Tallied()
}

func sum(before, now relay.Traffic) relay.Traffic {
	return relay.Traffic{Bytes: before.Bytes + now.Bytes, Frames: before.Frames + now.Frames, Last: later(before.Last, now.Last)}
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
