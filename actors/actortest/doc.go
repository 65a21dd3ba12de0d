// Package actortest provides helpers for testing processes: a [Probe] that records its messages and
// runs functions on request, a [Clock] that is advanced manually, [Elapse] for virtual time,
// [Eventually] to wait for a condition without sleeping, [State] and [Replace] to access a
// process's state, [NewSystem] and [NoLeaks], and a [Simulation] that runs processes in an order
// derived from a seed.
//
// A test of two processes and a timer:
//
//	clock := actortest.NewClock(time.Unix(0, 0))
//	sys := actortest.NewSystem(t, actors.Options{Clock: clock})
//	probe := actortest.NewProbe()
//	pid := probe.Start(t, sys)
//	actortest.Do(t, pid, func(c *actors.Context) error {
//		c.SendAfter(time.Minute, "tick")
//		return nil
//	})
//	clock.Advance(time.Minute)
//	probe.Await(t, "tick")
package actortest
