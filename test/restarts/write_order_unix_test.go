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

var histories = flag.Int("histories", 3, "how many random histories of a client's writes to check")

// Each key has one writer, which numbers its writes, sends them through either of two clients, and
// reads the key between them. It must never find a lower number than the last acknowledged one,
// except as [history.excuse] allows. A history has three parts: random faults, a long outage of one
// node, and a quiet end in which every writer must recover.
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
		require.NoError(t, f.manager.CreateBucket(t.Context(), rebalance.BucketConfig{Name: "b", VBuckets: 1, NoReplicas: true}))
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

// history is one run of writers and faults. The observer's connections aren't disturbed.
type history struct {
	*fleet
	seed     uint64
	clients  [2]*kvclient.Client
	observer *kvclient.Client
	// takeoverStall is how long the next takeover leaves its vbucket pending.
	takeoverStall atomic.Int64

	mu    sync.Mutex
	links []*link
	// sent says how each value was last sent. Any earlier attempts were refused.
	sent   map[string]transmission
	counts map[string]int
	// isCalm means that links have no random delays any more, but only latency.
	isCalm  bool
	latency time.Duration
	// down is the address of the node that is having its long outage. hasMinimum means that the
	// clients know by then that all writes are durable.
	down       string
	hasMinimum bool
}

type transmission struct {
	link *link
	at   time.Time
	// isPrompt means that no fault kept the node from receiving the write.
	isPrompt bool
}

func newHistory(f *fleet, seed uint64) *history {
	h := &history{fleet: f, seed: seed, sent: map[string]transmission{}, counts: map[string]int{}}
	require.NoError(f.t, testbed.Close(f.manager))
	config := f.config
	config.Dial = h.dialer(func(conn net.Conn, _ string) net.Conn { return managerConn{conn, h} })
	f.manager = clustertest.Open(f.t, config)
	require.NoError(f.t, f.manager.CreateBucket(f.t.Context(),
		rebalance.BucketConfig{Name: "b", VBuckets: 6, AnyVBuckets: true, Replicas: 1}))
	options := kvclient.Options{Bucket: "b", Credentials: config.Credentials, Dial: f.config.Dial}
	for _, node := range config.Nodes {
		options.Seeds = append(options.Seeds, node.Addr)
	}
	h.observer = kvclient.New(options)
	f.t.Cleanup(h.observer.Close)
	for i := range h.clients {
		options.Dial = h.dialer(func(conn net.Conn, addr string) net.Conn { return h.newLink(conn, addr, i) })
		h.clients[i] = kvclient.New(options)
		f.t.Cleanup(h.clients[i].Close)
	}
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

func (h *history) locked(change func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	change()
}

func (h *history) run() {
	var writers []*writer
	var running sync.WaitGroup
	var isOver atomic.Bool
	for i := range 24 {
		w := &writer{history: h, rng: h.rand(100 + i)}
		for k := range 3 {
			w.keys = append(w.keys, &register{key: fmt.Sprintf("k%d.%d", i, k), failed: map[string]bool{}})
		}
		writers = append(writers, w)
		running.Go(func() {
			for !isOver.Load() {
				w.step()
			}
		})
	}
	h.randomFaults()
	h.longOutage(h.rand(10), func() {
		isOver.Store(true)
		running.Wait()
	})
	for _, w := range writers {
		running.Go(w.finish)
	}
	running.Wait()
	h.quietEnd(writers)
	h.t.Log(h.counts)
	assert.Greater(h.t, h.counts["acknowledged"], 200, "too few writes to show anything")
	assert.Positive(h.t, h.counts["failed"], "the faults had no effect")
	assert.Zero(h.t, h.counts[sentBehind], sentBehind)
}

func (h *history) randomFaults() {
	var faults sync.WaitGroup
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
	h.locked(func() { h.isCalm = true })
	h.elapse(time.Until(h.lastStallEnds()))
}

// longOutage freezes a replica, and nobody fails it over. The writers stop just before it returns,
// so that they can't cover up what its return does to their keys.
func (h *history) longOutage(rng *rand.Rand, stopWriters func()) {
	minimum := oneOf(rng, "none", "none", "majority")
	h.settleMinimum(minimum)
	replica := oneOf(rng, h.chains()...)[1]
	h.locked(func() { h.down, h.hasMinimum = h.hosts[replica].addr, minimum != "none" })
	thaw := h.freeze(replica)
	h.elapse(2 * time.Minute)
	stopWriters()
	thaw()
	h.locked(func() { h.down, h.hasMinimum = "", false })
	h.settleMinimum("none")
}

// quietEnd gives each writer deadlines that leave less than one round trip to spare. After a last
// stall, it must get its writes through again.
func (h *history) quietEnd(writers []*writer) {
	const roundTrip = 200 * time.Millisecond
	h.locked(func() { h.latency = roundTrip })
	judged := time.Now().Add(20 * time.Second)
	var running sync.WaitGroup
	for i, w := range writers {
		running.Go(func() {
			way, r := ways[i%len(ways)], w.keys[0]
			var tried, written int
			for h.elapse(time.Duration(i) * roundTrip / 13); tried < 20; h.elapse(time.Millisecond) {
				isJudged, value := time.Now().After(judged), r.next()
				ctx, cancel := context.WithTimeout(h.t.Context(), time.Duration(way.roundTrips)*roundTrip+roundTrip*3/4)
				err := way.write(ctx, h.clients[0], r.key, value)
				cancel()
				w.record(r, value, err == nil)
				if isJudged {
					if tried++; err == nil {
						written++
					}
				}
			}
			if written < tried && (testbed.IsVirtualTime() || written < tried/2) { // a busy machine misses some deadlines
				h.count("writers that did not recover")
				h.t.Errorf("only %d of the last %d calls of %s succeeded", written, tried, way.name)
			}
			assert.NoError(h.t, w.check(r, time.Minute))
		})
	}
	h.elapse(8 * time.Second)
	h.locked(func() {
		for _, l := range h.links {
			l.stalledUntil = time.Now().Add(8 * roundTrip)
		}
	})
	running.Wait()
}

// disturbLinks stalls some of the clients' connections to a node, and may then break them.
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
	if h.setMinimum(oneOf(rng, "none", "none", "majority")) == nil {
		h.count("edits")
	}
}

func (h *history) setMinimum(minimum string) error {
	edit := rebalance.BucketEdit{MinDurability: minimum, Confirm: true}
	_, err := h.manager.EditBucket(h.t.Context(), "b", edit)
	return err
}

// settleMinimum sets the minimum durability, and leaves the clients time for several polls.
func (h *history) settleMinimum(minimum string) {
	h.await("the minimum is "+minimum, func() bool { return h.setMinimum(minimum) == nil })
	h.elapse(15 * time.Second)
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

// link is one of a client's connections. The history's mutex guards its fields.
type link struct {
	net.Conn
	history *history
	addr    string
	client  int
	rng     *rand.Rand
	// isProxied means that a reset discards nothing.
	isProxied              bool
	stalledUntil, lastRead time.Time
	// ended stays zero if the client gives the connection up too early.
	ended    time.Time
	isClosed bool
	// requests and answers hold incomplete frames. durable has the unanswered durable writes.
	requests, answers frameBuffer
	durable           map[mcbp.Opaque]bool
}

type frameBuffer []byte

// add returns the frames that p completes.
func (b *frameBuffer) add(p []byte) (frames []mcbp.Frame) {
	for *b = append(*b, p...); ; {
		n, err := mcbp.FrameLen(*b, 1<<20)
		if err != nil || n > len(*b) {
			return frames
		}
		frames, *b = append(frames, mcbp.Frame((*b)[:n])), (*b)[n:]
	}
}

func (h *history) newLink(conn net.Conn, addr string, client int) net.Conn {
	h.mu.Lock()
	defer h.mu.Unlock()
	l := &link{history: h, addr: addr, client: client, rng: h.rand(1000 + len(h.links)), durable: map[mcbp.Opaque]bool{}}
	l.Conn, l.isProxied = lateconn.New(conn, l.send), l.rng.IntN(2) == 0
	h.links = append(h.links, l)
	return l
}

const sentBehind = "requests sent behind an unanswered durable write"

// send records the requests in a segment, and returns its delay.
func (l *link) send(segment []byte) time.Duration {
	h := l.history
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, request := range l.requests.add(segment) {
		if len(l.durable) > 0 {
			h.counts[sentBehind]++
		}
		if request.Opcode() != mcbp.OpSet {
			continue
		}
		h.sent[string(request.Value())] = transmission{l, time.Now(), h.down != "" && h.down != l.addr}
		if h.hasMinimum || len(request.FramingExtras()) > 0 {
			l.durable[request.Opaque()] = true
		}
	}
	delay := h.latency + max(0, time.Until(l.stalledUntil))
	if !h.isCalm && l.rng.IntN(50) == 0 {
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
	for _, answer := range l.answers.add(p[:n]) {
		delete(l.durable, answer.Opaque())
	}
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
	case older.link.client != newer.link.client:
		if !older.isPrompt || newer.at.Sub(older.at) < 5*time.Second {
			return "another client's write was on its way"
		}
	case older.link.addr != newer.link.addr:
		return "the vbucket came to the node"
	case !older.link.ended.IsZero() && !older.link.ended.After(newer.at):
		return "the connection ended"
	}
	return ""
}

// culprit says where a value came from that has overwritten a newer one.
func (h *history) culprit(olderValue, newerValue string) string {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch older, newer := h.sent[olderValue].link, h.sent[newerValue].link; {
	case older == nil:
		return "no write"
	case older.client != newer.client:
		return "the other client"
	}
	return "the same client"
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
	if client := w.clients[oneOf(w.rng, 0, 0, 1)]; w.rng.IntN(4) == 0 {
		w.batch(ctx, client)
	} else {
		r := oneOf(w.rng, w.keys...)
		value := r.next()
		w.record(r, value, oneOf(w.rng, ways...).write(ctx, client, r.key, value) == nil)
	}
	if pause := oneOf(w.rng, 0, 400*time.Millisecond, 2*time.Second); pause > 0 {
		w.elapse(pause)
		for _, r := range w.keys {
			_ = w.check(r, 200*time.Millisecond) // its node may be frozen
		}
	}
}

// way is a way to write one document.
type way struct {
	name       string
	roundTrips int
	write      writeFunc
}

var ways = []way{
	{"Set", 1, setWith((*kvclient.Client).Set)},
	{"SetDurably", 1, setWith((*kvclient.Client).SetDurably)},
	{"Do", 2, inCollection((*kv.Client).Set)},
	{"a durable Do", 2, inCollection((*kv.Client).SetDurably)},
	{"Batch", 1, batchOfOne(false)},
	{"a durable Batch", 1, batchOfOne(true)},
}

type writeFunc func(ctx context.Context, c *kvclient.Client, key string, value []byte) error

func setWith(set func(*kvclient.Client, context.Context, string, kv.Item) (uint64, error)) writeFunc {
	return func(ctx context.Context, c *kvclient.Client, key string, value []byte) error {
		_, err := set(c, ctx, key, kv.Item{Value: value})
		return err
	}
}

// inCollection negotiates collections, so the key on the wire begins with the ID of the default
// one.
func inCollection[Token any](
	set func(*kv.Client, context.Context, uint16, string, []byte, uint64, uint32, uint32) (Token, error),
) writeFunc {
	features := mcbp.AppendFeatures(nil, []mcbp.Feature{mcbp.FeatureCollections, mcbp.FeatureMutationSeqno, mcbp.FeatureXerror})
	return func(ctx context.Context, c *kvclient.Client, key string, value []byte) error {
		var hidden error
		err := c.Do(ctx, key, func(ctx context.Context, node *kv.Client, vb uint16) error {
			if _, hidden = node.Do(ctx, &mcbp.Packet{Opcode: mcbp.OpHello, Value: features}); hidden == nil {
				_, hidden = set(node, ctx, vb, string(mcbp.AppendCollectionID(nil, 0))+key, value, 0, 0, 0)
			}
			if errors.Is(hidden, mcbp.StatusNotMyVBucket) {
				return hidden
			}
			return nil // a callback need not report its timeout
		})
		return errors.Join(err, hidden)
	}
}

func batchOfOne(isDurable bool) writeFunc {
	return func(ctx context.Context, c *kvclient.Client, key string, value []byte) error {
		answers, err := c.Batch(ctx, []mcbp.Packet{setRequest(key, value, isDurable)})
		if err == nil && !isSuccess(answers[0]) {
			return errors.New("not written")
		}
		return err
	}
}

func setRequest(key string, value []byte, isDurable bool) mcbp.Packet {
	p := mcbp.Packet{Opcode: mcbp.OpSet, Key: []byte(key), Value: value, Extras: make([]byte, 8)}
	if isDurable {
		p.Magic, p.FramingExtras = mcbp.MagicFramingRequest, mcbp.Durability{Level: mcbp.DurabilityMajority}.AppendInfo(nil)
	}
	return p
}

func isSuccess(answer mcbp.Frame) bool { return answer != nil && answer.Status() == mcbp.StatusSuccess }

func (w *writer) batch(ctx context.Context, client *kvclient.Client) {
	var requests []mcbp.Packet
	var written []*register
	durable := oneOf(w.rng, 0, 0, 50, 100)
	for range 1 + w.rng.IntN(oneOf(w.rng, 6, 30)) {
		r := oneOf(w.rng, w.keys...)
		requests, written = append(requests, setRequest(r.key, r.next(), w.rng.IntN(100) < durable)), append(written, r)
	}
	answers, err := client.Batch(ctx, requests)
	for i, r := range written {
		w.record(r, requests[i].Value, err == nil && isSuccess(answers[i]))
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
		culprit := w.culprit(found, r.acknowledged)
		w.count("overwritten against the rule by " + culprit)
		w.t.Errorf("found %q, from %s, after %q was acknowledged", found, culprit, r.acknowledged)
	}
	r.acknowledged = "" // so that it only counts once
	return nil
}

// finish checks that no key stays in doubt after the faults have ended.
func (w *writer) finish() {
	for _, r := range w.keys {
		assert.NoError(w.t, w.check(r, time.Minute))
		for _, client := range w.clients {
			value := r.next()
			_, err := client.Set(w.t.Context(), r.key, kv.Item{Value: value})
			assert.NoError(w.t, err)
			w.record(r, value, err == nil)
		}
	}
}
