package backup

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/route"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// writeConnections are one worker's connections for writes, by address. The connections of package
// route are unsuitable: they are closed if any request takes more than a few seconds, and a batch
// may take minutes on a slow network.
type writeConnections map[string]*kv.Client

func (c writeConnections) close() {
	for _, node := range c {
		_ = node.Close() // never fails
	}
}

// send sends each request to the node that has its vbucket's active. All requests must have the
// same opcode. A nil answer means that the request may or may not have been executed; the error
// says why.
func (c writeConnections) send(ctx context.Context, b *bucket, m *route.Map, requests []mcbp.Packet) ([]mcbp.Frame, error) {
	return m.Scatter(0, requests, func(addr string, batch []mcbp.Packet) ([]mcbp.Frame, error) {
		if err := c.connect(ctx, b, m, addr); err != nil {
			return nil, err
		}
		answers, err := b.awaitAnswers(ctx, addr, c[addr], batch)
		if err != nil {
			_ = c[addr].Close() // never fails
		}
		return answers, err
	})
}

func (c writeConnections) connect(ctx context.Context, b *bucket, m *route.Map, addr string) error {
	if c[addr] != nil && c[addr].Err() == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, b.stallLimit())
	defer cancel()
	node, err := kv.Connect(ctx, b.routes.Endpoint(addr), b.name)
	if err != nil {
		return err
	}
	// Make sure that the bucket wasn't deleted and recreated before we connected. Attempt provides
	// a second connection, which is known to belong to the original bucket, and which a deletion
	// would have closed. So a successful NOOP on it proves that the original bucket still exists.
	//
	// The attempt also fails if the node doesn't grant the HELLO features that we need.
	err = b.routes.Attempt(ctx, m, addr, func(ctx context.Context, checked *kv.Client) error {
		if _, err := checked.Do(ctx, &mcbp.Packet{Opcode: mcbp.OpNoop}); err != nil {
			return err
		}
		answer, err := node.Do(ctx, &mcbp.Packet{
			Opcode: mcbp.OpHello, Key: []byte("shearpin:restore"), Value: mcbp.AppendFeatures(nil, features),
		})
		if err == nil && answer.Status() != mcbp.StatusSuccess {
			return answer.Status()
		}
		return err
	})
	c[addr] = node
	if err != nil {
		_ = node.Close() // never fails
	}
	return err
}

// stallLimit is how long a connection may stall. It leaves half of the timeout for a retry on a new
// connection.
func (b *bucket) stallLimit() time.Duration { return b.timeout / 2 }

// awaitAnswers sends the requests, and waits for their answers. It keeps waiting while the
// connection transfers any data, and gives up once the connection has stalled for
// [bucket.stallLimit]. It gives up sooner if the stalled node has been failed over.
func (b *bucket) awaitAnswers(ctx context.Context, addr string, node *kv.Client, requests []mcbp.Packet) ([]mcbp.Frame, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	watcher := task.Group{Cancel: func() { cancel(nil) }}
	defer watcher.Wait()
	defer cancel(nil)
	watcher.Go(func() {
		for transferred, since := node.Transferred(), time.Now(); timing.Sleep(ctx, min(time.Second, b.stallLimit()/4)); {
			m, err := b.routes.Map(ctx)
			if now := node.Transferred(); now != transferred {
				transferred, since = now, time.Now()
			} else if time.Since(since) >= b.stallLimit() || (err == nil && !slices.Contains(actives(m), addr)) {
				cancel(fmt.Errorf("%s has stopped answering", addr))
			}
		}
	})
	return node.DoAll(ctx, requests)
}
