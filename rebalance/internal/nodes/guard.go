package nodes

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/erase"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// Guard decides whether a node may be used. All code that sends something to a node asks it first. Its methods may be called from any goroutine.
type Guard struct {
	health  *health.Monitor
	engines *Engines
	age     *StoreAge
	eraser  *erase.Eraser
	send    enginecmd.Send
	limits  *cluster.Limits
}

// Pass returns an error if a node must not be used for a purpose. It queries the nodes for any facts that it lacks. If node is empty, it checks all nodes of the
// bucket.
//
// It does not wait for nodes that stop responding: see [health.Monitor.While].
func (g *Guard) Pass(ctx context.Context, p Purpose, bucket, node string) error {
	is := g.known(p, bucket, node)
	for {
		next, err := gate(p, is)
		switch next {
		case askEngine:
			is.engine = fact{g.engines.verify(ctx, node), true}
		case askNodes:
			is.store = fact{g.age.ask(ctx, bucket), true}
		case eraseFirst:
			is.left = fact{g.erase(ctx, p, bucket, node), true}
		case lookForStranger:
			is.stranger = fact{g.age.refuseStranger(ctx, bucketOn{bucket, node}), true}
		case decided:
			return err
		}
	}
}

// Problem is like [Guard.Pass], but uses only cached facts and sends no requests.
func (g *Guard) Problem(p Purpose, bucket, node string) error {
	_, err := gate(p, g.known(p, bucket, node))
	return err
}

// SendFor returns a function that sends commands, except to nodes that must not be used for the purpose.
func (g *Guard) SendFor(p Purpose) enginecmd.Send {
	return func(ctx context.Context, node, bucket string, o enginecmd.Order) error {
		if err := g.Problem(p, bucket, node); err != nil {
			return err
		}
		return g.send(ctx, node, bucket, o)
	}
}

// known collects the information that a purpose needs.
func (g *Guard) known(p Purpose, bucket, node string) (is known) {
	all := node == ""
	is.engine.asked, is.stranger.asked = all, all
	if p.up {
		if status := NodeStatus(g.health.Node(node)); status.State == cluster.NodeDown {
			is.down = DownError(status, nil)
		}
	}
	if p.engine != anyEngine && !all {
		is.engine.err = g.engines.problem(node)
	}
	if p.store != anyStore {
		is.store = g.age.fact(bucket, node, p.stranger && !all)
	}
	if p.left != anyLeft {
		is.left.err = g.eraser.Check(bucket, node)
	}
	return is
}

// erase runs a node's outstanding erasures.
func (g *Guard) erase(ctx context.Context, p Purpose, bucket, node string) error {
	if p.left == erasedUnderLock {
		return g.eraser.OnLocked(ctx, bucket, node)
	}
	ctx, cancel := context.WithTimeout(ctx, g.limits.Prepare)
	defer cancel()
	return g.eraser.On(ctx, bucket, node)
}

// purposeOf returns the purpose of a command to a bucket worker.
func purposeOf(c workercmd.Command) Purpose {
	switch c.(type) {
	case workercmd.Prepare:
		return beginEpoch
	case workercmd.EndReplications:
		return endReplications
	}
	return changeCopies
}

// publisherGuard implements [publish.Guard].
type publisherGuard struct{ *Guard }

// ForPublisher returns the guard for the publisher.
func (g *Guard) ForPublisher() publish.Guard { return publisherGuard{g} }

func (g publisherGuard) Node(node string) error { return g.Problem(publishElse, "", node) }

func (g publisherGuard) Engine(node string, is publish.Identity) error {
	if taken := g.engines.foreign(node, is); taken != nil {
		return taken
	}
	return nil
}

func (g publisherGuard) Bucket(ctx context.Context, bucket string) error {
	return g.Pass(ctx, publishMap, bucket, "")
}

func (g publisherGuard) Map(ctx context.Context, bucket, node string) error {
	return g.Pass(ctx, publishMap, bucket, node)
}
