package embedding

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
	"github.com/shearpin/shearpin/test/seeds"
)

var stories = flag.Uint64("stories", 8, "the number of random stories for Reconcile")

// Once faults stop, the cluster converges with every durable write, or Reconcile names a loss. Even
// seeds have agents, and every other one of those has automatic failover.
func TestRandomStoriesConverge(t *testing.T) {
	long.Only(t)
	race.Slow(t)
	for i := range *stories {
		seed := seeds.First() + i
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			withEnv(t, seed%2 == 0, func(_ *testing.T, env *testEnv) {
				s := beginStory(env, seed)
				defer func() { s.stopManager() }()
				for range 3 + s.random.IntN(5) {
					s.writeSome()
					s.disturb()
					actortest.Elapse(pick(s.random, 0, 30*time.Millisecond, time.Second, 2*time.Second, 8*time.Second))
				}
				s.endFaults()
				s.judge()
			})
		})
	}
}

type story struct {
	*testEnv
	random      *rand.Rand
	failing     *failingStore
	manager     *rebalance.Cluster
	stopManager func()

	// names are the wanted nodes, and running has the machine on each host.
	names   []string
	running map[string]*machine
	// faults counts those of nodes, the manager and the store. Only one disk is ever lost.
	faults       int
	hasLostDisk  bool
	written      int
	acknowledged []string

	// These are shared with the loop that calls Reconcile.
	wanted  atomic.Pointer[Want]
	hurried atomic.Int32
	result  atomic.Pointer[rebalance.Reconciliation]
}

func pick[T any](random *rand.Rand, from ...T) T { return from[random.IntN(len(from))] }

func beginStory(env *testEnv, seed uint64) *story {
	s := &story{
		testEnv: env, random: rand.New(rand.NewPCG(seed, 0)), failing: &failingStore{Store: env.store}, running: map[string]*machine{},
	}
	for range 3 {
		s.wantAnother()
	}
	s.publish()
	s.startManager()
	require.NoError(s.t, s.manager.CreateBucket(s.ctx, orders))
	if seed%4 == 0 {
		settings := rebalance.AutoFailoverSettings{Mode: rebalance.AutoFailoverOn, After: 2, RebuildAfter: 1, AddBackAfter: 2}
		require.NoError(s.t, s.manager.SetAutoFailover(s.ctx, settings))
	}
	s.await(s.manager, rebalance.Settled)
	s.writeSome()
	require.NotEmpty(s.t, s.acknowledged)
	return s
}

func (s *story) startManager() {
	config := s.config(*s.wanted.Load()...)
	config.Name = "shop" // all wanted nodes may be new
	config.Store, config.NodesOnlySeed, config.DivergedFolder = s.failing, true, s.t.TempDir()
	s.failing.left.Store(0)
	manager, done := s.open(config), make(chan struct{})
	s.manager, s.stopManager = manager, func() {
		require.NoError(s.t, manager.Close(s.ctx))
		<-done
	}
	go func() {
		defer close(done)
		for {
			timeout := 5 * time.Minute
			if left := s.hurried.Add(-1); left >= 0 {
				timeout = time.Duration(left) * 5 * time.Millisecond
			}
			ctx, cancel := context.WithTimeout(s.ctx, timeout)
			result, err := manager.Reconcile(ctx, *s.wanted.Load())
			cancel()
			if err != nil {
				result = rebalance.Reconciliation{Waiting: []string{err.Error()}}
			}
			s.result.Store(&result)
			select {
			case <-time.After(time.Second):
			case <-manager.Done():
				return
			}
		}
	}()
}

func (s *story) notef(format string, args ...any) {
	s.t.Logf("%s "+format, append([]any{time.Now().Format("04:05.000")}, args...)...)
}

func (s *story) publish() {
	var wanted Want
	for _, name := range s.names {
		wanted = append(wanted, s.machines[name].Node)
	}
	s.wanted.Store(&wanted)
}

// boot starts a node on one of the first free hosts, so that addresses are often reused.
func (s *story) boot(name, disk string) {
	var free []string
	for i := 0; len(free) < 3; i++ {
		host := fmt.Sprint("host", i)
		if s.running[host] == nil && !slices.ContainsFunc(s.names, func(n string) bool { return n != name && s.machines[n].host == host }) {
			free = append(free, host)
		}
	}
	host := pick(s.random, free...)
	s.notef("%s starts on %s", name, host)
	s.running[host] = s.start(name, host, disk)
}

func (s *story) kill(m *machine) {
	if s.running[m.host] == m {
		s.notef("%s dies", m.Name)
		s.faults++
		m.engine.Kill()
		s.stop(m)
		delete(s.running, m.host)
	}
}

func (s *story) wantAnother() {
	name := fmt.Sprint("n", len(s.machines))
	s.boot(name, s.t.TempDir())
	s.names = append(s.names, name)
}

func (s *story) drop(name string) {
	s.notef("%s is unwanted", name)
	if s.names = slices.DeleteFunc(s.names, func(n string) bool { return n == name }); len(s.names) < 2 || s.random.IntN(2) == 0 {
		s.wantAnother()
	}
}

func (s *story) disturb() {
	defer s.publish()
	switch m := s.machines[pick(s.random, s.names...)]; s.random.IntN(11) {
	case 0:
		s.wantAnother()
	case 1:
		s.drop(m.Name)
	case 2:
		s.kill(m)
	case 3:
		s.kill(m)
		s.drop(m.Name)
	case 4:
		s.kill(m)
		s.boot(m.Name, m.disk)
	case 5:
		s.kill(m)
		s.boot(m.Name, s.mayLoseDisk(m))
	case 6:
		s.restartAll()
	case 7:
		s.notef("the manager restarts")
		s.faults++
		s.stopManager()
		s.startManager()
	case 8:
		s.notef("contexts end early, and %s gains weight", m.Name)
		s.hurried.Store(4)
		m.Weight += 2
	case 9:
		s.notef("the store fails")
		s.faults++
		s.failing.left.Store(1 + s.random.Int32N(8))
	case 10:
		s.wantAgain(pick(s.random, slices.Sorted(maps.Keys(s.machines))...))
	}
}

func (s *story) wantAgain(name string) {
	if old := s.machines[name]; s.running[old.host] != old {
		s.boot(name, old.disk)
	}
	if !slices.Contains(s.names, name) {
		s.notef("%s is wanted again", name)
		s.names = append(s.names, name)
	}
}

// mayLoseDisk returns an empty disk, unless that could destroy the last copy of a vbucket.
func (s *story) mayLoseDisk(m *machine) string {
	status, err := s.manager.Status(s.ctx)
	if s.hasLostDisk || err != nil || status.Buckets[0].Map.Short > 0 {
		return m.disk
	}
	s.notef("%s loses its disk", m.Name)
	s.hasLostDisk = true
	return s.t.TempDir()
}

func (s *story) restartAll() {
	names := s.names
	for _, name := range names {
		s.kill(s.machines[name])
	}
	s.names = nil
	for _, name := range names {
		s.boot(name, s.machines[name].disk)
	}
	s.names = names
}

func (s *story) writeSome() {
	client := s.client(s.names...)
	defer client.Close()
	for range vbuckets {
		s.written++
		key := fmt.Sprint("key", s.written)
		ctx, cancel := context.WithTimeout(s.ctx, 50*time.Millisecond)
		if _, err := client.SetDurably(ctx, key, kv.Item{Value: []byte(key)}); err == nil {
			s.acknowledged = append(s.acknowledged, key)
		}
		cancel()
	}
	actortest.Elapse(100 * time.Millisecond) // the writes must reach the disks, because all nodes may die at once
}

// endFaults starts the wanted nodes, and stops the unwanted ones unless the manager knows their
// addresses.
func (s *story) endFaults() {
	s.notef("the faults end")
	s.failing.left.Store(0)
	for _, name := range slices.Sorted(maps.Keys(s.machines)) {
		m := s.machines[name]
		isKnown := slices.ContainsFunc(s.manager.Nodes(), func(n rebalance.Node) bool { return n.Name == name && n.Addr == m.Addr })
		if isWanted := slices.Contains(s.names, name); isWanted && s.running[m.host] != m {
			s.boot(name, m.disk)
		} else if !isWanted && !isKnown {
			s.kill(m)
		}
	}
	s.publish()
}

// outcome waits for a result that lasts: a fault takes seconds to show, and a refusal
// may be retried.
func (s *story) outcome() *rebalance.Reconciliation {
	s.result.Store(&rebalance.Reconciliation{Waiting: []string{"the call has not returned"}})
	converged, refused := 0, 0
	for range 600 {
		actortest.Elapse(time.Second)
		result := s.result.Load()
		if converged++; !result.Converged {
			converged = 0
		}
		if refused++; result.Loss == nil {
			refused = 0
		}
		if converged > 6 || refused > 40 {
			return result
		}
	}
	require.FailNow(s.t, "neither converged nor refused", "%q", s.result.Load().Waiting)
	return nil
}

func (s *story) judge() {
	result := s.outcome()
	if result.Loss != nil {
		s.notef("refused: %v; waiting: %q", result.Loss, result.Waiting)
		require.Greater(s.t, s.faults, 1, "one fault puts no data at risk")
		if s.hasLostDisk {
			return
		}
		// The refusal has protected the data if the members can still bring it back.
		for _, node := range s.manager.Nodes() {
			s.wantAgain(node.Name)
		}
		s.publish()
		if result = s.outcome(); result.Loss != nil {
			s.notef("refused again: %v; waiting: %q", result.Loss, result.Waiting)
			if strings.Contains(result.Loss.Error(), "call PromoteKept") {
				s.promoteKept()
			}
			// A report outlives the return of the data. No disk is lost, so no write may be.
			_, err := s.manager.AcknowledgeLosses(s.ctx, orders.Name)
			require.NoError(s.t, err)
			require.NoError(s.t, s.outcome().Loss)
		}
	}
	require.ElementsMatch(s.t, *s.wanted.Load(), s.manager.Nodes())
	client := s.client(s.names...)
	for _, key := range s.acknowledged {
		item, err := client.Get(s.ctx, key)
		require.NoError(s.t, err, "%s is missing", key)
		require.Equal(s.t, key, string(item.Value))
	}
	s.notef("converged")
}

// promoteKept recovers each emptied vbucket from its old copy with the most changes.
func (s *story) promoteKept() {
	status, err := s.manager.Status(s.ctx)
	require.NoError(s.t, err)
	bucket := status.Buckets[0]
	best := map[uint16]rebalance.DivergedCopy{}
	for _, kept := range bucket.KeptChanges {
		isEmptied := func(l rebalance.PossibleLoss) bool { return l.Emptied && slices.Contains(l.VBuckets, kept.VB) }
		if slices.ContainsFunc(bucket.Losses, isEmptied) && kept.Changes > best[kept.VB].Changes {
			best[kept.VB] = kept
		}
	}
	for vb, kept := range best {
		_, err := s.manager.PromoteKept(s.ctx, bucket.Name, rebalance.KeptPromotion{Node: kept.Node, VBuckets: []uint16{vb}, Confirm: true})
		require.NoError(s.t, err)
	}
}

// failingStore fails the next few writes. Every second one takes effect anyway.
type failingStore struct {
	store.Store
	left atomic.Int32
}

func (f *failingStore) CompareAndSet(ctx context.Context, key string, value []byte, expected uint64) (revision uint64, err error) {
	left := f.left.Add(-1)
	if left < 0 || left%2 == 0 {
		revision, err = f.Store.CompareAndSet(ctx, key, value, expected)
	}
	if left >= 0 {
		return 0, errors.New("the store has failed")
	}
	return revision, err
}
