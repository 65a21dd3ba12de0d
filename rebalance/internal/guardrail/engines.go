package guardrail

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// engines polls one bucket on several nodes. Different nodes may be polled concurrently.
type engines struct {
	dial   engineconn.Dial
	bucket string

	mu          sync.Mutex
	connections map[string]*connection
}

type connection struct {
	engineconn.KV
	// kind is the kind of the bucket's incarnation with the ID load, or empty if it is unknown.
	kind cluster.BucketKind
	load string
}

func (e *engines) connect(node string) (*connection, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if c := e.connections[node]; c != nil {
		return c, nil
	}
	session, err := e.dial(node, e.bucket)
	if err != nil {
		return nil, err
	}
	if e.connections == nil {
		e.connections = map[string]*connection{}
	}
	e.connections[node] = &connection{KV: session}
	return e.connections[node], nil
}

// keepOnly closes the connections to all other nodes.
func (e *engines) keepOnly(nodes ...string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for node, c := range e.connections {
		if !slices.Contains(nodes, node) {
			_ = c.Close()
			delete(e.connections, node)
		}
	}
}

// poll reads a node's copies, and on request its count of failed writes. An ephemeral bucket has
// nothing to persist, so its reading has no copies.
func (e *engines) poll(ctx context.Context, node string, withFailures bool) (r reading, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	c, err := e.connect(node)
	if err != nil {
		return r, err
	}
	r.asked = time.Now()
	engine, load, err := c.Pin(ctx)
	if err != nil {
		return r, err
	}
	defer func() {
		if err != nil && ctx.Err() != nil {
			c.Reset() // the connection may be stuck for good
		}
	}()
	r.Load = load
	if err := c.learnKind(ctx, engine, load); err != nil || c.kind == cluster.Ephemeral {
		return r, err
	}
	infos, err := engine.VBucketStates(ctx)
	if err != nil {
		return r, err
	}
	r.Copies.Copies = make(map[uint16]workercmd.Copy, len(infos))
	for vb, info := range infos {
		r.Copies.Copies[vb] = workercmd.Copy{State: info.State, HighSeqno: info.HighSeqno, Persisted: info.PersistedSeqno}
	}
	if !withFailures {
		return r, nil
	}
	usage, err := health.ReadUsage(ctx, engine)
	r.failures, r.isBroken = &usage.Disk.Failures, usage.Disk.Error != ""
	return r, err
}

func (c *connection) learnKind(ctx context.Context, engine engineconn.KV, load string) error {
	if c.kind != "" && c.load == load && load != "" {
		return nil
	}
	config, err := stat.Read(ctx, engine, "config", stat.BucketType)
	c.kind, c.load = cluster.BucketKind(config[stat.BucketType]), load
	return err
}
