package nodes

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/erase"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// Guard decides whether a node may be used. All code that sends something to a node asks it first.
// Its methods may be called from any goroutine.
type Guard struct {
	health    *health.Monitor
	engines   *Engines
	staleness *Staleness
	eraser    *erase.Eraser
	send      enginecmd.Send
	limits    *cluster.Limits
}

// Pass runs the checks of a [Purpose] on a node, and returns an error if the node must not be used.
// If the node's name is empty, Pass only runs the checks that concern the bucket as a whole.
//
// Pass may have to query the nodes. It does not wait for nodes that stop responding: see
// [health.Monitor.While].
func (g *Guard) Pass(ctx context.Context, p Purpose, bucket, node string) error {
	facts := g.collectFacts(p, bucket, node)
	for {
		next, err := gate(p, facts)
		switch next {
		case askEngine:
			facts.engine = fact{g.engines.verify(ctx, node), true}
		case askNodes:
			facts.store = fact{g.staleness.ask(ctx, bucket), true}
		case eraseFirst:
			facts.left = fact{g.erase(ctx, p, bucket, node), true}
		case lookForStranger:
			facts.stranger = fact{g.staleness.refuseStranger(ctx, bucketOn{bucket, node}), true}
		case decided:
			return err
		}
	}
}

// Problem is like [Guard.Pass], but uses only cached facts and sends no requests.
func (g *Guard) Problem(p Purpose, bucket, node string) error {
	_, err := gate(p, g.collectFacts(p, bucket, node))
	return err
}

// SendFor returns a function that sends commands, except to nodes that must not be used
// for the purpose.
func (g *Guard) SendFor(p Purpose) enginecmd.Send {
	return func(ctx context.Context, node, bucket string, o enginecmd.Order) error {
		if err := g.Problem(p, bucket, node); err != nil {
			return err
		}
		return g.sendUnlessHeld(ctx, node, bucket, o)
	}
}

// sendUnlessHeld sends a command to an engine. Every such command passes through this function. It
// refuses a command that would change a bucket while that bucket is on hold because the store may
// be outdated: see [purposeOfChange].
func (g *Guard) sendUnlessHeld(ctx context.Context, node, bucket string, o enginecmd.Order) error {
	if o.Changes && bucket != "" {
		if err := g.passChange(ctx, bucket, o.Command); err != nil {
			return err
		}
	}
	return g.send(ctx, node, bucket, o)
}

// passChange returns an error if a command that changes a bucket must not be sent, because the
// store may be outdated. It allows any command for a bucket that isn't in the store. Such a bucket
// is being created or deleted, and the store has no map of it that could be outdated.
func (g *Guard) passChange(ctx context.Context, bucket string, command any) error {
	return catalog.IgnoreNotFound(g.Pass(ctx, purposeOfChange(command), bucket, ""))
}

// passToWorker returns an error if the worker of a bucket on a node must not get a command.
func (g *Guard) passToWorker(ctx context.Context, bucket, node string, c workercmd.Command) error {
	if err := g.Pass(ctx, purposeOf(c), bucket, node); err != nil || workercmd.SpecOf(c).Read {
		return err
	}
	return g.passChange(ctx, bucket, c)
}

// Hold checks whether a command may be sent to a bucket's workers. Most commands that change a
// bucket are refused while the bucket is on hold, that is, while the store may be outdated. In that
// case Hold returns the reason for the hold. It only uses cached facts and doesn't block, so a
// process may call it.
func (g *Guard) Hold(bucket string, c workercmd.Command) error {
	if batch, isBatch := c.(workercmd.Batch); isBatch {
		for _, order := range batch.Orders {
			if err := g.Hold(bucket, order.Command); err != nil {
				return err
			}
		}
		return nil
	}
	if workercmd.SpecOf(c).Read {
		return nil
	}
	return g.Problem(purposeOfChange(c), bucket, "")
}

// collectFacts collects the information that a purpose needs.
func (g *Guard) collectFacts(p Purpose, bucket, node string) (facts nodeFacts) {
	all := node == ""
	facts.engine.asked, facts.stranger.asked = all, all
	if p.up {
		if status := NodeStatus(g.health.Node(node)); status.State == cluster.NodeDown {
			facts.down = DownError(status, nil)
		}
	}
	if p.engine != anyEngine && !all {
		facts.engine.err = g.engines.problem(node)
	}
	if p.store != anyStore {
		facts.store = g.staleness.fact(bucket, node, p.stranger && !all)
	}
	if p.left != anyLeft {
		facts.left.err = g.eraser.Check(bucket, node)
	}
	return facts
}

// erase carries out the flushes and deletions of a bucket that a node has missed.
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

// ForPublisher returns g as a [publish.Guard], through which the publisher checks nodes and buckets
// before it sends them anything.
func (g *Guard) ForPublisher() publish.Guard { return publisherGuard{g} }

func (g publisherGuard) Node(node string) error { return g.Problem(publishElse, "", node) }

func (g publisherGuard) Engine(node string, identity publish.Identity) error {
	if taken := g.engines.checkNotForeign(node, identity); taken != nil {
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
