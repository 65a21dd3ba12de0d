package interop

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/assert"
	"golang.org/x/sync/errgroup"
)

var appRate = flag.Int("app.rate", 800,
	"the most durable changes per second that the application makes; it also reads, and uses half as many sessions")

// application uses the unmodified SDK as a shop would. It changes orders durably, and records that
// in a history. Sessions get only plain changes, and some expire: they aren't judged, but they
// change vbuckets whenever an engine lets them.
type application struct {
	*processCluster
	documents *gocb.Collection
	// keys is the number of orders, and that of sessions.
	keys    int
	history *history
	// acks counts the acknowledged durable changes, and written the values that were made up.
	acks, written atomic.Int64
	stop          func()

	mu     sync.Mutex
	errors map[string]int
}

const (
	orderWorkers   = 16
	sessionWorkers = 8
	// appTimeout is the SDK's default for plain requests.
	appTimeout = 2500 * time.Millisecond
	// outlastsTest is an expiry that doesn't come.
	outlastsTest = 24 * time.Hour
	// majority leaves a write in memory only, so a crash loses it on the active.
	majority = gocb.DurabilityLevelMajority
)

func orderKey(i int) string   { return fmt.Sprint("order-", i) }
func sessionKey(i int) string { return fmt.Sprint("session-", i) }

// startApplication returns once every document has been written. Half of the changes to sessions go
// through privileged, whose login can open a bucket even before the engine's admission.
func (pc *processCluster) startApplication(documents, privileged *gocb.Collection, keys int) *application {
	a := &application{processCluster: pc, documents: documents, keys: keys, history: newHistory(), errors: map[string]int{}}
	a.eachKey(func(i int) bool {
		_, err := documents.Upsert(sessionKey(i), i, nil)
		return a.tolerate(err) == nil && a.change(orderKey(i), request{verb: verbUpsert, value: a.newValue()}, 0)
	})
	ctx, cancel := context.WithCancel(pc.t.Context())
	var workers sync.WaitGroup
	for i := range orderWorkers + sessionWorkers {
		rng, work := rand.New(rand.NewPCG(*killsSeed, uint64(i))), a.useOrder
		if i >= orderWorkers {
			work = func(random *rand.Rand) { a.useSession(random, []*gocb.Collection{documents, privileged}[i%2]) }
		}
		workers.Go(func() {
			ticker := time.NewTicker(orderWorkers * time.Second / time.Duration(*appRate))
			defer ticker.Stop()
			for ; ctx.Err() == nil; <-ticker.C {
				work(rng)
			}
		})
	}
	a.stop = func() {
		cancel()
		workers.Wait()
	}
	pc.t.Cleanup(a.stop)
	return a
}

// eachKey repeats a request for every key until it succeeds.
func (a *application) eachKey(try func(i int) bool) {
	var group errgroup.Group
	group.SetLimit(orderWorkers)
	deadline := time.Now().Add(killTimeout)
	for i := range a.keys {
		group.Go(func() error {
			for !try(i) {
				if time.Now().After(deadline) {
					return fmt.Errorf("%s or %s can't be used", orderKey(i), sessionKey(i))
				}
			}
			return nil
		})
	}
	assert.NoError(a.t, group.Wait())
}

// newValue returns a value that no document has had, not even by increments.
func (a *application) newValue() int64 { return a.written.Add(1) * 1000 }

// useOrder reads an order before it changes it. Otherwise the change could hide that an earlier one
// was lost.
func (a *application) useOrder(rng *rand.Rand) {
	key := orderKey(rng.IntN(a.keys))
	seen, cas, ok := a.read(key, rng.IntN(4) == 0)
	if !ok {
		return
	}
	verbs := []verb{verbUpsert, verbUpsert, verbReplace, verbReplace, verbIncrement, verbIncrement, verbRemove}
	if seen == absent {
		verbs = []verb{verbUpsert, verbInsert}
	}
	a.change(key, request{verbs[rng.IntN(len(verbs))], a.newValue(), seen}, cas)
}

func (a *application) read(key string, touch bool) (value int64, cas gocb.Cas, ok bool) {
	called := time.Now()
	var got *gocb.GetResult
	var err error
	if touch {
		got, err = a.documents.GetAndTouch(key, outlastsTest, &gocb.GetAndTouchOptions{Timeout: appTimeout})
	} else {
		got, err = a.documents.Get(key, &gocb.GetOptions{Timeout: appTimeout})
	}
	if err == nil {
		cas, err = got.Cas(), got.Content(&value)
	}
	outcome := a.resultOf(err)
	if outcome != unknown {
		a.history.add(key, called, request{verb: verbGet}, response{outcome, value})
	}
	return value, cas, outcome != unknown
}

// change reports whether a durable change was acknowledged.
func (a *application) change(key string, r request, cas gocb.Cas) bool {
	called := time.Now()
	var got response
	var err error
	switch r.verb {
	case verbUpsert:
		_, err = a.documents.Upsert(key, r.value, &gocb.UpsertOptions{DurabilityLevel: majority, Timeout: appTimeout})
	case verbInsert:
		_, err = a.documents.Insert(key, r.value, &gocb.InsertOptions{DurabilityLevel: majority, Timeout: appTimeout})
	case verbReplace:
		_, err = a.documents.Replace(key, r.value, &gocb.ReplaceOptions{Cas: cas, DurabilityLevel: majority, Timeout: appTimeout})
	case verbRemove:
		_, err = a.documents.Remove(key, &gocb.RemoveOptions{DurabilityLevel: majority, Timeout: appTimeout})
	case verbIncrement:
		var counter *gocb.CounterResult
		const noNewCounter = -1
		counter, err = a.documents.Binary().Increment(key, &gocb.IncrementOptions{
			Initial: noNewCounter, Delta: 1, DurabilityLevel: majority, Timeout: appTimeout,
		})
		if err == nil {
			got.value = int64(counter.Content())
		}
	}
	if got.result = a.resultOf(err); !errors.Is(err, gocb.ErrDurabilityImpossible) { // that refusal comes before any change
		a.history.add(key, called, r, got)
	}
	if err == nil {
		a.acks.Add(1)
	}
	return err == nil
}

// useSession gives up soon, so that it keeps sending requests to an engine that is coming back.
func (a *application) useSession(rng *rand.Rand, sessions *gocb.Collection) {
	const timeout = 200 * time.Millisecond
	key, expiry := sessionKey(rng.IntN(a.keys)), outlastsTest
	if rng.IntN(8) == 0 {
		expiry = 2 * time.Second
	}
	var err error
	switch rng.IntN(8) {
	case 0:
		_, err = sessions.Remove(key, &gocb.RemoveOptions{Timeout: timeout})
	case 1, 2:
		_, err = sessions.Touch(key, expiry, &gocb.TouchOptions{Timeout: timeout})
	default:
		_, err = sessions.GetAndTouch(key, expiry, &gocb.GetAndTouchOptions{Timeout: timeout})
	}
	if errors.Is(err, gocb.ErrDocumentNotFound) {
		_, err = sessions.Upsert(key, 1, &gocb.UpsertOptions{Expiry: expiry, Timeout: timeout})
	}
	// Until its admission, an engine refuses every document to the manager's login.
	if isPrivileged := sessions != a.documents; !isPrivileged || !errors.Is(err, gocb.ErrAuthenticationFailure) {
		_ = a.tolerate(err)
	}
}

func (a *application) resultOf(err error) result {
	switch {
	case errors.Is(err, gocb.ErrDocumentNotFound):
		return notFound
	case errors.Is(err, gocb.ErrDocumentExists), errors.Is(err, gocb.ErrCasMismatch):
		return exists
	case a.tolerate(err) != nil:
		return unknown
	}
	return succeeded
}

// outageErrors are those that every application must expect. It would treat others, such as a
// refused login, as its own fault.
var outageErrors = []error{
	gocb.ErrTimeout, gocb.ErrRequestCanceled, gocb.ErrDurabilityAmbiguous, gocb.ErrDurabilityImpossible, gocb.ErrCircuitBreakerOpen,
	io.EOF, io.ErrUnexpectedEOF, net.ErrClosed, syscall.ECONNRESET, syscall.EPIPE, // a request was in flight when its engine died
}

// tolerate counts an error and returns it. It fails the test unless an outage explains the error.
func (a *application) tolerate(err error) error {
	if err == nil {
		return nil
	}
	kind, _, _ := strings.Cut(err.Error(), " | ") // the SDK appends details
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.errors[kind]++; a.errors[kind] == 1 &&
		!slices.ContainsFunc(outageErrors, func(known error) bool { return errors.Is(err, known) }) {
		a.t.Errorf("the application got: %v", err)
	}
	return err
}

// more waits for that many more acknowledged durable changes.
func (a *application) more(count int) {
	a.t.Helper()
	want := a.acks.Load() + int64(count)
	a.eventually("the application writes", func() error {
		if n := a.acks.Load(); n < want {
			return fmt.Errorf("%d of %d changes", n, want)
		}
		return nil
	})
}

// readAll adds the last value of every order to the history.
func (a *application) readAll() {
	a.eachKey(func(i int) bool {
		_, _, ok := a.read(orderKey(i), false)
		return ok
	})
}

// judge stops the application, and checks its history.
func (a *application) judge() {
	a.stop()
	a.t.Logf("%d durable changes acknowledged; errors: %v", a.acks.Load(), a.errors)
	a.history.judge(a.t)
}
