package actors_test

import (
	"runtime"
	"testing"
	"weak"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
)

func unlink(t testing.TB, by, target *actors.PID) {
	t.Helper()
	actortest.Do(t, by, func(c *actors.Context) error {
		c.Unlink(target)
		return nil
	})
}

func TestLinkedProcessesDieTogether(t *testing.T) {
	sys := newSystem(t)
	for _, reason := range []error{errBoom, actors.Shutdown, actors.Killed} {
		_, a := start(t, sys, false)
		_, b := start(t, sys, false)
		probe, c := start(t, sys, true)
		link(t, a, b)
		link(t, c, b)
		a.Exit(reason)
		requireReason(t, b, reason)
		probe.Expect(t, actors.Exit{PID: b, Reason: reason})
		require.True(t, c.Alive())
	}
}

// A dying process notifies its children before its parent, regardless of the order of the links.
// Otherwise a supervisor that restarts it would find them still alive and holding their names. Here
// the signal kills all of them, in the order in which they are notified.
func TestChildrenAreNotifiedBeforeTheParent(t *testing.T) {
	sys := newSystem(t)
	_, top := start(t, sys, false)
	var middle, below *actors.PID
	actortest.Do(t, top, func(c *actors.Context) (err error) {
		middle, err = c.StartLink(actortest.NewProbe())
		return err
	})
	actortest.Do(t, middle, func(c *actors.Context) (err error) {
		below, err = c.StartLink(actortest.NewProbe())
		return err
	})
	observer, by := start(t, sys, false)
	down := func(pid *actors.PID) actors.Down {
		return actors.Down{Ref: monitor(t, by, pid), PID: pid, Reason: actors.Killed}
	}
	lastly, first, then := down(top), down(middle), down(below)
	middle.Kill()
	observer.Expect(t, first, then, lastly)
}

func TestNormalExitDoesNotKillLinks(t *testing.T) {
	sys := newSystem(t)
	_, a := start(t, sys, false)
	_, b := start(t, sys, false)
	trapping, c := start(t, sys, true)
	link(t, a, b)
	link(t, a, c)
	actortest.Crash(t, a, actors.Normal)
	trapping.Expect(t, actors.Exit{PID: a, Reason: actors.Normal})
	settle(t, b)
}

// Two processes have one link, however often and from whichever side it is made; a link to oneself
// does nothing.
func TestLinkTwice(t *testing.T) {
	sys := newSystem(t)
	probe, a := start(t, sys, true)
	_, b := start(t, sys, true)
	link(t, a, b)
	link(t, a, b)
	link(t, b, a)
	link(t, a, a)
	b.Kill()
	probe.Expect(t, actors.Exit{PID: b, Reason: actors.Killed})
	settle(t, a)
	probe.Expect(t, actors.Exit{PID: b, Reason: actors.Killed})
}

func TestUnlink(t *testing.T) {
	sys := newSystem(t)
	probe, a := start(t, sys, true)
	for _, side := range []int{0, 1} {
		_, b := start(t, sys, false)
		link(t, a, b)
		if side == 0 {
			unlink(t, a, b)
		} else {
			unlink(t, b, a)
		}
		unlink(t, a, b)
		actortest.Crash(t, b, errBoom)
	}
	// This is the last step of an exit: by then the links have been told.
	actortest.Eventually(t, func() bool { return sys.Enrolled() == 1 })
	settle(t, a)
	require.Empty(t, probe.Received())
}

func TestLinkToADeadProcess(t *testing.T) {
	sys := newSystem(t)
	_, gone := start(t, sys, false)
	gone.Kill()
	probe, trapping := start(t, sys, true)
	link(t, trapping, gone)
	probe.Expect(t, actors.Exit{PID: gone, Reason: actors.NoProcess})

	_, plain := start(t, sys, false)
	plain.Send(actortest.Func(func(c *actors.Context) error { c.Link(gone); return nil }))
	requireReason(t, plain, actors.NoProcess)
}

// A chain of links longer than any stack dies from end to end.
func TestLongChainOfLinks(t *testing.T) {
	sys := newSystem(t)
	const length = 5000
	first, err := sys.Start(t.Context(), actortest.NewProbe())
	require.NoError(t, err)
	last := first
	for range length {
		next, err := sys.Start(t.Context(), actortest.NewProbe())
		require.NoError(t, err)
		link(t, last, next)
		last = next
	}
	first.Exit(errBoom)
	requireReason(t, last, errBoom)
	actortest.Eventually(t, func() bool { return len(sys.Processes()) == 0 })
}

// respawner starts its own successor as often as it is told to, and ends.
type respawner struct {
	actors.Base
	left int
	last chan *actors.PID
}

func (r *respawner) HandleInfo(c *actors.Context, msg any) error {
	if r.left == 0 {
		r.last <- c.Self()
		return nil
	}
	pid, err := c.StartLink(&respawner{left: r.left - 1, last: r.last})
	if err != nil {
		return err
	}
	c.Send(pid, msg)
	return actors.Normal
}

// Dead ancestors are forgotten: a process that is replaced by its own child again and again does
// not grow.
func TestDeadAncestorsAreNotRetained(t *testing.T) {
	sys := newSystem(t)
	r := &respawner{left: 3, last: make(chan *actors.PID, 1)}
	ancestor := func() weak.Pointer[actors.PID] {
		first, err := sys.Start(t.Context(), r)
		require.NoError(t, err)
		first.Send("go on")
		return weak.Make(first)
	}()
	last := <-r.last
	actortest.Eventually(t, func() bool {
		runtime.GC()
		return ancestor.Value() == nil
	})
	require.True(t, last.Alive())
}
