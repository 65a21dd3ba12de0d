// Package inspect shows the state of a cluster, and changes nothing.
package inspect

import (
	"context"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
)

// View shows a cluster.
type View struct {
	*orchestrator.Control
	Outlook *planner.Outlook
	Meter   *meter
	Log     *eventLog
}

// New returns the view of a cluster. Its log keeps the last events, up to the given number.
func New(c *orchestrator.Control, events int) *View {
	v := &View{Control: c, Outlook: planner.NewOutlook(c.System), Log: newEventLog(events)}
	v.Meter = newMeter(c.Snapshot.Look, c.Maintenance, func() *cluster.AutoFailoverDecision { return c.AutoFailover().Decision },
		v.NodeStatuses, c.Members.FailedOver)
	return v
}

// observer keeps the event log and the metrics subscribed as long as it runs. It gets no messages: events are recorded right when
// they are published, so none is lost and nothing waits. It is not supervised and cannot make anything fail.
type observer struct{ actors.Base }

// Observe starts to record the cluster's events.
func (v *View) Observe(ctx context.Context) error {
	pid, err := v.System.Start(ctx, &observer{}, actors.WithKind("observer"))
	if err != nil {
		return err
	}
	v.Events.Forward(pid, func(event cluster.Event) any {
		for _, entry := range logged(event) {
			v.Log.add(entry)
		}
		v.Meter.event(event)
		return nil
	})
	v.ReplicationEvents.Forward(pid, func(event dcp.Event) any {
		for _, entry := range loggedReplication(event) {
			v.Log.add(entry)
		}
		return nil
	})
	return nil
}
