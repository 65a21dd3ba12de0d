package etcd

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/goleak"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/store/storetest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestStore(t *testing.T) {
	storetest.Run(t, func(t *testing.T) store.Store { return lead(t, &link{fakeEtcd: newFakeEtcd()}, "m1") })
}

// manager is a manager that wants to lead.
type manager struct {
	opened chan *Store // closed if it ends with an error
	err    error
	waits  []Wait
	cancel context.CancelFunc
}

// start lets a manager wait for the store.
func start(t *testing.T, c calls, name string, noWait bool, tune ...func(*Options)) *manager {
	t.Helper()
	m := &manager{opened: make(chan *Store, 1)}
	w := newWaiter(Options{Prefix: "/test", Name: name, Waiting: func(w Wait) { m.waits = append(m.waits, w) }}, noWait)
	for _, change := range tune {
		change(w.Options)
	}
	w.dial = func(Options) (calls, func() error, error) { return c, func() error { return nil }, nil }
	ctx, cancel := context.WithCancel(t.Context())
	m.cancel = cancel
	go func() {
		s, err := w.open(ctx)
		m.err = err
		if s != nil {
			m.opened <- s
		}
		close(m.opened)
	}()
	return m
}

// lead returns the store of a manager that gets it at once.
func lead(t *testing.T, l *link, name string) *Store {
	t.Helper()
	m := start(t, l, name, true)
	s := <-m.opened
	require.NoError(t, m.err)
	return s
}

// put writes a value unconditionally.
func put(t *testing.T, s store.Store, key, value string) error {
	t.Helper()
	_, revision, _ := s.Get(t.Context(), key)
	_, err := s.CompareAndSet(t.Context(), key, []byte(value), revision)
	return err
}

// content returns a store's entries, without revisions.
func content(t *testing.T, s store.Store) map[string]string {
	t.Helper()
	entries, err := s.List(t.Context(), "")
	require.NoError(t, err)
	values := map[string]string{}
	for _, e := range entries {
		values[e.Key] = string(e.Value)
	}
	return values
}

func isLost(s *Store) bool {
	select {
	case <-s.Lost():
		return true
	default:
		return false
	}
}

func TestTheNextManagerLeadsWhenTheFirstIsGone(t *testing.T) {
	for how, c := range map[string]struct {
		end    func(*link, *Store)
		within time.Duration
	}{
		"closed":  {func(_ *link, s *Store) { _ = s.Close() }, pollInterval},
		"cut off": {func(l *link, _ *Store) { l.set(func() { l.cut = true }) }, leaseTime + pollInterval},
	} {
		synctest.Test(t, func(t *testing.T) {
			etcd := newFakeEtcd()
			l := &link{fakeEtcd: etcd}
			first := lead(t, l, "m1")
			require.NoError(t, put(t, first, "key", "value"))
			second := start(t, &link{fakeEtcd: etcd}, "m2", false)
			actortest.Elapse(time.Minute)
			require.Empty(t, second.opened, how)
			assert.Equal(t, []Wait{{Leader: "m1"}}, second.waits)
			assert.False(t, isLost(first))
			assert.Greater(t, time.Until(first.Until()), ownTime-renewInterval-time.Millisecond)

			ended := time.Now()
			c.end(l, first)
			s := <-second.opened
			require.NoError(t, second.err)
			assert.LessOrEqual(t, time.Since(ended), c.within, how)
			assert.Equal(t, map[string]string{"key": "value"}, content(t, s))
			if how == "cut off" {
				assert.True(t, isLost(first), "it ended before")
				assert.False(t, first.Until().After(time.Now()))
				require.ErrorContains(t, put(t, first, "key", "late"), "store lost")
				l.set(func() { l.cut = false }) // Close is answered
			}
			require.NoError(t, first.Close())
			require.NoError(t, put(t, s, "key", "next"))
			require.NoError(t, s.Close())
		})
	}
}

func TestOpenNowDoesNotWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		etcd := newFakeEtcd()
		s := lead(t, &link{fakeEtcd: etcd}, "m1")
		m := start(t, &link{fakeEtcd: etcd}, "m2", true)
		actortest.Elapse(0)
		<-m.opened
		require.ErrorIs(t, m.err, store.ErrInUse)
		require.ErrorContains(t, m.err, "m1")
		var failed *store.FileError
		require.ErrorAs(t, m.err, &failed)
		require.NoError(t, s.Close())

		m = start(t, &link{fakeEtcd: etcd, cut: true}, "m2", true)
		actortest.Elapse(10 * time.Second)
		<-m.opened
		require.ErrorAs(t, m.err, &failed)
		require.ErrorIs(t, m.err, context.DeadlineExceeded)
	})
}

func TestWaitingEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		etcd := newFakeEtcd()
		s := lead(t, &link{fakeEtcd: etcd}, "m1")
		m := start(t, &link{fakeEtcd: etcd}, "m2", false)
		actortest.Elapse(time.Second)
		m.cancel()
		<-m.opened
		require.ErrorIs(t, m.err, context.Canceled)
		require.NoError(t, s.Close())
	})
}

// Lost writes, lost answers and late writes are invisible to callers and to the next manager.
func TestAWriteSurvivesALostAnswer(t *testing.T) {
	for _, f := range []callOutcome{unheard, unsaid, belated} {
		for lost, hit := 1, true; hit; lost++ {
			synctest.Test(t, func(t *testing.T) {
				what := fmt.Sprintf("write %d, fate %d", lost, f)
				hit = false
				etcd := newFakeEtcd()
				l := &link{fakeEtcd: etcd, outcome: func(write int) callOutcome {
					if write != lost {
						return answered
					}
					hit = true
					return f
				}}
				m := start(t, l, "m1", false)
				s := <-m.opened
				require.NoError(t, m.err, what)
				memory := store.NewMemory()
				for _, s := range []store.Store{memory, s} {
					require.NoError(t, put(t, s, "a", "1"), what)
					require.NoError(t, put(t, s, "b", "2"), what)
					require.NoError(t, put(t, s, "a", "3"), what)
					require.NoError(t, s.Delete(t.Context(), "b", 2), what)
					require.NoError(t, put(t, s, "c", ""), what)
				}
				require.False(t, isLost(s), what)
				require.NoError(t, s.Close())
				s = lead(t, &link{fakeEtcd: etcd}, "m2")
				wanted, err := memory.List(t.Context(), "")
				require.NoError(t, err)
				found, err := s.List(t.Context(), "")
				require.NoError(t, err)
				assert.Equal(t, wanted, found, what)
				require.NoError(t, s.Close())
				require.NoError(t, memory.Close())
			})
			require.Less(t, lost, 20)
		}
	}
}

// A manager stands still for a minute, in the middle of a write or between two. When it resumes,
// another manager leads, and none of its writes succeeds.
func TestFrozenManagerCannotWriteAfterLosingLeadership(t *testing.T) {
	for _, during := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			etcd := newFakeEtcd()
			l := &link{fakeEtcd: etcd}
			first := lead(t, l, "m1")
			require.NoError(t, put(t, first, "key", "value"))
			frozen := make(chan struct{})
			l.set(func() { l.frozen = frozen })
			late := make(chan error, 1)
			if during {
				go func() { late <- put(t, first, "key", "late") }()
			}
			m := start(t, &link{fakeEtcd: etcd}, "m2", false)
			actortest.Elapse(time.Minute)
			second := <-m.opened
			require.NoError(t, m.err)
			writes := l.writes
			if !during {
				late <- put(t, first, "key", "late")
				assert.Equal(t, writes, l.writes, "it looks at the clock first")
			}
			close(frozen)
			require.ErrorContains(t, <-late, "store lost")
			assert.True(t, isLost(first))
			require.NoError(t, first.Close())
			require.NoError(t, second.Close())
			second = lead(t, &link{fakeEtcd: etcd}, "m3")
			assert.Equal(t, map[string]string{"key": "value"}, content(t, second))
			require.NoError(t, second.Close())
		})
	}
}

func TestExternalEtcdChangeMarksStoreAsLost(t *testing.T) {
	for what, c := range map[string]struct {
		change  func(values, older map[string]string)
		because string
	}{
		"leader deleted":  {func(values, _ map[string]string) { delete(values, "/test/leader") }, "no longer the leader"},
		"leader replaced": {func(values, _ map[string]string) { values["/test/leader"] = `{"name":"m9"}` }, `"m9" leads`},
		"head edited":     {func(values, _ map[string]string) { values["/test/head"] = "7 mine" }, "restored or edited"},
		"head deleted":    {func(values, _ map[string]string) { delete(values, "/test/head") }, "restored or edited"},
		"restored":        {func(values, older map[string]string) { maps.Copy(values, older) }, "restored or edited"},
	} {
		synctest.Test(t, func(t *testing.T) {
			etcd := newFakeEtcd()
			s := lead(t, &link{fakeEtcd: etcd}, "m1")
			require.NoError(t, put(t, s, "key", "1"))
			older := maps.Clone(etcd.values)
			require.NoError(t, put(t, s, "key", "2"))
			etcd.edit(func() { c.change(etcd.values, older) })
			require.ErrorContains(t, put(t, s, "key", "3"), c.because, what)
			assert.True(t, isLost(s), what)
			require.ErrorContains(t, s.Err(), c.because, what)
			require.NoError(t, s.Close())
		})
	}
}

func TestLeaseLossMarksStoreAsLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		etcd := newFakeEtcd()
		s := lead(t, &link{fakeEtcd: etcd}, "m1")
		etcd.edit(func() { etcd.revoke(1) })
		actortest.Elapse(renewInterval)
		require.True(t, isLost(s))
		require.ErrorIs(t, s.Err(), rpctypes.ErrLeaseNotFound)
		require.NoError(t, s.Close())
	})
}

func TestAFullEtcdFailsOnlyTheWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		etcd := newFakeEtcd()
		l := &link{fakeEtcd: etcd}
		s := lead(t, l, "m1")
		etcd.edit(func() { etcd.filling = true })
		require.NoError(t, put(t, s, "key", "1"), "etcd has applied the write that filled it")
		err := put(t, s, "key", "2")
		require.ErrorIs(t, err, rpctypes.ErrNoSpace)
		var failed *store.FileError
		require.ErrorAs(t, err, &failed)
		actortest.Elapse(time.Minute)
		require.False(t, isLost(s), "leases are renewed")

		// An earlier, unanswered attempt may or may not have been applied.
		for value, f := range map[string]callOutcome{"3": unheard, "4": unsaid} {
			etcd.edit(func() { etcd.full = false })
			next := l.writes + 1
			l.set(func() {
				l.outcome = func(write int) callOutcome {
					if write == next {
						return f
					}
					etcd.mu.Lock()
					defer etcd.mu.Unlock()
					etcd.full = true
					return answered
				}
			})
			err := put(t, s, "key", value)
			if f == unheard {
				require.ErrorIs(t, err, rpctypes.ErrNoSpace)
			} else {
				require.NoError(t, err)
				assert.Equal(t, value, content(t, s)["key"])
			}
		}
		l.set(func() { l.outcome = nil })

		require.NoError(t, s.Close())
		m := start(t, &link{fakeEtcd: etcd}, "m2", false)
		actortest.Elapse(time.Minute)
		require.Empty(t, m.opened, "nobody can follow")
		require.Len(t, m.waits, 1)
		require.ErrorIs(t, m.waits[0].Err, rpctypes.ErrNoSpace)
		assert.InDelta(t, time.Minute, time.Since(m.waits[0].Since), float64(time.Second))
		etcd.edit(func() { etcd.full = false })
		s = <-m.opened
		require.NoError(t, m.err)
		assert.Equal(t, "4", content(t, s)["key"])
		require.NoError(t, s.Close())
	})
}

func TestWithoutAQuorumNobodyLeads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		etcd := newFakeEtcd()
		s := lead(t, &link{fakeEtcd: etcd}, "m1")
		m := start(t, &link{fakeEtcd: etcd}, "m2", false)
		actortest.Elapse(time.Second)
		etcd.edit(func() { etcd.away = true })
		began := time.Now()
		require.Error(t, put(t, s, "key", "1"), "it doesn't wait for ever")
		assert.LessOrEqual(t, time.Since(began), ownTime)
		actortest.Elapse(ownTime - time.Since(began))
		assert.True(t, isLost(s))
		require.NoError(t, s.Close())
		actortest.Elapse(5 * time.Minute)
		require.Empty(t, m.opened)
		require.Len(t, m.waits, 2)
		require.Error(t, m.waits[1].Err)

		etcd.edit(func() {
			etcd.away = false
			etcd.renewAll()
		})
		back := time.Now()
		s = <-m.opened
		require.NoError(t, m.err)
		assert.LessOrEqual(t, time.Since(back), 9*time.Second)
		require.NoError(t, s.Close())
	})
}

// slowLink has no entries until a certain time.
type slowLink struct {
	*link
	until time.Time
}

func (l slowLink) Read(ctx context.Context, from, before string, limit int) ([]pair, error) {
	if strings.HasSuffix(before, afterEntries) && time.Now().Before(l.until) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return l.link.Read(ctx, from, before, limit)
}

func TestTemporaryStoreLoadFailureIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := slowLink{&link{fakeEtcd: newFakeEtcd()}, time.Now().Add(time.Minute)}
		m := start(t, l, "m1", false)
		s := <-m.opened
		require.NoError(t, m.err)
		assert.Less(t, time.Since(l.until), leaseTime)
		require.Len(t, m.waits, 1)
		require.ErrorIs(t, m.waits[0].Err, context.DeadlineExceeded)
		require.NoError(t, s.Close())

		l.until = time.Now().Add(time.Minute)
		m = start(t, l, "m1", false)
		actortest.Elapse(time.Second)
		m.cancel()
		<-m.opened
		require.ErrorIs(t, m.err, context.Canceled, "also while it loads")
		assert.NotContains(t, l.values, "/test/leader")
	})
}

// An etcd that renews leases and writes nothing isn't waited for either.
func TestUnansweredWriteMarksStoreAsLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &link{fakeEtcd: newFakeEtcd(), outcome: func(write int) callOutcome { return min(callOutcome(write-1), unheard) }}
		s := lead(t, l, "m1")
		began := time.Now()
		require.ErrorIs(t, put(t, s, "key", "1"), context.DeadlineExceeded)
		assert.Less(t, time.Since(began), requestTimeout+callTimeout)
		assert.True(t, isLost(s))
		require.NoError(t, s.Close())
	})
}

func TestLargeValuesAndManyAreKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		etcd := newFakeEtcd()
		s := lead(t, &link{fakeEtcd: etcd}, "m1")
		random := make([]byte, largeValue+1)
		_, _ = rand.NewChaCha8([32]byte{}).Read(random) // incompressible
		wanted := map[string]string{"zeros": string(make([]byte, 2<<20)), "random": string(random), "edge": strings.Repeat("x", largeValue)}
		for i := range 3 * pageSize {
			wanted[fmt.Sprint("key ", i)] = fmt.Sprint(i)
		}
		for key, value := range wanted {
			require.NoError(t, put(t, s, key, value))
		}
		require.NoError(t, s.Close())
		assert.Less(t, len(etcd.values["/test/entries/zeros"]), 10_000)
		s = lead(t, &link{fakeEtcd: etcd}, "m2")
		assert.Equal(t, wanted, content(t, s))
		require.NoError(t, s.Close())
	})
}

func TestACorruptStoreIsReportedAndItsLeaseReleased(t *testing.T) {
	for key, value := range map[string]string{
		"head":          "x",
		"entries/none":  "",
		"entries/text":  "x y",
		"entries/later": "9 y",
		"entries/large": "1z y",
	} {
		synctest.Test(t, func(t *testing.T) {
			etcd := newFakeEtcd()
			etcd.values["/test/head"] = "5 x"
			etcd.values["/test/"+key] = value
			m := start(t, &link{fakeEtcd: etcd}, "m1", false)
			<-m.opened
			var corrupt *store.CorruptError
			require.ErrorAs(t, m.err, &corrupt, key)
			assert.Equal(t, "etcd /test/"+key, corrupt.Key)
			assert.NotContains(t, etcd.values, "/test/leader")
		})
	}
}

func TestOversizedValueReturnsDistinctError(t *testing.T) {
	require.ErrorIs(t, refusal(rpctypes.ErrRequestTooLarge), store.ErrTooLarge)
	require.ErrorIs(t, refusal(status.Error(codes.ResourceExhausted, "larger than max")), store.ErrTooLarge)
	require.NotErrorIs(t, refusal(rpctypes.ErrNoSpace), store.ErrTooLarge)
	require.NoError(t, refusal(rpctypes.ErrTooManyRequests), "later it may succeed")
	require.NoError(t, refusal(context.DeadlineExceeded))
}

func TestPermanentErrorsEndTheWait(t *testing.T) {
	for _, err := range []error{rpctypes.ErrAuthFailed, rpctypes.ErrUserEmpty, rpctypes.ErrPermissionDenied} {
		assert.True(t, isPermanent(err))
	}
	assert.False(t, isPermanent(errors.Join(rpctypes.ErrNoSpace, context.DeadlineExceeded)))
	_, err := Open(t.Context(), Options{})
	require.ErrorContains(t, err, "no available endpoints")
}

func TestOptionsDoNotShowThePassword(t *testing.T) {
	var b bytes.Buffer
	fmt.Fprintf(&b, "%v %+v", Options{Prefix: "/p", Password: "hidden"}, &Options{Password: "hidden"})
	assert.Contains(t, b.String(), "/p")
	assert.NotContains(t, b.String(), "hidden")
}

func TestOneCommitMayChangeAKeyTwice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		etcd := &link{fakeEtcd: newFakeEtcd()}
		id, err := etcd.Grant(t.Context(), leaseTime)
		require.NoError(t, err)
		d := &disk{lease: newLease(etcd, &timeouts{}, candidate{id: id, sent: timing.BootTime()}, nil), prefix: "/test/"}
		defer d.lease.close()
		synctest.Wait() // for the first renewal
		require.NoError(t, d.Commit([]store.Change{
			{Key: "a", Value: []byte("1"), Revision: 1}, {Key: "a", Revision: 2}, {Key: "a", Value: []byte("3"), Revision: 3},
		}))
		entries, revision, err := d.Load()
		require.NoError(t, err)
		assert.Equal(t, uint64(3), revision)
		assert.Equal(t, []store.Entry{{Key: "a", Value: []byte("3"), Revision: 3}}, entries)
	})
}

// The file has etcd's keys and values as the release wrote them.
func TestDataOfAnEarlierReleaseIsRead(t *testing.T) {
	text, err := os.ReadFile("testdata/0.3.json")
	require.NoError(t, err)
	var stored map[string][]byte
	require.NoError(t, json.Unmarshal(text, &stored))
	etcd := newFakeEtcd()
	for key, value := range stored {
		etcd.values[key] = string(value)
	}
	s := lead(t, &link{fakeEtcd: etcd}, "m1")
	assert.Equal(t, map[string]string{"small": `{"a":1}`, "large": strings.Repeat("vbucket ", 1000)}, content(t, s))
	require.NoError(t, s.Close())
}

func TestTheLeaderListsItsStandbysAndAHealthyOneTakesOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		etcd := newFakeEtcd()
		s := lead(t, &link{fakeEtcd: etcd}, "m1")
		fitness := func(err error) func(*Options) { return func(o *Options) { o.Fitness = func() error { return err } } }
		standbys := func(s *Store) []Standby {
			actortest.Elapse(2 * leaseTime)
			all, err := s.Standbys(t.Context())
			require.NoError(t, err)
			return all
		}
		unfit := start(t, &link{fakeEtcd: etcd}, "m2", false, fitness(errors.New("expired")))
		actortest.Elapse(pollInterval / 2) // so it is the first to notice that the leader has gone
		l := &link{fakeEtcd: etcd}
		fit := start(t, l, "m3", false, fitness(nil))
		both := []Standby{
			{Name: "m2", Unfit: "expired"}, {Name: "m3"},
		}
		assert.ElementsMatch(t, both, standbys(s))
		l.set(func() { l.cut = true })
		assert.Equal(t, both[:1], standbys(s))
		l.set(func() { l.cut = false })
		assert.ElementsMatch(t, both, standbys(s))

		require.NoError(t, s.Close())
		s = <-fit.opened
		assert.Equal(t, both[:1], standbys(s))
		require.NoError(t, s.Close())
		s = <-unfit.opened // an unfit leader is better than none
		assert.Empty(t, standbys(s))
		require.NoError(t, s.Close())
	})
}

func TestOutdatedVersions(t *testing.T) {
	for version, old := range map[string]bool{
		"": false, "3.5.21": true, "3.6.4": true, "3.6.5": false, "3.6.10": false, "3.7.0-rc.1": false,
	} {
		assert.Equal(t, old, Member{Version: version}.Outdated(), version)
	}
}
