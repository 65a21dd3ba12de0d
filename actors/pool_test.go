package actors

import (
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func (p *pool) resting() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.idle
}

// Everything scheduled runs once, all of it concurrently if necessary; only a few goroutines stay,
// and they are reused.
func TestPool(t *testing.T) {
	p := newPool()
	for range 3 {
		var all, entered sync.WaitGroup
		entered.Add(50)
		for range 50 {
			all.Add(1)
			p.Schedule(func() {
				defer all.Done()
				entered.Done()
				entered.Wait() // for the others, so all need their own goroutine
			})
		}
		all.Wait()
		require.Eventually(t, func() bool { return p.resting() == p.limit }, 10*time.Second, time.Millisecond)
	}
	before := runtime.NumGoroutine()
	for range 1000 {
		done := make(chan struct{})
		p.Schedule(func() { close(done) })
		<-done
	}
	require.LessOrEqual(t, runtime.NumGoroutine(), before)
	p.close()
	require.Zero(t, p.resting())
	ran := make(chan struct{})
	p.Schedule(func() { close(ran) })
	<-ran
	require.Zero(t, p.resting())
}

// A goroutine that was woken for one function may stand in for another. Even so, no function waits
// behind one that blocks.
func TestPoolRunsWhatABlockedFunctionHasScheduled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPool()
		defer p.close()
		var all sync.WaitGroup
		var hop func(left int)
		hop = func(left int) {
			if left == 0 {
				all.Done()
				return
			}
			began := make(chan struct{})
			p.Schedule(func() { close(began); hop(left - 1) })
			if left%7 == 0 {
				<-began
			}
		}
		for range 3 {
			all.Add(1)
			p.Schedule(func() { hop(5000) })
		}
		all.Wait()
		synctest.Wait()
		require.Zero(t, p.coming)
		require.Empty(t, p.queue)
	})
}

// A function that ends its goroutine does not affect anything else.
func TestPoolSurvivesGoexit(t *testing.T) {
	p := newPool()
	for range 3 * p.limit {
		done := make(chan struct{})
		p.Schedule(func() {
			defer close(done)
			runtime.Goexit()
		})
		<-done
	}
	require.Zero(t, p.resting())
	ran := make(chan struct{})
	p.Schedule(func() { close(ran) })
	<-ran
	require.Eventually(t, func() bool { return p.resting() == 1 }, 10*time.Second, time.Millisecond)
	p.close()
}

// A system that is dropped without Close is collected, and its goroutines end.
func TestAnUnreferencedSystemLeaksNoGoroutines(t *testing.T) {
	var p *pool
	func() {
		s := NewSystem(Options{})
		p = s.dispatcher.(*pool)
		pid, err := s.Start(t.Context(), Base{})
		require.NoError(t, err)
		require.NoError(t, pid.Stop(t.Context(), nil))
		require.Eventually(t, func() bool { return p.resting() > 0 }, 10*time.Second, time.Millisecond)
	}()
	require.Eventually(t, func() bool {
		runtime.GC()
		return p.resting() == 0
	}, 10*time.Second, time.Millisecond)
}
