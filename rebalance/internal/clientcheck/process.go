package clientcheck

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

// Name is the name of the process.
const Name = "client_check"

// Options configure a [Checker].
type Options struct {
	// Ports returns the ports to check, and whether their nodes are up. It must not block.
	Ports func() map[Port]bool
	Dial  func(ctx context.Context, network, addr string) (net.Conn, error)
	// TLS returns the manager's own settings for TLS with engines. The field is nil if clients
	// don't use TLS.
	TLS func() (*tls.Config, error)
	Log *slog.Logger
}

// Checker keeps checking the ports while its process runs.
type Checker struct {
	Options

	latest atomic.Pointer[Report]
}

// Report returns the current findings, which the caller must not modify. It may be called from any
// goroutine.
func (c *Checker) Report() Report {
	if latest := c.latest.Load(); latest != nil {
		return *latest
	}
	return Report{}
}

// Process returns the process that makes the attempts.
func (c *Checker) Process() actors.Process { return &process{Checker: c, machine: machine{}} }

type process struct {
	actors.Base
	*Checker

	machine machine
}

// tickInterval is how often we look for new client ports to check, and for nodes that have come
// back up.
const tickInterval = time.Second

type (
	tick      struct{}
	attempted struct {
		port   Port
		result result
	}
)

func (p *process) Init(c *actors.Context) error {
	c.SendAfter(tickInterval, tick{})
	return nil
}

func (p *process) HandleInfo(c *actors.Context, msg any) error {
	now := c.Clock().Now()
	switch m := msg.(type) {
	case tick:
		c.SendAfter(tickInterval, tick{})
		for _, port := range p.machine.due(p.Ports(), now) {
			c.Go(func(ctx context.Context) any { return attempted{port, p.try(ctx, port)} })
		}
	case attempted:
		p.machine.handleResult(m.port, m.result, now)
	default:
		return p.Base.HandleInfo(c, msg)
	}
	p.publish(p.machine.report(now))
	return nil
}

// publish replaces the report, and logs the problems that are new in it.
func (p *process) publish(next Report) {
	for _, problem := range next.Problems {
		if !slices.ContainsFunc(p.Report().Problems, func(known cluster.HealthProblem) bool { return known.Text == problem.Text }) {
			p.Log.Warn("clients_cannot_connect", "kind", string(problem.Kind), "problem", problem.Text)
		}
	}
	p.latest.Store(&next)
}
