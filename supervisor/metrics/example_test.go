package metrics_test

import (
	"context"
	"fmt"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/supervisor"
	"github.com/shearpin/shearpin/supervisor/metrics"
)

// Export how many processes of each kind are alive.
func Example() {
	ctx := context.Background()
	sys := actors.NewSystem(actors.Options{})
	defer sys.Close(ctx)
	events := actors.NewBus[supervisor.Event]()
	collector, err := metrics.New(ctx, sys, events)
	check(err)
	registry := prometheus.NewRegistry()
	check(registry.Register(collector))

	idle := func() actors.Process { return actors.Base{} }
	_, err = sys.Start(ctx, supervisor.New(supervisor.Spec{Name: "pool", Events: events, Children: []supervisor.ChildSpec{
		supervisor.Worker("a", idle, actors.WithKind("worker")), supervisor.Worker("b", idle, actors.WithKind("worker")),
	}}))
	check(err)

	families, err := registry.Gather()
	check(err)
	for _, family := range families {
		for _, m := range family.GetMetric() {
			if labels := m.GetLabel(); len(labels) == 1 && labels[0].GetValue() == "worker" {
				fmt.Println(family.GetName(), m.GetGauge().GetValue())
			}
		}
	}
	// Output: shearpin_actor_processes 2
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
