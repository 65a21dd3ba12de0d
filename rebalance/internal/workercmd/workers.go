package workercmd

import (
	"context"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Workers gives access to the workers of all buckets on all nodes, local or remote. The methods may
// be called from any goroutine.
type Workers interface {
	// Start starts the worker of a bucket on a node, and the replications that it controls, unless
	// they are already running.
	Start(ctx context.Context, bucket, node string) error
	// Stop stops a worker and its replications, if they are running. It closes the connections
	// without sending anything to the node. The result tells the caller which durable writes the
	// node's replicas may already have acknowledged to their actives.
	Stop(ctx context.Context, bucket, node string) (Confirmed, error)
	// Worker returns the process to send commands to, for one bucket on one node. The process
	// replies to each [Command] with an [Answer]. It answers reads at any time, and runs changes to
	// the same vbucket in the order of their arrival. Calls to it fail if the worker isn't running.
	//
	// If a replication crashes, the event that reports the crash is published first. Any replies
	// that result from the crash come after it.
	Worker(bucket, node string) *actors.PID
	// Limit returns how long a worker lets the given command run, or 0 if the worker sets no
	// timeout.
	Limit(c Command) time.Duration

	// Count tells the workers which of a bucket's vbuckets are being moved to a node, so that they
	// can measure the traffic of those moves. The replication traffic of these vbuckets into that
	// node is then added to a running total of bytes. Carried returns that total, which never
	// decreases.
	Count(bucket, node string, vbs []uint16)
	// CountNothing stops counting move traffic.
	CountNothing()
	Carried() uint64
}

// Confirmed says which durable writes a node's replicas may have acknowledged to their actives. It
// maps each vbucket to a seqno above which the replica has acknowledged nothing. Nothing is known
// about a vbucket that has no entry.
type Confirmed map[uint16]uint64

// Block describes a node at the moment when a failover stopped writes on it. Before writes are
// allowed again, it is used to check that the same engine has been running ever since.
//
// Its Load field is the ID from [Copies].Load, which changes at a restart. In case the node reports
// no such ID, the UUIDs in the field Copies change after a crash.
type Block struct {
	Load   string
	Copies map[uint16]kv.VBucketInfo
	// Drained lists the actives that the failover may have set to dead, to keep deletes out too.
	Drained []uint16
}

// Stopped describes an active at the moment when it was set to dead, although no other copy had
// replaced it yet.
type Stopped struct {
	UUID     uint64     `json:"uuid"`
	Topology [][]string `json:"topology,omitempty"`
}

// StoppedFrom describes an active that is about to be stopped.
func StoppedFrom(active kv.VBucketInfo) Stopped {
	return Stopped{UUID: active.UUID, Topology: active.Topology}
}

// Matches reports whether a copy is still stopped. One that a repair has made active has a new
// UUID.
func (s Stopped) Matches(now kv.VBucketInfo) bool {
	return now.State == mcbp.VBucketDead && now.UUID == s.UUID
}

// MayHaveReplaced reports whether a copy is active, is about to be, or has been since another copy
// was stopped. A takeover may end just as an active is stopped. The new active then continues the
// old one's history, and may have been stopped too by now.
func MayHaveReplaced(other, stopped kv.VBucketInfo) bool {
	return other.State == mcbp.VBucketActive || other.State == mcbp.VBucketPending ||
		(other.UUID == stopped.UUID && other.HighSeqno > stopped.HighSeqno)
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
