package maintenance

import (
	"context"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

// Name is the name of the process.
const Name = "maintenance"

const (
	// checkInterval is how often to check whether a window has ended. A single long timer would
	// fire late if the host was suspended meanwhile.
	checkInterval = time.Minute
	// eraseTimeout limits the write that erases an expired window.
	eraseTimeout = 5 * time.Second
)

// check makes the process look at the window.
type check struct{}

type process struct {
	actors.Base
	*Window
	// announced is the window that was open at the last check, if any.
	announced *cluster.Maintenance
	timer     actors.Timer
}

// Process returns the process that logs and publishes the window's changes.
func (w *Window) Process() actors.Process { return &process{Window: w} }

// Announce waits until the last [Window.Save] has been logged and published.
func (w *Window) Announce(ctx context.Context) error {
	_, err := w.System.Whereis(Name).Call(ctx, check{})
	return err
}

func (p *process) Init(c *actors.Context) error {
	if p.check(c); p.announced == nil {
		p.Ended()
	}
	return nil
}

func (p *process) HandleCall(c *actors.Context, from actors.From, _ any) error {
	p.check(c)
	from.Reply(nil)
	return nil
}

func (p *process) HandleInfo(c *actors.Context, _ any) error {
	p.check(c)
	return nil
}

func (p *process) check(c *actors.Context) {
	before, now := p.announced, p.Now()
	p.announced = now
	p.timer.Stop()
	if now != nil {
		p.timer = c.SendAfter(min(time.Until(now.Until), checkInterval), check{})
	}
	switch {
	case now == before:
	case now != nil:
		p.Log.Warn("maintenance_started", "until", now.Until, "who", now.Who, "reason", now.Reason)
		p.Events.Publish(cluster.MaintenanceStarted{Maintenance: *now})
	default:
		p.Log.Info("maintenance_ended")
		p.Events.Publish(cluster.MaintenanceEnded{At: c.Clock().Now()})
		p.Ended()
		c.Go(func(ctx context.Context) any {
			ctx, cancel := context.WithTimeout(ctx, eraseTimeout)
			defer cancel()
			if err := p.erase(ctx, before); err != nil {
				p.Log.Warn("maintenance_not_saved", "err", err)
			}
			return nil
		})
	}
}
