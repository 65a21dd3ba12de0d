package embedding

import (
	"context"
	"log/slog"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/shearpin/shearpin/rebalance"
)

// Want gives a [Reconciler] the nodes that the cluster should have. The sender gets [Converged]
// once it has them, and is healthy and balanced.
type Want []rebalance.Node

// Converged is the response to [Want].
type Converged struct{}

// Reconciler is an actor that keeps a cluster on the wanted nodes. It remembers nothing else, so a
// new one can take over at any time.
type Reconciler struct {
	Cluster *rebalance.Cluster
	Log     *slog.Logger

	want  Want
	asker *actor.PID
	timer *time.Timer
}

// tick comes from the actor's own timer, because Proto.Actor's receive timeout has a data race.
type tick struct{}

// Receive takes a step when the wanted nodes change, and another after each second.
func (r *Reconciler) Receive(c actor.Context) {
	switch msg := c.Message().(type) {
	case Want:
		r.want, r.asker = msg, c.Sender()
	case tick:
	case *actor.Stopping, *actor.Restarting:
		r.stopTimer()
		return
	default:
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	switch result, err := r.Cluster.Reconcile(ctx, r.want); {
	case err != nil:
		r.Log.Warn("not_converged", "err", err)
	case result.Loss != nil:
		r.Log.Error("consent_needed", "loss", result.Loss)
	case !result.Converged:
		r.Log.Info("not_converged", "waiting", result.Waiting)
	case r.asker != nil:
		c.Send(r.asker, Converged{})
		r.asker = nil
	}
	r.stopTimer()
	root, self := c.ActorSystem().Root, c.Self()
	r.timer = time.AfterFunc(time.Second, func() { root.Send(self, tick{}) })
}

func (r *Reconciler) stopTimer() {
	if r.timer != nil {
		r.timer.Stop()
	}
}
