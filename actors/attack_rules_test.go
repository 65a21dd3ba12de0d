package actors_test

import (
	"context"
	"errors"
	"flag"
	"math/rand/v2"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/seeds"
)

// Each test here stresses one rule of doc.go by racing all the operations that could break it.
// Yields vary the timing, never sleeps.

// attacks is the number of rounds per rule.
var attacks = flag.Int("attacks", 60, "how often each rule for processes is attacked")

// attack runs the functions concurrently, each after a few yields.
func attack(rng *rand.Rand, fs ...func()) {
	var wg sync.WaitGroup
	for _, f := range fs {
		yields := rng.IntN(12)
		wg.Go(func() {
			for range yields {
				runtime.Gosched()
			}
			f()
		})
	}
	wg.Wait()
}

func seeded() *rand.Rand { return seeds.Rand() }

// yields yields a few times, inside a callback.
func yields(n int) {
	for range n {
		runtime.Gosched()
	}
}

// calm waits until dead processes have finished their exits and left their callbacks.
func calm(t *testing.T, sys *actors.System, alive int) {
	t.Helper()
	actortest.Eventually(t, func() bool { return sys.Enrolled() == alive && sys.Lingering() == 0 })
}

func finalWorld() world {
	return world{reason: (*actors.PID).Reason, confirmed: func(*actors.PID) int { return 0 }}
}

// historyRecorder is a process that traps exits and records the signals that it receives.
type historyRecorder struct {
	actors.Base
	history []any
}

func (r *historyRecorder) Init(c *actors.Context) error { c.TrapExits(); return nil }

func (r *historyRecorder) HandleCall(c *actors.Context, from actors.From, msg any) error {
	if f, ok := msg.(func(*actors.Context)); ok {
		f(c)
	}
	from.Reply(nil)
	return nil
}

func (r *historyRecorder) HandleInfo(_ *actors.Context, msg any) error {
	r.history = append(r.history, msg)
	return nil
}

func (r *historyRecorder) note(entry any) { r.history = append(r.history, entry) }

func startRecorder(t *testing.T, sys *actors.System) (*historyRecorder, *actors.PID) {
	t.Helper()
	r := &historyRecorder{}
	pid, err := sys.Start(t.Context(), r)
	require.NoError(t, err)
	t.Cleanup(pid.Kill)
	return r, pid
}

// A monitor that is removed while its process dies gives either no Down or one before the removal;
// a monitor that is not removed gives exactly one.
func TestDemonitorUnderStress(t *testing.T) {
	sys, rng := newSystem(t), seeded()
	for range *attacks {
		history, pid := startRecorder(t, sys)
		_, victim := start(t, sys, false)
		n := rng.IntN(8)
		attack(rng,
			victim.Kill,
			func() {
				pid.Send("in between")
				_, err := pid.Call(t.Context(), func(c *actors.Context) {
					var refs []actors.Ref
					for range 10 {
						refs = append(refs, c.Monitor(victim))
						history.note(monitored{refs[len(refs)-1]})
					}
					yields(n)
					for _, ref := range refs[:5] {
						c.Demonitor(ref)
						history.note(demonitored{ref})
					}
				})
				assert.NoError(t, err)
			})
		actortest.AwaitDeath(t, victim)
		calm(t, sys, 1)
		settle2(t, pid)
		require.Empty(t, checkHistory(history.history, true, finalWorld()))
		require.Equal(t, [3]int{}, pid.Relations())
		pid.Kill()
		calm(t, sys, 0)
	}
}

// settle2 returns when the process has handled what was sent to it before, and what it sent to
// itself in doing so.
func settle2(t *testing.T, pid *actors.PID) {
	t.Helper()
	for range 2 {
		_, err := pid.Call(t.Context(), nil)
		require.NoError(t, err)
	}
}

// A link to a dying or dead process gives one Exit, or kills a process that does not trap exits.
func TestLinkToADyingProcessUnderStress(t *testing.T) {
	sys, rng := newSystem(t), seeded()
	for range *attacks {
		history, pid := startRecorder(t, sys)
		_, victim := start(t, sys, false)
		_, brittle := start(t, sys, false)
		attack(rng,
			func() { victim.Exit(errBoom) },
			func() {
				_, err := pid.Call(t.Context(), func(c *actors.Context) { history.note(linked{victim}); c.Link(victim) })
				assert.NoError(t, err)
			},
			func() { brittle.Send(actortest.Func(func(c *actors.Context) error { c.Link(victim); return nil })) },
		)
		actortest.AwaitDeath(t, brittle)
		require.True(t, errors.Is(brittle.Reason(), errBoom) || errors.Is(brittle.Reason(), actors.NoProcess))
		calm(t, sys, 1)
		settle2(t, pid)
		require.Len(t, history.history, 2)
		require.Empty(t, checkHistory(history.history, true, finalWorld()))
		pid.Kill()
		calm(t, sys, 0)
	}
}

// Two linked processes die of different causes while both cut the link, and a third is linked to
// each: the third learns of each death once, with the true reason, and no table leaks.
func TestUnlinkWhileBothProcessesDie(t *testing.T) {
	sys, rng := newSystem(t), seeded()
	for range *attacks {
		history, pid := startRecorder(t, sys)
		_, a := start(t, sys, false)
		_, b := start(t, sys, false)
		link(t, a, b)
		for _, victim := range []*actors.PID{a, b} {
			_, err := pid.Call(t.Context(), func(c *actors.Context) { history.note(linked{victim}); c.Link(victim) })
			require.NoError(t, err)
		}
		cut := func(from, other *actors.PID) func() {
			return func() {
				from.Send(actortest.Func(func(c *actors.Context) error { c.Unlink(other); c.Link(other); c.Unlink(other); return nil }))
			}
		}
		attack(rng, cut(a, b), cut(b, a), func() { a.Exit(errBoom) }, func() { b.Kill() })
		actortest.AwaitDeath(t, a)
		actortest.AwaitDeath(t, b)
		calm(t, sys, 1)
		settle2(t, pid)
		require.Empty(t, checkHistory(history.history, true, finalWorld()))
		for _, dead := range []*actors.PID{a, b, pid} {
			require.Equal(t, [3]int{}, dead.Relations())
		}
		pid.Kill()
		calm(t, sys, 0)
	}
}

// crowd starts processes that trap exits. When they link to or monitor a victim before anybody else
// does, its exit takes longer, and races with the middle of it become likely.
func crowd(t *testing.T, sys *actors.System) (members []*actors.PID, watch, join func(victim *actors.PID)) {
	t.Helper()
	for range 30 {
		_, pid := startRecorder(t, sys)
		members = append(members, pid)
	}
	each := func(f func(*actors.Context)) {
		for _, pid := range members {
			_, err := pid.Call(t.Context(), f)
			require.NoError(t, err)
		}
	}
	watch = func(victim *actors.PID) { each(func(c *actors.Context) { c.Monitor(victim) }) }
	join = func(victim *actors.PID) { each(func(c *actors.Context) { c.Link(victim) }) }
	return members, watch, join
}

// A process that is alive when Unlink has returned does not die of the other's death,
// however close that is.
func TestUnlinkUnderStress(t *testing.T) {
	sys, rng := newSystem(t), seeded()
	members, _, join := crowd(t, sys)
	for range *attacks {
		_, victim := start(t, sys, false)
		_, pid := start(t, sys, false)
		join(victim)
		link(t, pid, victim)
		link(t, pid, members[0]) // the longer list is searched differently
		n := rng.IntN(4)
		safe := make(chan bool, 1)
		pid.Send(actortest.Func(func(c *actors.Context) error {
			defer func() { safe <- c.Self().Alive() }()
			for victim.Alive() {
				runtime.Gosched()
			}
			yields(n)
			c.Unlink(victim)
			return nil
		}))
		attack(rng, func() { victim.Exit(errBoom) })
		actortest.AwaitDeath(t, victim)
		actortest.Eventually(t, func() bool { return len(safe) > 0 || !pid.Alive() })
		calm(t, sys, len(sys.Processes()))
		if len(safe) > 0 && <-safe {
			require.True(t, pid.Alive())
			pid.Kill()
		} else {
			requireReason(t, pid, errBoom)
		}
	}
}

// A dead process that is still in its callback cuts no link and answers no call whose other end has
// yet to learn of the death.
func TestADeadProcessSendsNothingUnderStress(t *testing.T) {
	sys, rng := newSystem(t), seeded()
	_, watch, join := crowd(t, sys)
	alive := len(sys.Processes())
	for range *attacks {
		history, pid := startRecorder(t, sys)
		keeper := &keepingCalls{}
		victim, err := sys.Start(t.Context(), keeper)
		require.NoError(t, err)
		watch(victim)
		join(victim)
		_, err = pid.Call(t.Context(), func(c *actors.Context) { history.note(linked{victim}); c.Link(victim) })
		require.NoError(t, err)
		pending := victim.SendRequest("x")
		n := rng.IntN(4)
		victim.Send(func(c *actors.Context) {
			for c.Self().Alive() {
				runtime.Gosched()
			}
			yields(n)
			c.Unlink(pid)
			for _, from := range keeper.froms {
				from.Reply("too late")
			}
		})
		attack(rng, func() { victim.Exit(errBoom) })
		v, err := pending.Wait(t.Context())
		require.Equal(t, errBoom, err)
		require.Nil(t, v)
		calm(t, sys, alive+1)
		settle2(t, pid)
		require.Empty(t, checkHistory(history.history, true, finalWorld()))
		require.Len(t, history.history, 2)
		pid.Kill()
		calm(t, sys, alive)
	}
}

// keepingCalls keeps the calls it gets, and runs functions.
type keepingCalls struct {
	actors.Base
	froms []actors.From
}

func (k *keepingCalls) HandleCall(_ *actors.Context, from actors.From, _ any) error {
	k.froms = append(k.froms, from)
	return nil
}

func (k *keepingCalls) HandleInfo(c *actors.Context, msg any) error {
	msg.(func(*actors.Context))(c)
	return nil
}

// Whatever one process does to another arrives in order (messages, casts, signals, replies, the
// notification of its death), whatever cuts it short.
func TestSignalOrderUnderStress(t *testing.T) {
	long.Only(t)
	sys, rng := newSystem(t), seeded()
	for range *attacks / 2 {
		history, pid := startRecorder(t, sys)
		victim, err := sys.Start(t.Context(), struct{ *actortest.Probe }{actortest.NewProbe()})
		require.NoError(t, err)
		_, err = pid.Call(t.Context(), func(c *actors.Context) {
			history.note(monitored{c.Monitor(victim)})
			history.note(linked{victim})
			c.Link(victim)
		})
		require.NoError(t, err)
		confirmed := 0 // read after the death, when nothing lingers
		sent := make(chan struct{})
		victim.Send(actortest.Func(func(c *actors.Context) error {
			close(sent)
			for i, dead := 1, 0; dead < 20; i++ {
				if !c.Self().Alive() {
					dead++ // it keeps trying for a while, without effect
				}
				n := numbered{victim, i}
				if i%2 == 0 {
					c.Exit(pid, &numberedSignal{n})
				} else {
					c.Send(pid, n)
				}
				if c.Self().Alive() {
					confirmed = i
				}
			}
			return errBoom
		}))
		<-sent
		attack(rng, func() { victim.Exit(errBoom) })
		actortest.AwaitDeath(t, victim)
		calm(t, sys, 1)
		settle2(t, pid)
		w := finalWorld()
		w.confirmed = func(*actors.PID) int { return confirmed }
		require.Empty(t, checkHistory(history.history, true, w))
		pid.Kill()
		calm(t, sys, 0)
	}
}

// After Kill has returned, the process only finishes its current callback.
func TestAKilledProcessHandlesNoMoreMessages(t *testing.T) {
	sys, rng := newSystem(t), seeded()
	for range *attacks {
		_, pid := start(t, sys, false)
		var killed atomic.Bool
		late := 0 // read when nothing lingers
		release := stuck(pid, nothing)
		for range 200 {
			pid.Send(actortest.Func(func(*actors.Context) error {
				if killed.Load() {
					late++
				}
				runtime.Gosched()
				return nil
			}))
		}
		release()
		attack(rng, func() { pid.Kill(); killed.Store(true) })
		calm(t, sys, 0)
		require.LessOrEqual(t, late, 1)
	}
}

// Any process that learns of a death finds the name free, unless another such process has taken it.
func TestNameRegistrationUnderStress(t *testing.T) {
	sys, rng := newSystem(t), seeded()
	for range *attacks {
		_, victim := start(t, sys, false, actors.WithName("x"))
		var mu sync.Mutex
		var winners []*actors.PID
		var losses []error
		heard := func() {
			assert.NotSame(t, victim, sys.Whereis("x"))
			pid, err := sys.Start(context.Background(), actortest.NewProbe(), actors.WithName("x"))
			mu.Lock()
			defer mu.Unlock()
			if err == nil {
				winners = append(winners, pid)
			} else {
				losses = append(losses, err)
			}
		}
		byDown, err := sys.Start(t.Context(), &listener{on: heard})
		require.NoError(t, err)
		_, err = byDown.Call(t.Context(), victim)
		require.NoError(t, err)
		byExit := &linkingListener{listener{on: heard}}
		byExitPID, err := sys.Start(t.Context(), byExit)
		require.NoError(t, err)
		_, err = byExitPID.Call(t.Context(), victim)
		require.NoError(t, err)
		lateListener, err := sys.Start(t.Context(), &listener{on: heard})
		require.NoError(t, err)
		attack(rng,
			victim.Kill,
			func() { <-victim.Done(); heard() },
			func() {
				_, err := victim.Call(context.Background(), actortest.Func(waitForDeath))
				assert.Error(t, err)
				heard()
			},
			func() {
				for victim.Alive() {
					runtime.Gosched()
				}
				heard()
			},
			func() { _, err := lateListener.Call(t.Context(), victim); assert.NoError(t, err) },
		)
		actortest.Eventually(t, func() bool { mu.Lock(); defer mu.Unlock(); return len(winners)+len(losses) == 6 })
		require.Len(t, winners, 1)
		require.Same(t, winners[0], sys.Whereis("x"))
		for _, err := range losses {
			var taken *actors.AlreadyStartedError
			require.ErrorAs(t, err, &taken)
			require.Same(t, winners[0], taken.PID)
		}
		for _, pid := range sys.Processes() {
			pid.Kill()
		}
		calm(t, sys, 0)
	}
}

func waitForDeath(c *actors.Context) error {
	<-c.Ctx().Done()
	return nil
}

// linkingListener is a hearer that links instead of monitoring.
type linkingListener struct{ listener }

func (*linkingListener) Init(c *actors.Context) error { c.TrapExits(); return nil }

func (l *linkingListener) HandleCall(c *actors.Context, from actors.From, msg any) error {
	c.Link(msg.(*actors.PID))
	from.Reply(nil)
	return nil
}

// Callers give up at any moment, and their calls are answered twice and in any order: each gets its
// own reply or its own error, and late replies are dropped.
func TestLateRepliesUnderStress(t *testing.T) {
	sys, rng := newSystem(t), seeded()
	var mu sync.Mutex
	var kept []func()
	pid := startAnswering(t, sys, func(_ *actors.Context, from actors.From, msg any) error {
		mu.Lock()
		defer mu.Unlock()
		kept = append(kept, func() { from.Reply(msg) })
		return nil
	})
	done := make(chan struct{})
	var repliers sync.WaitGroup
	for seed := range uint64(2) {
		rng := rand.New(rand.NewPCG(seed, 3))
		repliers.Go(func() {
			for {
				select {
				case <-done:
					return
				default:
				}
				mu.Lock()
				if n := len(kept); n > 0 {
					i := max(0, n-1-rng.IntN(6))
					reply := kept[i]
					mu.Unlock()
					reply()
					continue
				}
				mu.Unlock()
				runtime.Gosched()
			}
		})
	}
	answered, gaveUp := 0, 0
	// On a busy machine, one side may win many races in a row.
	for caller := 0; caller < *attacks || answered == 0 || gaveUp == 0; caller++ {
		var callers sync.WaitGroup
		for i := range 4 {
			yield := rng.IntN(40)
			own := [2]int{caller, i}
			callers.Go(func() {
				ctx, cancel := context.WithCancelCause(context.Background())
				go func() { yields(yield); cancel(errBoom) }()
				v, err := pid.Call(ctx, own)
				mu.Lock()
				defer mu.Unlock()
				if err == nil {
					answered++
					assert.Equal(t, own, v)
				} else {
					gaveUp++
					assert.ErrorIs(t, err, errBoom)
					assert.Nil(t, v)
				}
			})
		}
		callers.Wait()
	}
	close(done)
	repliers.Wait()
	require.Equal(t, [3]int{}, pid.Relations())
}

// A process that calls or stops itself gets an error at once, regardless of its state.
func TestSelfCallsUnderStress(t *testing.T) {
	sys, rng := newSystem(t), seeded()
	for range *attacks {
		_, pid := start(t, sys, false)
		n := rng.IntN(6)
		errs := make(chan error, 3)
		pid.Send(actortest.Func(func(c *actors.Context) error {
			yields(n)
			_, err := c.Call(context.Background(), pid, "x")
			errs <- err
			_, err = pid.Call(c.Ctx(), "x")
			errs <- err
			errs <- pid.Stop(c.Ctx(), nil)
			return nil
		}))
		attack(rng, pid.Kill, func() { pid.Send("x") })
		calm(t, sys, 0)
		if len(errs) == 0 {
			continue // killed before it began
		}
		for range 3 {
			require.ErrorIs(t, <-errs, actors.ErrCallingSelf)
		}
	}
}
