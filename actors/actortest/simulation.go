package actortest

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"sync"
	"testing/synctest"

	"github.com/shearpin/shearpin/actors"
)

// Simulation is a dispatcher that runs the processes of a system one at a time, in an order that
// depends only on a seed and the program: the same seed gives the same run. It works only inside a
// testing/synctest bubble, where it can tell that every goroutine is blocked.
//
// Nothing runs until the test asks for it. [Simulation.Run] runs the processes until all are idle
// or waiting, and [Simulation.Do] runs a function alongside them, as a plain goroutine that may
// start, call and stop processes. Take the time from a [Clock] and advance it between runs, because
// timers of the bubble that are due at the same moment fire in random order. If processes wait for
// each other outside package actors, on a channel for example, they must say so: see
// actors.Context.Resumed.
//
//	synctest.Test(t, func(t *testing.T) {
//		sim := actortest.NewSimulation(seed)
//		clock := actortest.NewClock(time.Unix(0, 0))
//		sys := actors.NewSystem(actors.Options{Dispatcher: sim, Clock: clock})
//		sim.Do(func() { … start, call … })
//		clock.Advance(time.Minute)
//		sim.Run()
//		sim.Do(func() { sys.Close(ctx) })
//	})
type Simulation struct {
	rng *rand.Rand

	mu       sync.Mutex
	runnable []step
	made     uint64
	steps    int
}

var _ actors.Resumer = (*Simulation)(nil)

// step is a goroutine that is waiting for its turn in the simulation. It is either about to run a
// newly scheduled function, or about to continue after a wait.
type step struct {
	waited bool
	// key sorts the waiting steps, so that the simulation's choice among them is reproducible. It
	// is a serial number for a new function, and the argument of [Simulation.Resume] after a wait.
	key   uint64
	begin chan struct{}
}

// NewSimulation returns a dispatcher for one system.
func NewSimulation(seed uint64) *Simulation {
	return &Simulation{rng: rand.New(rand.NewPCG(seed, 0))}
}

// Schedule implements actors.Dispatcher.
func (s *Simulation) Schedule(fn func()) {
	s.mu.Lock()
	s.made++
	begin := s.queue(false, s.made)
	s.mu.Unlock()
	go func() {
		<-begin
		fn()
	}()
}

// Throughput implements actors.Dispatcher.
func (s *Simulation) Throughput() int { return 1 << 30 }

// Resume implements actors.Resumer.
func (s *Simulation) Resume(who uint64) {
	s.mu.Lock()
	begin := s.queue(true, who)
	s.mu.Unlock()
	<-begin
}

// queue adds a runnable step, and returns the channel that signals when the step may begin. The
// caller holds mu.
func (s *Simulation) queue(waited bool, key uint64) (begin chan struct{}) {
	begin = make(chan struct{})
	s.runnable = append(s.runnable, step{waited, key, begin})
	return begin
}

// Run runs everything that can run, one at a time, until nothing can. It must not be called from
// inside the simulation.
func (s *Simulation) Run() {
	for {
		synctest.Wait() // wait until the running function has ended or blocked, and any goroutine that it woke has called Resume
		next, ok := s.pick()
		if !ok {
			return
		}
		close(next.begin)
	}
}

func (s *Simulation) pick() (step, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.runnable) == 0 {
		return step{}, false
	}
	slices.SortFunc(s.runnable, func(a, b step) int {
		if a.waited != b.waited {
			if a.waited {
				return 1
			}
			return -1
		}
		return cmp.Compare(a.key, b.key)
	})
	i := s.rng.IntN(len(s.runnable))
	next := s.runnable[i]
	s.runnable = slices.Delete(s.runnable, i, i+1)
	s.steps++
	return next, true
}

// Do runs f in the simulation, taking turns with the processes, and returns when everything is idle
// or blocked. It panics if f has not returned by then.
func (s *Simulation) Do(f func()) {
	done := false
	s.Schedule(func() {
		f()
		done = true
	})
	s.Run()
	if !done {
		panic("actortest: a function in a simulation is waiting for something that never happens")
	}
}

// Steps returns the number of scheduling steps so far.
func (s *Simulation) Steps() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.steps
}
