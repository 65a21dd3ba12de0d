// Package fence is the leading manager's part in keeping a node from serving clients after it has
// been cut off and failed over.
//
// The leader can't reach such a node, so the node's agent has to act alone: it fences the node, by
// setting its actives to dead. The leader arms the fences for as long as an automatic failover is
// possible. When a fenced node is reachable again, the leader lifts the fence from the vbuckets
// that haven't been failed over. While no manager leads, the agent does that itself if it can.
//
// The store says which fence each agent has confirmed. Package healing fails no unreachable node
// over without that, because the node might go on serving.
//
// Lifting a fence only undoes it, and needs no epoch. So it doesn't wait for the orchestrator, and
// also happens while the janitor may not run: in a maintenance window, during a rebalance, and in a
// bucket that is held.
package fence

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/maintenance"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/remote"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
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
	Maintenance *maintenance.Window
	// AutoFailover returns the settings that are in force.
	AutoFailover func() cluster.AutoFailoverSettings
	// Shared means that several managers share the store, which elects the leader.
	Shared bool
	Agents *remote.Agents
	Health *health.Monitor
	Guard  *nodes.Guard
	Log    *slog.Logger

	// arming keeps an older order from replacing a newer one, and guards the next three fields.
	arming enginecmd.KeyedLock
	// order is the latest order, and wanted is the fence that it gives. Orders also change with the
	// nodes' addresses and the time, so since is the revision of the first order for that fence.
	order  wire.Arm
	wanted catalog.Fence
	since  uint64
	// unfenced is the result of [Keeper.Unfenced].
	unfenced atomic.Pointer[[]string]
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
		if err := p.arm(c.Ctx(), now); err != nil && c.Ctx().Err() == nil {
			p.Log.Warn("fence_order_late", "err", err)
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

// Announce must be called after a change that may have turned the fences on or off. It returns once
// the connected agents know of the change, and the store knows that they do, because the caller may
// go on to stop the manager or a machine. The change has been made either way, so a failure is only
// logged, and the next poll tries again.
func (k *Keeper) Announce(ctx context.Context) {
	err := k.arm(ctx, time.Now())
	if err == nil {
		sending, cancel := context.WithTimeout(ctx, announceTimeout)
		defer cancel()
		err = errors.Join(k.Agents.SendArms(sending), k.arm(ctx, time.Now()))
	}
	if err != nil {
		k.Log.Warn("fence_order_late", "err", err)
	}
}

// Unfenced returns the active members whose fences should be on, but whose agents haven't confirmed
// that.
func (k *Keeper) Unfenced() []string { return *cmp.Or(k.unfenced.Load(), new([]string)) }

// arm works out the order for the agents, updates their records in the store, and queues the order
// for them.
func (k *Keeper) arm(ctx context.Context, now time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, catalog.RecordLimit)
	defer cancel()
	done, err := k.arming.Take(ctx, "", "")
	if err != nil {
		return err
	}
	defer done()
	p, err := k.readPolicy(ctx, now)
	if err != nil {
		return err
	}
	order, wanted := p.arm(), p.fence()
	isNew := !isSame(wanted, k.wanted) || k.since == 0
	if order.Revision = k.order.Revision; isNew || !reflect.DeepEqual(order, k.order) {
		order.Revision++
	}
	if k.order = order; isNew {
		k.wanted, k.since = wanted, order.Revision
	}
	err = k.record(ctx)
	var unfenced []string
	records := k.Members.Latest().Fences
	for _, m := range k.Members.Latest().Members {
		if keepsPromise(wanted, records[m.Name], now) {
			k.Agents.Arm(m.Name, order)
		}
		isMissing := func(bucket string) bool { return wanted.Covers(bucket, now) && !records[m.Name].Covers(bucket, now) }
		if !isNew && m.Membership == cluster.Active && slices.ContainsFunc(wanted.Buckets, isMissing) {
			unfenced = append(unfenced, m.Name)
		}
	}
	k.unfenced.Store(&unfenced)
	return err
}

func (k *Keeper) readPolicy(ctx context.Context, now time.Time) (p policy, err error) {
	p = policy{settings: k.AutoFailover(), halfIsEnough: k.Shared, now: now}
	if p.settings.Mode == cluster.AutoFailoverOn && k.Members.AllWithAgents() {
		if p.buckets, err = k.Buckets.List(ctx); err != nil {
			return p, err
		}
	}
	for _, n := range k.Members.Directory().Nodes {
		member, _ := k.Members.Member(n.Name)
		if n.Agent = member.Agent; member.Membership == cluster.Active {
			p.active = append(p.active, n)
		} else if k.Members.Latest().Healing.Expects(n.Name) {
			p.expected = append(p.expected, n)
		}
	}
	if window := k.Maintenance.Now(); window != nil {
		p.windowEnd = window.Until
	}
	return p, nil
}

// record stores what is known about the agents' fences, if that has changed.
func (k *Keeper) record(ctx context.Context) error {
	var agents []agent
	for _, m := range k.Members.Latest().Members {
		if peer, hasAgent := k.Agents.Peer(m.Name); hasAgent {
			agents = append(agents, agent{m.Name, peer.State == remote.Connected, k.Agents.Armed(m.Name) >= k.since})
		}
	}
	stored := k.Members.Latest().Fences
	next := nextRecords(stored, k.wanted, agents)
	if maps.EqualFunc(next, stored, isSame) {
		return nil
	}
	return k.Members.Change(ctx, func(doc *catalog.ClusterDocument) error {
		doc.Fences = next
		return nil
	})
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

// LiftOn is like [Keeper.Lift] for the given nodes, whether or not they have reported a fence yet.
// It returns those that have agents.
func (k *Keeper) LiftOn(ctx context.Context, bucket string, names []string) (asked []string, err error) {
	asked = lists.Keep(names, func(node string) bool { _, hasAgent := k.Agents.Peer(node); return hasAgent })
	return asked, k.lift(ctx, bucket, asked)
}

func (k *Keeper) lift(ctx context.Context, bucket string, names []string) error {
	ctx, cancel := context.WithTimeout(ctx, liftTimeout)
	defer cancel()
	_, err := engineconn.OnNodes(names, "lifting the fence", func(node string) (struct{}, error) {
		return struct{}{}, k.liftFrom(ctx, bucket, node)
	})
	return err
}

func (k *Keeper) liftFrom(ctx context.Context, bucket, node string) (err error) {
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
