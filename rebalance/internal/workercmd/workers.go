package workercmd

import (
	"context"
	"time"

	"github.com/shearpin/shearpin/actors"
)

// Workers gives access to the workers of all buckets on all nodes, local or remote. The methods may
// be called from any goroutine.
type Workers interface {
	// Start starts the worker of a bucket on a node, and the replications that it controls, unless
	// they are already running.
	Start(ctx context.Context, bucket, node string) error
	// Stop stops the worker and its replications if they are running, and returns the seqnos that
	// the node has confirmed over these replications. It closes the connections without sending the
	// node anything.
	Stop(ctx context.Context, bucket, node string) (Confirmed, error)
	// Worker returns the process that answers a [Command] with an [Answer]. Reads are answered at
	// any time, changes to the same vbucket run in the order they arrive. Calls fail if the worker
	// does not run. The event of a crashed replication is published before any answer that results
	// from the crash.
	Worker(bucket, node string) *actors.PID
	// Limit returns a worker's timeout for a command, 0 for none.
	Limit(c Command) time.Duration

	// Count sets the vbuckets of a bucket that are being moved to a node. The replication traffic
	// of these vbuckets into that node then counts as move traffic. Carried returns the total move
	// traffic in bytes, which never decreases.
	Count(bucket, node string, vbs []uint16)
	// CountNothing stops counting move traffic.
	CountNothing()
	Carried() uint64
}

// Confirmed maps each vbucket to the highest seqno up to which a node may have acknowledged durable
// writes to the active. For a vbucket without an entry, that seqno is unknown.
type Confirmed map[uint16]uint64

// Block records the copies on a node on which a failover has stopped writes, so that writes are
// only allowed again if the engine hasn't restarted meanwhile. Load identifies the bucket's
// incarnation, as in [Copies].Load. UUIDs has each copy's UUID, which reveals a crash of the engine
// even if Load is empty.
type Block struct {
	Load  string
	UUIDs map[uint16]uint64
}

// Answer is a worker's answer to any [Command]. Err is the original error with its type.
type Answer struct {
	Value any
	Err   error
}

// WithTimeout runs f with a deadline.
func WithTimeout[T any](ctx context.Context, timeout time.Duration, f func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return f(ctx)
}

// Go runs f in a goroutine that belongs to c's process. f's context is cancelled when the process
// ends, or when cancel is called.
func Go(c *actors.Context, f func(ctx context.Context) any) (cancel context.CancelFunc) {
	stopped, cancel := context.WithCancel(context.Background())
	c.Go(func(ctx context.Context) any {
		ctx, done := context.WithCancel(ctx)
		defer done()
		defer context.AfterFunc(stopped, done)()
		return f(ctx)
	})
	return cancel
}
