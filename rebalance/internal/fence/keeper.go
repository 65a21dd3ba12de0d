// Package fence is the leading manager's part in keeping a node from serving clients after it has
// been cut off and failed over.
//
// The leader can't reach such a node, so the node's agent has to act alone: it fences the node, by
// setting its actives to dead. The leader arms the fences for as long as an automatic failover is
// possible. When a fenced node is reachable again, the leader lifts the fence from the vbuckets
// that haven't been failed over. While no manager leads, the agent does that itself if it can.
//
// Lifting a fence only undoes it, and needs no epoch. So it doesn't wait for the orchestrator, and
// also happens while the janitor may not run: in a maintenance window, during a rebalance, and in a
// bucket that is held.
package fence

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/remote"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// Name is the name of the process.
const Name = "fences"

const (
	// pollInterval is how often the keeper arms and lifts fences.
	pollInterval = time.Second
	// announceTimeout limits the wait for agents that don't answer.
	announceTimeout = 2 * time.Second
	// witnessTimeout limits the questions to other nodes. liftTimeout limits all work on one
	// bucket, and leaves room for the agent's own timeout.
	witnessTimeout = 2 * time.Second
	liftTimeout    = 10 * time.Second
)

// Keeper arms and lifts the fences of all nodes. All fields are required.
type Keeper struct {
	Members     *catalog.Members
	Buckets     *catalog.Buckets
	Maintenance *catalog.MaintenanceWindow
	// AutoFailover returns the settings that are in force.
	AutoFailover func() cluster.AutoFailoverSettings
	// Shared means that several managers share the store, which elects the leader.
	Shared bool
	Agents *remote.Agents
	Health *health.Monitor
	Guard  *nodes.Guard
	Log    *slog.Logger

	// arming keeps an older order from replacing a newer one.
	arming enginecmd.KeyedLock
}

// Process returns the process that does the keeper's work.
func (k *Keeper) Process() actors.Process { return &process{Keeper: k} }

type process struct {
	actors.Base
	*Keeper
	isLifting bool
}

type (
	pollDue struct{}
	lifted  struct{}
)

func (p *process) Init(c *actors.Context) error {
	c.Continue(pollDue{})
	return nil
}

func (p *process) HandleInfo(c *actors.Context, msg any) error {
	switch msg.(type) {
	case pollDue:
		now := c.Clock().Now()
		c.SendAfter(timing.NextTick(now, pollInterval, 0).Sub(now), pollDue{})
		if _, err := p.arm(c.Ctx(), now); err != nil {
			p.Log.Warn("buckets_unreadable", "err", err)
		}
		if fenced := p.Agents.Fenced(); len(fenced) > 0 && !p.isLifting {
			p.isLifting = true
			c.Go(func(ctx context.Context) any {
				p.liftAll(ctx, fenced)
				return lifted{}
			})
		}
	case lifted:
		p.isLifting = false
	default:
		return p.Base.HandleInfo(c, msg)
	}
	return nil
}

// Announce must be called after a change that may have turned the fences off. It returns once the
// connected agents know of the change, because the caller may go on to stop the manager. The change
// has been made either way, so a failure is only logged, and the next poll tries again.
func (k *Keeper) Announce(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, announceTimeout)
	defer cancel()
	order, err := k.arm(ctx, time.Now())
	if err == nil {
		err = k.Agents.SendArm(ctx, order)
	}
	if err != nil {
		k.Log.Warn("fence_order_late", "err", err)
	}
}

// arm works out the order for the agents, and queues it for them.
func (k *Keeper) arm(ctx context.Context, now time.Time) (order wire.Arm, err error) {
	done, err := k.arming.Take(ctx, "", "")
	if err != nil {
		return order, err
	}
	defer done()
	p := policy{settings: k.AutoFailover(), halfIsEnough: k.Shared}
	if p.settings.Mode == cluster.AutoFailoverOn && k.Members.AllWithAgents() {
		if p.buckets, err = k.Buckets.List(ctx); err != nil {
			return order, err
		}
	}
	active := settings.NamesOf(k.Members.Active())
	for _, n := range k.Members.Directory().Nodes {
		if slices.Contains(active, n.Name) {
			p.active = append(p.active, n)
		} else if k.Members.Latest().Healing.Expects(n.Name) {
			p.expected = append(p.expected, n)
		}
	}
	if window := k.Maintenance.Now(); window != nil {
		p.maintenance = window.Until.Sub(now)
	}
	order = p.arm()
	k.Agents.Arm(order)
	return order, nil
}

// liftAll takes the fenced nodes by bucket, and lifts their fences. It skips a node that counts as
// down, because a failover would not expect such a node to be serving.
func (k *Keeper) liftAll(ctx context.Context, fenced map[string][]string) {
	_, failed := engineconn.Each(slices.Collect(maps.Keys(fenced)), func(bucket string) (struct{}, error) {
		isUp := func(node string) bool { return k.Health.Node(node).State == cluster.NodeUp }
		return struct{}{}, k.lift(ctx, bucket, lists.Keep(fenced[bucket], isUp))
	})
	for bucket, err := range failed {
		k.Log.Debug("fence_not_lifted", "bucket", bucket, "err", err) // the status shows the vbuckets without an active
	}
}

// Lift lifts the fences of a bucket now, instead of at the keeper's next poll.
func (k *Keeper) Lift(ctx context.Context, bucket string) error {
	return k.lift(ctx, bucket, k.Agents.Fenced()[bucket])
}

func (k *Keeper) lift(ctx context.Context, bucket string, names []string) error {
	ctx, cancel := context.WithTimeout(ctx, liftTimeout)
	defer cancel()
	_, err := engineconn.OnNodes(names, "lifting the fence", func(node string) (struct{}, error) {
		return struct{}{}, k.liftOn(ctx, bucket, node)
	})
	return err
}

func (k *Keeper) liftOn(ctx context.Context, bucket, node string) (err error) {
	// Look for a failover before reading the map. One that begins later makes the agent refuse.
	if running := k.Members.Latest().Failover; running != nil && slices.Contains(running.Nodes, node) {
		return nil
	}
	hold := k.Guard.Pass(ctx, nodes.Change, bucket, "")
	if hold != nil && !nodes.IsHold(hold) {
		return hold
	}
	f := fenced{node: node, isHeld: hold != nil}
	if f.doc, err = k.Buckets.Get(ctx, bucket); err != nil {
		return err
	}
	// The vbuckets that depend on a node that doesn't answer stay fenced.
	f.copies, _ = engineconn.Each(f.witnesses(), func(other string) (map[uint16]kv.VBucketInfo, error) {
		return enginecmd.Ask(ctx, k.Guard.SendFor(nodes.Look), witnessTimeout, other, bucket, enginecmd.ReadCopies{})
	})
	return k.Agents.Lift(ctx, bucket, node, f.lift())
}
