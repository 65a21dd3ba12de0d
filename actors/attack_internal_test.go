package actors

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Tables returns the sizes of the system's tables: names, and processes that have not finished
// their exit.
func (s *System) Tables() (names, enrolled int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.names), s.processes.n
}

// Relations returns the sizes of the process's tables: watchers and callers, links, and
// what it owns.
func (p *PID) Relations() [3]int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return [3]int{p.watchers.n, p.links.n, p.owned.n}
}

// dying marks a process dead without finishing its exit, so that a test can look at the
// moment in between.
func dying(t *testing.T, p *PID, reason error) {
	t.Helper()
	p.mu.Lock()
	require.True(t, p.markDead(reason))
	p.mu.Unlock()
}

func startActing(t *testing.T, s *System, opts ...StartOption) *PID {
	t.Helper()
	p, err := s.Start(t.Context(), funcRunner{}, opts...)
	require.NoError(t, err)
	return p
}

func linkInternally(t *testing.T, a, b *PID) {
	t.Helper()
	_, err := a.Call(t.Context(), func(c *Context) { c.Link(b) })
	require.NoError(t, err)
}

// After Unlink the other's death sends no signal, even if it is already dying and has begun to tell
// its links.
func TestUnlinkFromADyingProcess(t *testing.T) {
	s := NewSystem(Options{})
	p, other, victim := startActing(t, s), startActing(t, s), startActing(t, s)
	linkInternally(t, p, other) // so that p's list is the longer one
	linkInternally(t, p, victim)
	dying(t, victim, Killed)
	k, ok := next(victim, &victim.links)
	require.True(t, ok)
	p.context.Unlink(victim)
	require.False(t, k.cut(victim, false))
	require.True(t, p.Alive())
	require.Equal(t, [3]int{0, 1, 0}, p.Relations())
	finishExits(victim)
	require.NoError(t, s.Close(t.Context()))
}

// A dead process whose callback is still running cannot cut a link whose signal is still to come.
func TestADeadProcessCannotUnlink(t *testing.T) {
	s := NewSystem(Options{})
	p, victim := startActing(t, s), startActing(t, s)
	linkInternally(t, p, victim)
	dying(t, victim, Killed)
	victim.context.Unlink(p)
	finishExits(victim)
	require.Equal(t, Killed, p.Reason())
	require.NoError(t, s.Close(t.Context()))
}

// Monitoring a process that is dying gives NoProcess at once; its name is free by then.
func TestNameOfADyingProcessIsFree(t *testing.T) {
	s := NewSystem(Options{})
	victim := startActing(t, s, WithName("x"))
	dying(t, victim, Killed)
	require.Nil(t, s.Whereis("x"))
	second := startActing(t, s, WithName("x"))
	require.Same(t, second, s.Whereis("x"))
	finishExits(victim)
	require.Same(t, second, s.Whereis("x"))
	require.NoError(t, s.Close(t.Context()))
}

// starting starts a process whose Init ends by killing its starter: the start succeeds and the
// starter dies at the same moment.
type starting struct {
	Base
	starter *PID
}

func (s starting) Init(*Context) error {
	s.starter.Kill()
	return nil
}

// A start by a process that dies while waiting fails, whichever of the two is noticed first.
func TestStartFailsIfTheStarterIsDying(t *testing.T) {
	s := NewSystem(Options{})
	for range 200 {
		starter := startActing(t, s)
		pids, errs := make(chan *PID, 1), make(chan error, 1)
		_, err := starter.Call(t.Context(), func(c *Context) {
			pid, err := c.Start(starting{starter: c.Self()}, WithName("x"))
			pids <- pid
			errs <- err
		})
		require.ErrorIs(t, err, Killed)
		require.Nil(t, <-pids)
		require.ErrorIs(t, <-errs, Killed)
		require.Nil(t, s.Whereis("x"))
	}
	require.NoError(t, s.Close(t.Context()))
}

// Pending continuations are dropped when a process dies.
func TestADeadProcessRunsNoContinuation(t *testing.T) {
	s := NewSystem(Options{})
	for _, end := range []func(*Context){
		func(c *Context) { c.Exit(c.Self(), Killed) },
		func(*Context) { panic("x") },
	} {
		p := startActing(t, s)
		_, err := p.Call(t.Context(), func(c *Context) {
			c.Continue("x")
			end(c)
		})
		require.Error(t, err)
		require.Eventually(t, func() bool {
			p.mu.Lock()
			defer p.mu.Unlock()
			return p.state.Load()&running == 0 && p.context.later == nil
		}, 10*time.Second, time.Millisecond)
	}
	require.NoError(t, s.Close(t.Context()))
}
