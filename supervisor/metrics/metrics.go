// Package metrics exports the processes and supervisors of a system to Prometheus: how many
// processes of each kind are alive, how often supervisors restarted one or gave up, and how many
// callbacks and goroutines of dead processes are still running.
//
// It is a separate package so that programs without Prometheus do not depend on it.
//
//	events := actors.NewBus[supervisor.Event]() // for the Events of every supervisor.Spec
//	collector, err := metrics.New(ctx, system, events)
//	err = registerer.Register(collector)
//
// To register several systems with one registerer, tell them apart with
// prometheus.WrapRegistererWith.
package metrics

import (
	"context"
	"maps"
	"strings"
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/supervisor"
)

var (
	processesDesc = prometheus.NewDesc("shearpin_actor_processes",
		"Living processes, by kind.", []string{"kind"}, nil)
	restartsDesc = prometheus.NewDesc("shearpin_actor_restarts_total",
		"Restarts of processes by their supervisors, by kind.", []string{"kind"}, nil)
	giveUpsDesc = prometheus.NewDesc("shearpin_actor_give_ups_total",
		"Supervisors that gave up after too many restarts.", nil, nil)
	lingeringDesc = prometheus.NewDesc("shearpin_actor_lingering",
		"Callbacks and goroutines of dead processes that are still running.", nil, nil)
)

// Collector is a prometheus.Collector for one system. Safe for concurrent use. It counts while the
// system is open and need not be stopped; unregister it yourself.
type Collector struct {
	system *actors.System

	mu       sync.Mutex
	restarts map[string]uint64
	giveUps  uint64
}

// New starts counting the supervisor events published on the events bus. It adds a process of kind
// "metrics" to the system. The kinds given to actors.WithKind become label values, so use only a
// few different ones.
func New(ctx context.Context, system *actors.System, events *actors.Bus[supervisor.Event]) (*Collector, error) {
	c := &Collector{system: system, restarts: map[string]uint64{}}
	// The process gets no messages. Counting happens in the publisher's goroutine, so nothing is
	// lost or delayed.
	pid, err := system.Start(ctx, &counting{}, actors.WithKind("metrics"))
	if err != nil {
		return nil, err
	}
	events.Forward(pid, func(e supervisor.Event) any {
		c.count(e)
		return nil
	})
	return c, nil
}

// counting is the process that owns the subscription.
type counting struct{ actors.Base }

func (c *Collector) count(e supervisor.Event) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case e.Kind == supervisor.ChildStarted && e.Incarnation > 1:
		c.restarts[e.PID.Kind()]++
	case e.Kind == supervisor.GaveUp:
		c.giveUps++
	}
}

// Describe implements prometheus.Collector.
func (c *Collector) Describe(out chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{processesDesc, restartsDesc, giveUpsDesc, lingeringDesc} {
		out <- d
	}
}

// Collect implements prometheus.Collector.
func (c *Collector) Collect(out chan<- prometheus.Metric) {
	processes := map[string]uint64{}
	for _, pid := range c.system.Processes() {
		processes[pid.Kind()]++
	}
	c.mu.Lock()
	restarts, giveUps := maps.Clone(c.restarts), c.giveUps
	c.mu.Unlock()
	byKind := func(desc *prometheus.Desc, kind prometheus.ValueType, values map[string]uint64) {
		for name, n := range values {
			out <- prometheus.MustNewConstMetric(desc, kind, float64(n), strings.ToValidUTF8(name, "�"))
		}
	}
	byKind(processesDesc, prometheus.GaugeValue, processes)
	byKind(restartsDesc, prometheus.CounterValue, restarts)
	out <- prometheus.MustNewConstMetric(giveUpsDesc, prometheus.CounterValue, float64(giveUps))
	out <- prometheus.MustNewConstMetric(lingeringDesc, prometheus.GaugeValue, float64(c.system.Lingering()))
}
