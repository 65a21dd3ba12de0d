package embedding

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/shearpin/shearpin/rebalance"
)

// Want gives a [Reconciler] the nodes that the cluster should have. The sender gets [Converged] once it has them, and is healthy and balanced.
type Want []rebalance.Node

// Converged is the response to [Want].
type Converged struct{}

// Reconciler is an actor that keeps a cluster on the wanted nodes. It remembers nothing else, so a new one can take over at any time.
type Reconciler struct {
	Cluster *rebalance.Cluster
	Log     *slog.Logger

	want  Want
	asker *actor.PID
}

// Receive takes a step when the wanted nodes change, and another after each second.
func (r *Reconciler) Receive(c actor.Context) {
	switch msg := c.Message().(type) {
	case Want:
		r.want, r.asker = msg, c.Sender()
	case *actor.ReceiveTimeout:
	default:
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	if err := r.step(ctx); err != nil {
		r.Log.Info("not_converged", "err", err)
	} else if r.asker != nil {
		c.Send(r.asker, Converged{})
		r.asker = nil
	}
	c.SetReceiveTimeout(time.Second)
}

// step brings the cluster closer to the wanted nodes. It returns nil if it is there.
func (r *Reconciler) step(ctx context.Context) error {
	status, err := r.Cluster.Status(ctx)
	if err != nil {
		return err
	}
	if status.State != rebalance.Idle {
		return fmt.Errorf("the manager is %s", status.State)
	}
	if err := r.move(ctx, status); err != nil {
		return err
	}
	var remove []string
	for _, member := range status.Members {
		switch {
		case r.index(member.Name) < 0:
			remove = append(remove, member.Name)
		case member.Membership == rebalance.FailedOver:
			err = errors.Join(err, r.Cluster.AddBack(ctx, member.Name))
		}
	}
	for _, node := range r.want {
		if !slices.ContainsFunc(status.Members, func(m rebalance.Member) bool { return m.Name == node.Name }) {
			err = errors.Join(err, r.Cluster.AddNode(ctx, node))
		}
	}
	if err != nil {
		return err
	}
	return r.balance(ctx, remove)
}

// move follows nodes to their new addresses, and fails over those that are down and won't return with their data.
func (r *Reconciler) move(ctx context.Context, status rebalance.Status) error {
	edits := map[string]rebalance.NodeEdit{}
	for _, member := range status.Members {
		if i := r.index(member.Name); i >= 0 && (r.want[i].Addr != member.Addr || r.want[i].Agent != member.Agent) {
			edits[member.Name] = rebalance.NodeEdit{Addr: r.want[i].Addr, Agent: &r.want[i].Agent}
		}
	}
	err := r.Cluster.EditNodes(ctx, edits)
	var another *rebalance.AnotherEngineError
	var lost []string
	for i, member := range status.Members {
		replaced := errors.As(err, &another) && another.Node == member.Name
		if member.Membership == rebalance.Active && status.Nodes[i].Gone() && (replaced || r.index(member.Name) < 0) {
			lost = append(lost, member.Name)
		}
	}
	if len(lost) > 0 { // a failover that could lose data is refused
		_, refused := r.Cluster.Failover(ctx, rebalance.FailoverRequest{Nodes: lost})
		return errors.Join(err, refused, fmt.Errorf("lost: %v", lost))
	}
	return err
}

// balance starts a rebalance if one is needed and no node has a problem.
func (r *Reconciler) balance(ctx context.Context, remove []string) error {
	unmet, err := r.Cluster.Unmet(ctx, rebalance.Healthy, rebalance.Balanced)
	if err != nil || len(unmet)+len(remove) == 0 {
		return err
	}
	needed := len(remove) > 0 || slices.ContainsFunc(unmet, func(u rebalance.Unmet) bool { return u.Condition == rebalance.Balanced })
	if needed && !slices.ContainsFunc(unmet, func(u rebalance.Unmet) bool { return u.Node != "" }) {
		_, err = r.Cluster.Rebalance(ctx, rebalance.Request{Remove: remove})
	}
	return errors.Join(err, fmt.Errorf("to remove: %v, unmet: %v", remove, unmet))
}

func (r *Reconciler) index(name string) int {
	return slices.IndexFunc(r.want, func(n rebalance.Node) bool { return n.Name == name })
}
