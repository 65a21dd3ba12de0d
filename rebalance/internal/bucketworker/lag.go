package bucketworker

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// Once an active is lost, it is too late to find out how far its replicas were behind. The manager
// knows that from its polls of the active, but it may be lost together with the active. So a worker
// in an agent keeps its own record. It polls the seqnos of the nodes that it replicates from, and
// reports how recently each replica had all of its active's changes.

// lagInterval is the time between two polls, and their timeout.
const lagInterval = 2 * time.Second

// lagOffset is how long after each of the manager's polls the worker polls its producers. Both poll
// at fixed ticks of the clock, so the offset stays the same. It is chosen so that the manager
// learns of an unresponsive producer at once: if a producer misses one poll, the lag already
// exceeds [minLag] at the manager's next poll.
const lagOffset = 750 * time.Millisecond

// minLag is the smallest lag that is reported. Any smaller lag is rounded up to it, so that the
// worker's answers stay the same while replicas keep up.
const minLag = lagInterval + time.Second

// position records that an active had no changes beyond seqno at a given time.
type position struct {
	at    time.Time
	seqno uint64
}

// positions holds the seqno of each vbucket's active at the last two polls, the newer one first.
// The seqnos are kept after the vbucket's stream has ended, because a failover first ends the
// stream, and then needs them to compare the copies.
type positions struct {
	mu sync.Mutex
	of map[uint16][2]position
}

func (p *positions) add(vb uint16, newest position) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.of == nil {
		p.of = map[uint16][2]position{}
	}
	p.of[vb] = [2]position{newest, p.of[vb][0]}
}

// lag returns the value of [workercmd.Copy].Lag for the replica of vb. The argument complete is the
// seqno up to which the replica is complete.
//
// Two seqnos of the active are on record, each with the time of its poll. The result is the age of
// the newest of them that the replica has reached, or 0 if it has reached neither.
func (p *positions) lag(now time.Time, vb uint16, complete uint64) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, was := range p.of[vb] {
		if !was.at.IsZero() && complete >= was.seqno {
			return max(minLag, now.Sub(was.at).Round(100*time.Millisecond))
		}
	}
	return 0
}

// pollProducers polls the seqnos of the producers until ctx ends. It ignores errors: a failed poll
// proves nothing, and the replication reports why a node can't be reached.
func (w *worker) pollProducers(ctx context.Context) {
	producers := map[string]*producer{}
	defer w.connectProducers(producers, nil)
	for began := time.Now(); ; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Until(timing.NextTick(began, lagInterval, lagOffset))):
			began = time.Now()
			w.pollOnce(ctx, producers)
		}
	}
}

func (w *worker) pollOnce(ctx context.Context, producers map[string]*producer) {
	ctx, cancel := context.WithTimeout(ctx, lagInterval)
	defer cancel()
	status, err := w.replications.Status(ctx)
	if err != nil {
		return
	}
	w.connectProducers(producers, status.Desired)
	_, _ = engineconn.Each(slices.Sorted(maps.Keys(producers)), func(node string) (struct{}, error) {
		asked, seqnos, err := producers[node].poll(ctx)
		for _, seqno := range seqnos {
			if status.Desired[seqno.VBucket] == node {
				w.positions.add(seqno.VBucket, position{asked, seqno.Seqno})
			}
		}
		return struct{}{}, err
	})
}

// connectProducers opens and closes connections, so that the map producers has one for each node
// that the given streams come from, at that node's current address, and no others.
func (w *worker) connectProducers(producers map[string]*producer, streams map[uint16]string) {
	wanted := map[string]string{} // addresses
	for _, node := range streams {
		if _, known := wanted[node]; !known {
			at, _ := w.Endpoint(node)
			wanted[node] = at.Addr
		}
	}
	for node, p := range producers {
		if addr, ok := wanted[node]; !ok || addr != p.addr { // the engine at the node's old address proves nothing
			_ = p.Close()
			delete(producers, node)
		}
	}
	for node, addr := range wanted {
		if producers[node] != nil {
			continue
		}
		if connection, err := w.Dial(node, w.bucket); err == nil {
			producers[node] = &producer{KV: connection, addr: addr}
		}
	}
}

// producer is a connection to a node that the worker replicates from.
type producer struct {
	engineconn.KV
	addr   string
	seqnos seqnoLister
	// ready is the client on which the node was seen to admit clients, if any.
	ready *kv.Client
	// timedOut is set if the last poll timed out.
	timedOut bool
}

// poll returns the seqnos of the node's actives. asked is a time just before they were read.
func (p *producer) poll(ctx context.Context) (asked time.Time, seqnos []mcbp.VBSeqno, err error) {
	client, err := p.Client(ctx)
	if err != nil {
		return asked, nil, err
	}
	defer func() {
		// Reset the connection after two timeouts in a row, because it may hang permanently. Don't
		// reset it after the first timeout, which may just mean that the link is slow. A new
		// connection has no backlog, so its poll would succeed, and hide the slow link before the
		// manager has seen the lag.
		timedOut := err != nil && ctx.Err() != nil
		if timedOut && p.timedOut {
			p.Reset()
		}
		p.timedOut = timedOut
	}()
	if client != p.ready {
		// Don't report the seqnos of a restarted engine until it admits clients. They would replace
		// the seqnos that were recorded before the restart, which the manager needs until then.
		if admits, err := p.Admits(ctx); err != nil || !admits {
			return asked, nil, err
		}
		p.ready = client
	}
	asked = time.Now()
	listed, err := p.seqnos.list(ctx, client, mcbp.VBucketActive)
	return asked, slices.Concat(listed...), err
}
