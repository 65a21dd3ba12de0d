package etcd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/store"
)

// calls is the part of etcd's API that we use. Errors come from etcd's client.
type calls interface {
	// Agree finds out which etcd cluster the endpoints belong to. Answers from other clusters are
	// errors from then on.
	Agree(ctx context.Context) error
	// Members queries the health of each endpoint.
	Members(ctx context.Context) []Member
	// Peers returns the peer URL of each member of the etcd cluster.
	Peers(ctx context.Context) ([]string, error)
	// Voters asks each voting member whether it works.
	Voters(ctx context.Context) ([]store.Voter, error)
	// Read returns up to limit keys in the range [from, before). It sees all earlier writes.
	Read(ctx context.Context, from, before string, limit int) ([]pair, error)
	// Write applies all changes if all conditions hold. Otherwise it applies none, and returns the
	// current values of the conditions' keys, in the same order.
	Write(ctx context.Context, conditions []pair, changes []change) (held bool, found []string, err error)
	Grant(ctx context.Context, life time.Duration) (lease int64, err error)
	KeepAliveOnce(ctx context.Context, lease int64) error
	Revoke(ctx context.Context, lease int64) error
}

// pair is a key with its value. As a condition, an empty value means that there is no such key.
type pair struct{ key, value string }

// change puts a value under a key, or deletes the key. With a lease, the key is deleted when the
// lease expires.
type change struct {
	pair
	delete bool
	lease  int64
}

// client implements the calls interface. It sticks to one member until a call fails. etcd's own
// client uses the members round-robin, and would keep returning to a hung member for ten seconds.
type client struct {
	members  []*member
	timeouts *timeouts
	failures atomic.Int64
	// cluster is the ID of the etcd cluster that Agree has selected.
	cluster atomic.Uint64

	life context.Context // ends when the client is closed
	// asking tracks the goroutines that query several members at once. Their caller may return
	// before the slowest has finished, so closing the client waits for them.
	asking task.Group
}

// dial returns a client that connects on demand, and reconnects after failures.
func dial(o Options, t *timeouts) (calls, func() error, error) {
	if len(o.Endpoints) == 0 {
		return nil, nil, clientv3.ErrNoAvailableEndpoints
	}
	life, end := context.WithCancel(context.Background())
	c := &client{life: life, timeouts: t}
	for _, endpoint := range o.Endpoints {
		c.members = append(c.members, &member{options: &o, endpoint: endpoint, timeouts: t, life: life})
	}
	return c, func() error {
		end()
		for _, m := range c.members {
			m.close()
		}
		c.asking.Wait()
		return nil
	}, nil
}

// do makes a call. If it fails, the next call goes to the next member.
func (c *client) do(request call) error {
	before := c.failures.Load()
	m := c.members[int(before)%len(c.members)]
	cluster, err := m.do(request)
	if err == nil {
		err = c.checkCluster(m, cluster)
	}
	if err != nil {
		c.failures.CompareAndSwap(before, before+1)
	}
	return err
}

// each sends a request to all etcd members concurrently, and yields the replies as they arrive. It
// stops yielding when ctx ends.
//
// The requests are not cancelled when ctx ends or the caller stops iterating. They run until they
// finish or time out, with the same timeout as a lease renewal.
//
// This matters for lease renewals, where the caller stops at the first success. Cancelling a
// renewal closes its gRPC stream. So a member that is always slightly slower than the others would
// need a new stream for every renewal.
func each[T any](ctx context.Context, c *client, ask func(context.Context, *member) T) iter.Seq[T] {
	return func(yield func(T) bool) {
		answers := make(chan T, len(c.members))
		crashes := make(chan error, len(c.members))
		for _, m := range c.members {
			c.asking.Start(func() error { //nolint:contextcheck // see above
				ctx, cancel := context.WithTimeout(c.life, c.timeouts.answered.timeout())
				defer cancel()
				answers <- ask(ctx, m)
				return nil
			}, func(crash error) {
				if crash != nil {
					task.Report(m.options.Log, crash) // the caller may have returned
					crashes <- crash
				}
			})
		}
		for range c.members {
			select {
			case answer := <-answers:
				if !yield(answer) {
					return
				}
			case crash := <-crashes:
				panic(crash)
			case <-ctx.Done():
				return
			}
		}
	}
}

// KeepAliveOnce sends the renewal to all members at once. Trying them in turn would take too long
// if etcd's leader hangs: the other members forward the renewal to the leader, and so hang too
// until they have elected a new one.
func (c *client) KeepAliveOnce(ctx context.Context, lease int64) error {
	var failure error
	for err := range each(ctx, c, func(ctx context.Context, m *member) error {
		cluster, alive, err := m.renew(ctx, lease)
		if err == nil {
			err = c.checkCluster(m, cluster)
		}
		if err == nil && !alive {
			err = rpctypes.ErrLeaseNotFound
		}
		return err
	}) {
		if err == nil || errors.Is(err, rpctypes.ErrLeaseNotFound) {
			return err
		}
		failure = cmp.Or(failure, err)
	}
	return cmp.Or(failure, ctx.Err())
}

func (c *client) Read(ctx context.Context, from, before string, limit int) (found []pair, err error) {
	err = c.do(func(c *clientv3.Client) (*pb.ResponseHeader, error) {
		response, err := c.Get(ctx, from, clientv3.WithRange(before), clientv3.WithLimit(int64(limit)))
		if err != nil {
			return nil, err
		}
		for _, kv := range response.Kvs {
			found = append(found, pair{string(kv.Key), string(kv.Value)})
		}
		return response.Header, nil
	})
	return found, err
}

func (c *client) Write(ctx context.Context, conditions []pair, changes []change) (held bool, found []string, err error) {
	var (
		compare     []clientv3.Cmp
		write, read []clientv3.Op
	)
	for _, cond := range conditions {
		if cond.value == "" {
			compare = append(compare, clientv3.Compare(clientv3.CreateRevision(cond.key), "=", 0))
		} else {
			compare = append(compare, clientv3.Compare(clientv3.Value(cond.key), "=", cond.value))
		}
		read = append(read, clientv3.OpGet(cond.key))
	}
	for _, change := range changes {
		if change.delete {
			write = append(write, clientv3.OpDelete(change.key))
		} else {
			write = append(write, clientv3.OpPut(change.key, change.value, clientv3.WithLease(clientv3.LeaseID(change.lease))))
		}
	}
	err = c.do(func(c *clientv3.Client) (*pb.ResponseHeader, error) {
		response, err := c.Txn(ctx).If(compare...).Then(write...).Else(read...).Commit()
		if err != nil {
			return nil, err
		}
		if held = response.Succeeded; held {
			return response.Header, nil
		}
		for _, r := range response.Responses {
			value := ""
			for _, kv := range r.GetResponseRange().Kvs {
				value = string(kv.Value)
			}
			found = append(found, value)
		}
		return response.Header, nil
	})
	return held && err == nil, found, err
}

func (c *client) Grant(ctx context.Context, life time.Duration) (lease int64, err error) {
	err = c.do(func(c *clientv3.Client) (*pb.ResponseHeader, error) {
		response, err := c.Grant(ctx, int64(life/time.Second))
		if err != nil {
			return nil, err
		}
		lease = int64(response.ID)
		return response.ResponseHeader, nil
	})
	return lease, err
}

func (c *client) Revoke(ctx context.Context, lease int64) error {
	return c.do(func(c *clientv3.Client) (*pb.ResponseHeader, error) {
		response, err := c.Revoke(ctx, clientv3.LeaseID(lease))
		if err != nil {
			return nil, err
		}
		return response.Header, nil
	})
}

// refusal classifies the error of a write. If etcd is out of space or the request is too large, a
// retry would fail too, and refusal returns the error to report. For other errors it returns nil.
//
// A refusal for lack of space doesn't prove that nothing was written: etcd applies the write that
// uses up its space, but still answers it with that error.
func refusal(err error) error {
	switch {
	case errors.Is(err, rpctypes.ErrNoSpace):
		return err
	case errors.Is(err, rpctypes.ErrRequestTooLarge), status.Code(err) == codes.ResourceExhausted: // gRPC itself refuses more than 2 MiB
		return fmt.Errorf("%w: %w", store.ErrTooLarge, err)
	}
	return nil
}

// isPermanent reports whether err comes from wrong endpoints or credentials, which a retry can't
// fix.
func isPermanent(err error) bool {
	return errors.Is(err, clientv3.ErrNoAvailableEndpoints) || errors.Is(err, rpctypes.ErrAuthFailed) ||
		errors.Is(err, rpctypes.ErrUserEmpty) || errors.Is(err, rpctypes.ErrPermissionDenied)
}
