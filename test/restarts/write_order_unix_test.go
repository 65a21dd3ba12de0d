//go:build unix

package restarts

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"net"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/seeds"
	"github.com/shearpin/shearpin/test/support/clustertest"
	"github.com/shearpin/shearpin/test/support/lateconn"
	"github.com/shearpin/shearpin/test/support/testbed"
)

var histories = flag.Int("histories", 2, "how many random histories of a client's writes to check")

// Each key has one writer, which numbers its writes, and reads the key between them. It must never
// find a lower number than the last acknowledged one, except as [history.excuse] allows.
func TestRandomHistoriesKeepTheOrderOfWrites(t *testing.T) {
	long.Only(t)
	for i := range uint64(*histories) {
		seed := seeds.First() + i
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			inFleet(t, 3, kvnode.Version80, func(_ *testing.T, f *fleet) { newHistory(f, seed).run() })
		})
	}
}

// This is why a client can't end its doubts about a write by resetting the connection.
func TestAFrozenEngineExecutesWritesAfterTheirConnectionWasReset(t *testing.T) {
	inFleet(t, 1, kvnode.Version80, func(t *testing.T, f *fleet) {
		require.NoError(t, f.manager.CreateBucket(t.Context(), rebalance.BucketConfig{Name: "b", VBuckets: 1}))
		writer, reader := f.connect("n0"), f.connect("n0")
		thaw := f.freeze("n0")
		for _, key := range []string{"first", "second", "third"} {
			ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
			_, err := writer.Set(ctx, 0, key, nil, 0, 0, 0)
			cancel()
			require.ErrorIs(t, err, context.DeadlineExceeded)
		}
		require.NoError(t, writer.Close())
		thaw()
		f.await("the last write is executed", func() bool {
			_, err := reader.Get(t.Context(), 0, "third")
			return err == nil
		})
	})
}

func (f *fleet) freeze(name string) (thaw func()) {
	h := f.hosts[name]
	if h.embedded != nil {
		h.embedded.Pause()
		return h.embedded.Resume
	}
	assert.NoError(f.t, h.process.Signal(syscall.SIGSTOP))
	_, err := syscall.Wait4(h.process.Pid, nil, syscall.WUNTRACED, nil) // until all its threads have stopped
	assert.NoError(f.t, err)
	return func() { assert.NoError(f.t, h.process.Signal(syscall.SIGCONT)) }
}

// history is one run of writers and faults. Only client's connections are disturbed.
type history struct {
	*fleet
	seed             uint64
	client, observer *kvclient.Client
	// takeoverStall is how long the next takeover leaves its vbucket pending.
	takeoverStall atomic.Int64

	mu    sync.Mutex
	links []*link
	// sent says how each value was last sent. Any earlier attempts were refused.
	sent   map[string]transmission
	counts map[string]int
}

type transmission struct {
	link *link
	at   time.Time
}

func newHistory(f *fleet, seed uint64) *history {
	h := &history{fleet: f, seed: seed, sent: map[string]transmission{}, counts: map[string]int{}}
	require.NoError(f.t, testbed.Close(f.manager))
	config := f.config
	config.Dial = h.dialer(func(conn net.Conn, _ string) net.Conn { return managerConn{conn, h} })
	f.manager = clustertest.Open(f.t, config)
	require.NoError(f.t, f.manager.CreateBucket(f.t.Context(), rebalance.BucketConfig{Name: "b", VBuckets: 6, Replicas: 1}))
	options := kvclient.Options{Bucket: "b", Credentials: config.Credentials, Dial: f.config.Dial}
	for _, node := range config.Nodes {
		options.Seeds = append(options.Seeds, node.Addr)
	}
	h.observer = kvclient.New(options)
	f.t.Cleanup(h.observer.Close)
	options.Dial = h.dialer(h.newLink)
	h.client = kvclient.New(options)
	f.t.Cleanup(h.client.Close)
	return h
}

func (h *history) dialer(wrap func(conn net.Conn, addr string) net.Conn) func(context.Context, string, string) (net.Conn, error) {
	dial := h.config.Dial
	if dial == nil {
		dial = new(net.Dialer).DialContext
	}
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := dial(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return wrap(conn, addr), nil
	}
}

func (h *history) rand(stream int) *rand.Rand { return rand.New(rand.NewPCG(h.seed, uint64(stream))) }

func oneOf[T any](rng *rand.Rand, choices ...T) T { return choices[rng.IntN(len(choices))] }

func (h *history) count(what string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.counts[what]++
}

func (h *history) run() {
	var writers, faults sync.WaitGroup
	var isOver atomic.Bool
	for i := range 24 {
		w := &writer{history: h, rng: h.rand(100 + i)}
		for k := range 3 {
			w.keys = append(w.keys, &register{key: fmt.Sprintf("k%d.%d", i, k), failed: map[string]bool{}})
		}
		writers.Go(func() {
			for !isOver.Load() {
				w.step()
			}
			w.finish()
		})
	}
	end := time.Now().Add(90 * time.Second)
	for i, fault := range []func(*rand.Rand){h.disturbLinks, h.disturbEngine, h.move, h.changeMinimum} {
		faults.Go(func() {
			for rng := h.rand(i); time.Now().Before(end); {
				h.elapse(oneOf(rng, 2*time.Second, 5*time.Second, 12*time.Second))
				fault(rng)
			}
		})
	}
	faults.Wait()
	h.elapse(time.Until(h.lastStallEnds()))
	isOver.Store(true)
	writers.Wait()
	h.t.Log(h.counts)
	assert.Greater(h.t, h.counts["acknowledged"], 200, "too few writes to show anything")
	assert.Positive(h.t, h.counts["failed"], "the faults had no effect")
}

// disturbLinks stalls some of the client's connections to a node, and may then break them.
func (h *history) disturbLinks(rng *rand.Rand) {
	addr := oneOf(rng, h.config.Nodes...).Addr
	stall := time.Duration(oneOf(rng, 1, 5, 13, 13, 15, 15, 25, 45, 80)) * time.Second
	percent, breaks := oneOf(rng, 30, 100), rng.IntN(5) == 0
	h.mu.Lock()
	hit := slices.DeleteFunc(slices.Clone(h.links), func(l *link) bool { return l.addr != addr || l.rng.IntN(100) >= percent })
	for _, l := range hit {
		if time.Now().After(l.stalledUntil) {
			l.stalledUntil = time.Now().Add(stall)
		}
	}
	h.mu.Unlock()
	if breaks {
		h.elapse(2 * time.Second)
		for _, l := range hit {
			_ = l.end(0) // the client may have closed it already
		}
	}
}

func (h *history) lastStallEnds() time.Time {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.MaxFunc(h.links, func(a, b *link) int { return a.stalledUntil.Compare(b.stalledUntil) }).stalledUntil
}

// disturbEngine may freeze an engine. That also stalls the durable writes for which it is the
// replica.
func (h *history) disturbEngine(rng *rand.Rand) {
	if rng.IntN(3) == 0 {
		thaw := h.freeze(oneOf(rng, h.config.Nodes...).Name)
		h.elapse(oneOf(rng, 2*time.Second, 14*time.Second))
		thaw()
	}
}

// move rebalances a node out, or in again. Other faults may make that fail.
func (h *history) move(rng *rand.Rand) {
	h.takeoverStall.Store(int64(oneOf(rng, 0, time.Second, 14*time.Second)))
	keep := oneOf(rng, nil, nil, []string{"n0", "n1"}, []string{"n0", "n2"}, []string{"n1", "n2"})
	for _, node := range h.config.Nodes {
		_ = h.manager.AddNode(h.t.Context(), node) // most are members already
	}
	if run, err := h.manager.Rebalance(h.t.Context(), rebalance.Request{Keep: keep}); err == nil {
		if report, err := run.Wait(h.t.Context()); assert.NoError(h.t, err) && report.Err == nil {
			h.count("rebalances")
		}
	}
}

func (h *history) changeMinimum(rng *rand.Rand) {
	settings := rebalance.BucketSettings{MinDurability: oneOf(rng, "none", "none", "majority")}
	if _, err := h.manager.EditBucket(h.t.Context(), "b", rebalance.BucketEdit{BucketSettings: settings, Confirm: true}); err == nil {
		h.count("edits")
	}
}

// managerConn delays the frame of a takeover that makes the pending vbucket active.
type managerConn struct {
	net.Conn
	history *history
}

func (c managerConn) Write(p []byte) (int, error) {
	start := []byte{byte(mcbp.MagicRequest), byte(mcbp.OpDCPSetVBucketState), 0, 0, 1}
	if i := bytes.LastIndex(p, start); i >= 0 && len(p) > i+mcbp.HeaderLen && p[i+mcbp.HeaderLen] == byte(mcbp.VBucketActive) {
		c.history.count("takeovers")
		c.history.elapse(time.Duration(c.history.takeoverStall.Swap(0)))
	}
	return c.Conn.Write(p)
}

// link is one of the client's connections. The history's mutex guards its fields.
type link struct {
	net.Conn
	history *history
	addr    string
	rng     *rand.Rand
	// isProxied means that a reset discards nothing.
	isProxied              bool
	stalledUntil, lastRead time.Time
	// ended stays zero if the client gives the connection up too early.
	ended    time.Time
	isClosed bool
}

func (h *history) newLink(conn net.Conn, addr string) net.Conn {
	h.mu.Lock()
	defer h.mu.Unlock()
	l := &link{history: h, addr: addr, rng: h.rand(1000 + len(h.links))}
	l.Conn, l.isProxied = lateconn.New(conn, l.send), l.rng.IntN(2) == 0
	h.links = append(h.links, l)
	return l
}

var valuePattern = regexp.MustCompile(`<k[\d.]+ \d+>`)

// send records the values in a segment, and returns its delay.
func (l *link) send(segment []byte) time.Duration {
	l.history.mu.Lock()
	defer l.history.mu.Unlock()
	for _, value := range valuePattern.FindAll(segment, -1) {
		l.history.sent[string(value)] = transmission{l, time.Now()}
	}
	delay := max(0, time.Until(l.stalledUntil))
	if l.rng.IntN(50) == 0 {
		delay += oneOf(l.rng, 300*time.Millisecond, 2*time.Second)
	}
	return delay
}

func (l *link) Read(p []byte) (int, error) {
	n, err := l.Conn.Read(p)
	if err != nil {
		_ = l.end(0) // the client may have closed it already
	}
	l.history.mu.Lock()
	defer l.history.mu.Unlock()
	l.lastRead = time.Now()
	return n, err
}

func (l *link) SetLinger(seconds int) error {
	if l.isProxied {
		return nil
	}
	return l.Conn.(interface{ SetLinger(int) error }).SetLinger(seconds)
}

func (l *link) Close() error { return l.end(time.Minute) }

// end closes the link. That only excuses late writes if it has been silent for the given time.
func (l *link) end(silence time.Duration) error {
	l.history.mu.Lock()
	if !l.isClosed && time.Since(l.lastRead) >= silence {
		l.ended = time.Now()
	}
	l.isClosed = true
	l.history.mu.Unlock()
	return l.Conn.Close()
}

// excuse returns the exception that lets an unanswered write overwrite a newer one, or "".
func (h *history) excuse(olderValue, newerValue string) string {
	h.mu.Lock()
	defer h.mu.Unlock()
	older, newer := h.sent[olderValue], h.sent[newerValue]
	switch {
	case older.link.addr != newer.link.addr:
		return "the vbucket came to the node"
	case !older.link.ended.IsZero() && !older.link.ended.After(newer.at):
		return "the connection ended"
	}
	return ""
}

// register is what a writer knows about a key. Its values sort in the order of their writes.
type register struct {
	key          string
	writes       int
	acknowledged string
	failed       map[string]bool
}

func (r *register) next() []byte {
	r.writes++
	return fmt.Appendf(nil, "<%s %06d>", r.key, r.writes)
}

type writer struct {
	*history
	rng  *rand.Rand
	keys []*register
}

func (w *writer) step() {
	timeout := oneOf(w.rng, time.Millisecond, 50*time.Millisecond, 50*time.Millisecond, time.Second, time.Second, 12*time.Second)
	ctx, cancel := context.WithTimeout(w.t.Context(), timeout)
	defer cancel()
	if w.rng.IntN(4) == 0 {
		w.batch(ctx)
	} else {
		r := oneOf(w.rng, w.keys...)
		value := r.next()
		w.record(r, value, w.write(ctx, r.key, value) == nil)
	}
	if pause := oneOf(w.rng, 0, 400*time.Millisecond, 2*time.Second); pause > 0 {
		w.elapse(pause)
		for _, r := range w.keys {
			_ = w.check(r, 200*time.Millisecond) // its node may be frozen
		}
	}
}

func (w *writer) write(ctx context.Context, key string, value []byte) (err error) {
	switch w.rng.IntN(4) {
	case 0:
		_, err = w.client.SetDurably(ctx, key, kv.Item{Value: value})
	case 1:
		var hidden error
		set := oneOf(w.rng, (*kv.Client).Set, (*kv.Client).SetDurably)
		err = w.client.Do(ctx, key, func(ctx context.Context, node *kv.Client, vb uint16) error {
			_, hidden = set(node, ctx, vb, key, value, 0, 0, 0)
			return nil // a callback need not report its timeout
		})
		err = errors.Join(err, hidden)
	default:
		_, err = w.client.Set(ctx, key, kv.Item{Value: value})
	}
	return err
}

func (w *writer) batch(ctx context.Context) {
	var requests []mcbp.Packet
	var written []*register
	durable := oneOf(w.rng, 0, 0, 50, 100)
	for range 1 + w.rng.IntN(6) {
		r := oneOf(w.rng, w.keys...)
		p := mcbp.Packet{Opcode: mcbp.OpSet, Key: []byte(r.key), Value: r.next(), Extras: make([]byte, 8)}
		if w.rng.IntN(100) < durable {
			p.Magic, p.FramingExtras = mcbp.MagicFramingRequest, mcbp.Durability{Level: mcbp.DurabilityMajority}.AppendInfo(nil)
		}
		requests, written = append(requests, p), append(written, r)
	}
	answers, err := w.client.Batch(ctx, requests)
	for i, r := range written {
		w.record(r, requests[i].Value, err == nil && answers[i] != nil && answers[i].Status() == mcbp.StatusSuccess)
	}
}

func (w *writer) record(r *register, value []byte, isAcknowledged bool) {
	if isAcknowledged {
		r.acknowledged = string(value)
		w.count("acknowledged")
	} else {
		r.failed[string(value)] = true
		w.count("failed")
	}
}

// check reads a key and judges its value. It returns an error if the key can't be read.
func (w *writer) check(r *register, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(w.t.Context(), timeout)
	defer cancel()
	item, err := w.observer.Get(ctx, r.key)
	if err != nil && !errors.Is(err, mcbp.StatusKeyNotFound) {
		return err
	}
	found := string(item.Value)
	switch {
	case found >= r.acknowledged:
		return nil
	case r.failed[found] && w.excuse(found, r.acknowledged) != "":
		w.count("overwritten after " + w.excuse(found, r.acknowledged))
	default:
		w.count("overwritten against the rule")
		w.t.Errorf("found %q after %q was acknowledged", found, r.acknowledged)
	}
	r.acknowledged = "" // so that it only counts once
	return nil
}

// finish checks that no key stays in doubt after the faults have ended.
func (w *writer) finish() {
	for _, r := range w.keys {
		assert.NoError(w.t, w.check(r, time.Minute))
		_, err := w.client.Set(w.t.Context(), r.key, kv.Item{Value: r.next()})
		assert.NoError(w.t, err)
	}
}
