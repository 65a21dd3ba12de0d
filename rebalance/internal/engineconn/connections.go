package engineconn

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

// Connections tracks a set of connections to engines, so that broken ones can reconnect as soon as
// their node comes back.
type Connections struct {
	// BeforeLoad is called before a connection makes an engine load a bucket, which only happens if
	// the call succeeds. It may be nil.
	BeforeLoad func(ctx context.Context, bucket string) error
	// AfterAdmission is called when a connection has enabled a bucket's traffic. It may be nil.
	AfterAdmission func(ctx context.Context, bucket string)

	// shut counts how often a tracked connection has disabled a bucket's traffic. Each increment
	// invalidates every connection's cached knowledge that traffic is enabled: see [admission].
	shut atomic.Int64
	// loaded holds the results of [LoadedSeqnos] that [sessionKV.SetManifest] has saved. Its keys
	// have type [bucketOn], and its values [loadedSeqnos]. An entry is removed when the bucket's
	// traffic is enabled, or when the bucket is deleted.
	loaded sync.Map

	mu sync.Mutex
	// open maps each connection to its node.
	open map[*kv.Session]string
}

// Dial returns a function that connects to nodes by name. The function find looks a node up, and
// returns another function that gives the node's current endpoint. That second function is called
// for each attempt to connect, so it can follow a change of address.
func (c *Connections) Dial(find func(node string) (endpoint func() kv.Endpoint, ok bool), log *slog.Logger) Dial {
	return func(node, bucket string) (KV, error) {
		endpoint, ok := find(node)
		if !ok {
			return nil, fmt.Errorf("%w %q", cluster.ErrUnknownNode, node)
		}
		return c.dial(node, endpoint, bucket, log), nil
	}
}

func (c *Connections) dial(node string, endpoint func() kv.Endpoint, bucket string, log *slog.Logger) KV {
	s := sessionKV{
		session: kv.NewSessionFrom(endpoint, bucket, log), endpoint: endpoint, owner: c, node: node, bucket: bucket,
		incarnation: new(atomic.Pointer[knownIncarnation]), admitted: new(atomic.Pointer[admission]),
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.open == nil {
		c.open = map[*kv.Session]string{}
	}
	c.open[s.session] = node
	return s
}

func (c *Connections) forget(s *kv.Session) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.open, s)
}

// Returned signals that node is reachable again, or has its buckets again. Connections that are
// waiting to retry do so now.
func (c *Connections) Returned(node string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for s, to := range c.open {
		if to == node {
			s.Retry()
		}
	}
}
