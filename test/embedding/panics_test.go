package embedding

import (
	"bytes"
	"cmp"
	"context"
	"flag"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"path"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
	"github.com/shearpin/shearpin/test/seeds"
)

var panics = flag.Int("panics", 8, "at how many calls the embedder's code panics, with and without agents; 0 means all")

// site is a call of the embedder's code, identified by its whole stack.
type site [48]uintptr

func (s site) String() string {
	var places []string
	for frames, more := runtime.CallersFrames(s[:]), true; more; {
		var f runtime.Frame
		if f, more = frames.Next(); strings.Contains(f.Function, "shearpin") && !strings.Contains(f.Function, "/task.") {
			places = append(places, fmt.Sprint(path.Base(f.File), ":", f.Line))
		}
	}
	return strings.Join(places, " ")
}

// A bug panics at the first call from one site.
type bug struct {
	at  site
	log *bytes.Buffer

	mu   sync.Mutex
	seen map[site]bool
}

const bugText = "the embedder's bug"

func (b *bug) strike() {
	var here site
	runtime.Callers(2, here[:])
	b.mu.Lock()
	defer b.mu.Unlock()
	isFirst := !b.seen[here]
	b.seen[here] = true
	if isFirst && here == b.at {
		panic(bugText)
	}
}

type dialFunc = func(ctx context.Context, network, addr string) (net.Conn, error)

func (b *bug) dial(dial dialFunc) dialFunc {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		b.strike()
		return dial(ctx, network, addr)
	}
}

// buggyStore may panic before any call, and after a write has been applied.
type buggyStore struct {
	store.Store
	*bug
}

func (s buggyStore) Get(ctx context.Context, key string) ([]byte, uint64, error) {
	s.strike()
	return s.Store.Get(ctx, key)
}

func (s buggyStore) List(ctx context.Context, prefix string) ([]store.Entry, error) {
	s.strike()
	return s.Store.List(ctx, prefix)
}

func (s buggyStore) Watch(ctx context.Context, prefix string) (<-chan store.Change, error) {
	s.strike()
	return s.Store.Watch(ctx, prefix)
}

func (s buggyStore) CompareAndSet(ctx context.Context, key string, value []byte, expected uint64) (uint64, error) {
	s.strike()
	defer s.strike()
	return s.Store.CompareAndSet(ctx, key, value, expected)
}

func (s buggyStore) Delete(ctx context.Context, key string, expected uint64) error {
	s.strike()
	defer s.strike()
	return s.Store.Delete(ctx, key, expected)
}

// buggySharedStore has a lease that never ends.
type buggySharedStore struct{ buggyStore }

func (buggySharedStore) Lost() <-chan struct{} { return nil }
func (buggySharedStore) Err() error            { return nil }

func (s buggySharedStore) Until() time.Time {
	s.strike()
	return time.Now().Add(4 * time.Second)
}

func (s buggySharedStore) Standbys(context.Context) ([]store.Standby, error) {
	s.strike()
	return nil, nil
}

// buggyHandler also gets the debug records, but doesn't pass them on.
type buggyHandler struct {
	slog.Handler
	*bug
}

func (buggyHandler) Enabled(context.Context, slog.Level) bool { return true }

func (h buggyHandler) Handle(ctx context.Context, record slog.Record) error {
	h.strike()
	if record.Level < slog.LevelInfo {
		return nil
	}
	return h.Handler.Handle(ctx, record)
}

func (h buggyHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	h.strike()
	return buggyHandler{h.Handler.WithAttrs(attrs), h.bug}
}

// play creates a cluster, and replaces a node that dies. A call that fails is repeated once.
func (b *bug) play(t *testing.T, e *testEnv) {
	twice := func(call func() error) {
		t.Helper()
		if err := call(); err != nil {
			require.NoError(t, call(), "the first attempt has failed with: %v", err)
		}
	}
	b.log = &e.lines
	log := slog.New(buggyHandler{e.log.Handler(), b})
	e.tuneAgent = func(c *rebalance.AgentConfig) {
		c.Log, c.Dial = log, b.dial(c.Dial)
		c.AfterAdmission = func(context.Context, string) { b.strike() }
	}
	config := e.config(e.startNew("a", "b", "c")...)
	config.Store, config.Dial, config.Log = buggyStore{e.store, b}, b.dial(config.Dial), log
	if e.agents {
		config.Store = buggySharedStore{buggyStore{e.store, b}}
	}
	var c *rebalance.Cluster
	twice(func() (err error) {
		c, err = rebalance.Open(e.ctx, config)
		return err
	})
	defer func() { assert.NoError(t, c.Close(e.ctx)) }()
	if c.CreateBucket(e.ctx, orders) != nil {
		if _, err := c.Map(e.ctx, bucket); err != nil { // otherwise it is stored, and the janitor completes it
			require.NoError(t, c.CreateBucket(e.ctx, orders))
		}
	}
	client := e.client("a")
	e.write(client, "before")
	twice(func() error { return c.Await(e.ctx, rebalance.Settled) })

	e.machines["c"].engine.Kill()
	e.stop(e.machines["c"])
	e.reconcile(c, slices.Concat(config.Nodes[:2], e.startNew("d")))
	e.requireValue(client, "before")
	e.write(client, "after")
}

// Wherever the embedder's store, dialer or log handler panics, the stack is logged, and the cluster
// carries on with all its data.
func TestAPanicAtAnyPointIsSurvived(t *testing.T) {
	long.Only(t)
	race.Never(t)
	total := 0
	for _, agents := range []bool{false, true} {
		survey := &bug{seen: map[site]bool{}}
		withEnv(t, agents, survey.play)
		sites := slices.SortedFunc(maps.Keys(survey.seen), func(a, b site) int { return slices.Compare(a[:], b[:]) })
		rand.New(rand.NewPCG(seeds.First(), 0)).Shuffle(len(sites), func(i, j int) { sites[i], sites[j] = sites[j], sites[i] })
		struck := 0
		for i, at := range sites[:min(len(sites), cmp.Or(*panics, len(sites)))] {
			t.Run(fmt.Sprint("agents ", agents, " ", i), func(t *testing.T) {
				t.Log(at)
				b := &bug{at: at, seen: map[site]bool{}}
				withEnv(t, agents, b.play)
				if b.seen[at] { // some sites depend on the order of goroutines
					struck++
					assert.Regexp(t, bugText+`.* stack=.*\.strike`, b.log.String())
				}
			})
		}
		t.Logf("agents %v: panicked at %d of %d sites", agents, struck, len(sites))
		total += struck
	}
	assert.Positive(t, total)
}

type unwatchableLease struct{ *sharedStore }

func (unwatchableLease) Lost() <-chan struct{} { panic(bugText) }

func TestAClusterThatCannotWatchItsLeaseStopsWithThePanic(t *testing.T) {
	withEnv(t, true, func(t *testing.T, e *testEnv) {
		e.store = unwatchableLease{e.shareStore(store.Standby{})}
		c := e.open(e.config(e.startNew("a")...))
		select {
		case <-c.Done():
		case <-time.After(time.Minute):
		}
		var crash *actors.PanicError
		require.ErrorAs(t, c.Err(), &crash)
		assert.Contains(t, crash.Stack(), "unwatchableLease")
	})
}

type buggyDisk struct{ interruptingDisk }

func (*buggyDisk) Commit([]store.Change) error { panic(bugText) }

func TestAStoreClosesAfterItsDiskHasPanicked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, err := store.New(&buggyDisk{})
		require.NoError(t, err)
		_, err = s.CompareAndSet(t.Context(), "key", nil, 0)
		require.ErrorContains(t, err, bugText)
		synctest.Wait()
		_, _, err = s.Get(t.Context(), "key")
		assert.ErrorIs(t, err, store.ErrClosed, "the disk may have the value")
		assert.ErrorContains(t, s.Close(), bugText)
	})
}

// buggyConn panics once, when it reads the word "poison".
type buggyConn struct {
	net.Conn
	isArmed *atomic.Bool
}

func (c buggyConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if bytes.Contains(p[:n], []byte("poison")) && c.isArmed.Swap(false) {
		panic(bugText)
	}
	return n, err
}

func TestAPanicInARelayOnlyCrashesItsConnection(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		var isArmed atomic.Bool
		isArmed.Store(true)
		config := e.config(e.startNew("a", "b")...)
		config.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := e.dialer("manager")(ctx, network, addr)
			return buggyConn{conn, &isArmed}, err
		}
		c := e.open(config)
		require.NoError(t, c.CreateBucket(e.ctx, orders))
		e.write(e.client("a"), "poison")
		require.NoError(t, c.Close(e.ctx))
		assert.Regexp(t, `process_crashed.*consumer connection.*stack=.*buggyConn.Read`, e.lines.String())
	})
}

func TestAClientSurvivesAPanicInItsDialer(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		dial := func(context.Context, string, string) (net.Conn, error) { panic(bugText) }
		client := kvclient.New(kvclient.Options{Bucket: bucket, Seeds: []string{"a" + enginePort}, Dial: dial})
		defer client.Close()
		_, err := client.Get(e.ctx, "key")
		assert.ErrorContains(t, err, bugText)
	})
}
