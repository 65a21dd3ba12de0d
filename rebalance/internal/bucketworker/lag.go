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

// This file measures how far replicas lag behind their actives.
//
// A failover needs that information, but can't get it from an active that is already lost. The
// manager knows it from its own polls, but may be lost together with the active. So a worker that
// runs in an agent keeps its own record. It polls the seqnos of the nodes that it replicates from,
// and reports the age of the latest poll that each replica has caught up with.

// lagInterval is the time between two polls, and their timeout.
const lagInterval = 2 * time.Second

// lagOffset is the delay between the manager's poll of the worker and the worker's poll of its
// producers. Both poll every [lagInterval], at fixed ticks of the clock.
//
// The value is chosen so that a producer that misses a single poll already exceeds [minLag] when
// the manager next asks.
const lagOffset = 750 * time.Millisecond

// minLag is the smallest lag that is reported. A smaller lag mostly reflects the time since the
// last poll, so it is rounded up to keep the reported value steady while replicas keep up.
const minLag = lagInterval + time.Second

// position records that an active had no changes beyond seqno at a given time.
type position struct {
	at    time.Time
	seqno uint64
}

// positions records each active's seqno at the last two polls, newest first, by vbucket. An entry
// is kept after the vbucket's DCP stream has ended, because a failover ends the stream first, and
// only then asks how far behind each replica is.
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

// lag returns how long ago the active of vb was last seen at a seqno that the replica has now
// reached. The last argument is the end of the replica's last whole snapshot.
//
// Only the last two polls are kept, so for a replica that is further behind, lag returns 0, which
// [workercmd.Copy].Lag defines as unknown.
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

// connectProducers updates the given map of connections to match the given streams. Afterwards, the
// map has one connection for each node that a stream comes from, at the node's current address. All
// other connections are closed.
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
	// ready is the connection on which the node was found to accept client traffic, or nil. The
	// check is repeated for each new connection, because the engine may have restarted.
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
		// Reconnect after two timeouts in a row, because the connection may be stuck for good. A
		// single timeout may just mean a slow network, and a fresh connection would hide that
		// problem from the manager.
		timedOut := err != nil && ctx.Err() != nil
		if timedOut && p.timedOut {
			p.Reset()
		}
		p.timedOut = timedOut
	}()
	if client != p.ready {
		// The engine may have restarted and lost writes. Don't let its new seqnos overwrite the
		// ones recorded before the restart until it accepts client traffic, which shows that the
		// janitor has examined its copies.
		if admits, err := p.Admits(ctx); err != nil || !admits {
			return asked, nil, err
		}
		p.ready = client
	}
	asked = time.Now()
	listed, err := p.seqnos.list(ctx, client, mcbp.VBucketActive)
	return asked, slices.Concat(listed...), err
}
