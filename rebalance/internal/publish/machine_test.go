package publish

import (
	"errors"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/shearpin/shearpin/rebalance/store"
	_ "github.com/shearpin/shearpin/test/seeds" // seeds rapid
)

var errInjected = errors.New("injected")

func mapOf(revision int64, servers ...string) config {
	return config{revision: revision, servers: servers}
}

// publishing returns a machine that is sending revision 1 of a map to its two nodes, a and b.
func publishing(t *testing.T) *machine {
	t.Helper()
	m := newMachine(0)
	require.Equal(t, []effect{readMap{"orders"}}, m.handleMapChange("orders"))
	require.Equal(t, []effect{
		sendMap{target{"orders", "a"}, mapOf(1, "a", "b")}, sendMap{target{"orders", "b"}, mapOf(1, "a", "b")}, readMap{NodeList},
	}, m.mapRead("orders", mapOf(1, "a", "b"), nil))
	return m
}

func TestAWaiterForAMissingBucketIsAnswered(t *testing.T) {
	m := newMachine(0)
	assert.Equal(t, []effect{readMap{"orders"}, readMap{NodeList}}, m.awaitPublished(1, "orders"))
	assert.Empty(t, m.mapRead("orders", config{}, store.ErrNotFound))
	assert.Equal(t, []effect{answer{1, store.ErrNotFound}}, m.mapRead(NodeList, config{}, nil), "no servers, no bucket")
}

func TestAWaiterIsNotAnsweredFromAnEarlierRead(t *testing.T) {
	m := newMachine(0)
	m.handleMapChange("orders")
	assert.Equal(t, []effect{readMap{NodeList}}, m.awaitPublished(1, "orders"))
	assert.Equal(t, []effect{readMap{"orders"}}, m.mapRead("orders", mapOf(1), nil))
	assert.NotContains(t, m.mapRead(NodeList, mapOf(1), nil), answer{ID: 1})
	assert.Contains(t, m.mapRead("orders", mapOf(1), nil), answer{ID: 1})
}

func TestFailedReadsShareOneRetry(t *testing.T) {
	m := newMachine(0)
	m.handleMapChange("orders")
	assert.Equal(t, []effect{arm{RetryPause, rereadDue{"orders"}}}, m.mapRead("orders", config{}, errInjected))
	assert.Equal(t, []effect{readMap{"orders"}}, m.handleMapChange("orders"))
	assert.Empty(t, m.mapRead("orders", config{}, errInjected), "a retry is already scheduled")
	assert.Equal(t, []effect{readMap{"orders"}}, m.reread("orders"))
	assert.Equal(t, []effect{arm{RetryPause, rereadDue{"orders"}}}, m.mapRead("orders", config{}, errInjected))
}

// Otherwise every move of a vbucket would cost a whole map, which may have a megabyte.
func TestChangesSoonAfterLargeMapAreBatched(t *testing.T) {
	m := publishing(t)
	large := func(revision int64) config {
		ready := mapOf(revision, "a", "b")
		ready.config = make([]byte, 1_000_000)
		return ready
	}
	m.handleMapChange("orders")
	assert.Contains(t, m.mapRead("orders", large(2), nil), arm{60 * time.Millisecond, batchDue{"orders"}})
	assert.Empty(t, m.handleMapChange("orders"))
	assert.Empty(t, m.handleMapChange("orders"))
	assert.Contains(t, m.awaitPublished(1, "orders"), readMap{"orders"}, "somebody waits for it")
	assert.Empty(t, m.handleMapChange("orders"))
	assert.Empty(t, m.mapRead("orders", large(3), nil), "the last change has to wait")
	assert.Equal(t, []effect{readMap{"orders"}}, m.batchDue("orders"))
	assert.Equal(t, []effect{arm{60 * time.Millisecond, batchDue{"orders"}}}, m.mapRead("orders", large(4), nil))
	assert.Empty(t, m.batchDue("orders"))
	assert.Equal(t, []effect{readMap{"orders"}}, m.handleMapChange("orders"))
}

// Each map costs a request to every node, however small it is.
func TestChangesSoonAfterSmallMapAreBatched(t *testing.T) {
	m := newMachine(minBatchDelay)
	m.handleMapChange("orders")
	assert.Contains(t, m.mapRead("orders", mapOf(1, "a"), nil), arm{minBatchDelay, batchDue{"orders"}})
	assert.Empty(t, m.handleMapChange("orders"))
	assert.Empty(t, m.handleMapChange("orders"))
	assert.Equal(t, []effect{readMap{"orders"}}, m.batchDue("orders"))
}

func TestNewReplicasWaitForALargerBatch(t *testing.T) {
	m := newMachine(0)
	timer := []effect{arm{replicaDelay, deferredDue{"orders"}}}
	assert.Equal(t, timer, m.handleReplicaAdded("orders"))
	assert.Empty(t, m.handleReplicaAdded("orders"))
	assert.Equal(t, []effect{readMap{"orders"}}, m.handleDeferredDue("orders"))
	assert.Equal(t, timer, m.handleReplicaAdded("orders"), "the read may have missed this one")
	m.mapRead("orders", mapOf(1, "a"), nil)

	assert.Equal(t, []effect{readMap{"orders"}}, m.handleMapChange("orders"), "a new active doesn't wait")
	m.mapRead("orders", mapOf(2, "a"), nil)
	assert.Empty(t, m.handleDeferredDue("orders"), "its map has the replica too")
}

// An engine that is restarted has forgotten its maps, however new they were.
func TestMapIsResentToRestartedNode(t *testing.T) {
	a, b := target{"orders", "a"}, target{"orders", "b"}
	m := publishing(t)
	m.handleMapSent(a, 1, nil)
	assert.Equal(t, []effect{sendMap{a, mapOf(1, "a", "b")}}, m.handleConfigLost("orders", "a"))
	assert.Empty(t, m.handleConfigLost("orders", "b"), "one is under way")
	assert.Contains(t, m.handleMapSent(b, 1, nil), sendMap{b, mapOf(1, "a", "b")})
	assert.Empty(t, m.handleConfigLost("orders", "c"))
}

// A leaving node still gets the last map that lists it, but no later one.
func TestALeavingNodeGetsTheLastMapThatListsIt(t *testing.T) {
	a, b := target{"orders", "a"}, target{"orders", "b"}
	m := publishing(t)
	m.handleMapSent(a, 1, nil)
	m.handleMapChange("orders")
	m.mapRead("orders", mapOf(2, "a", "b"), nil)
	m.handleMapSent(a, 2, nil)
	m.handleMapChange("orders")
	assert.Equal(t, []effect{sendMap{a, mapOf(3, "a")}}, m.mapRead("orders", mapOf(3, "a"), nil))
	assert.Equal(t, []effect{
		arm{AttemptLimit, deliveryDue{b, 2}}, sendMap{b, mapOf(2, "a", "b")},
	}, m.handleMapSent(b, 1, nil))
	assert.Equal(t, []effect{dropDelivery{b}}, m.handleMapSent(b, 2, nil))
	assert.Empty(t, m.deliveryDue(b, 2), "gone")
}

func TestAnAttemptBegunBeforeTheRepeatTimerDoesNotCountAsTheRepeat(t *testing.T) {
	a := target{"orders", "a"}
	m := publishing(t)
	assert.Equal(t, []effect{arm{AttemptLimit, deliveryDue{a, 1}}}, m.handleMapSent(a, 1, nil))
	m.handleMapChange("orders")
	m.mapRead("orders", mapOf(2, "a", "b"), nil)
	assert.Empty(t, m.deliveryDue(a, 1), "revision 2 is under way")
	assert.Equal(t, []effect{sendMap{a, mapOf(2, "a", "b")}}, m.handleMapSent(a, 2, nil))
	assert.Empty(t, m.handleMapSent(a, 2, nil))
}

// The list of nodes may reflect a set of servers that no read of the bucket ever sees.
func TestTheNodeListIsReadAgainIfItDisagreesWithABucket(t *testing.T) {
	list := func(revision int64, servers ...string) config {
		return config{revision: revision, servers: servers, byBucket: map[string][]string{"orders": servers}}
	}
	for name, again := range map[string]func(m *machine) []effect{
		"the bucket first": func(m *machine) []effect {
			m.mapRead("orders", mapOf(3, "a", "b"), nil)
			return m.mapRead(NodeList, list(2, "c"), nil)
		},
		"the list first": func(m *machine) []effect {
			m.mapRead(NodeList, list(2, "c"), nil)
			return m.mapRead("orders", mapOf(3, "a", "b"), nil)
		},
	} {
		m := publishing(t)
		m.mapRead(NodeList, list(1, "a", "b"), nil)
		m.awaitPublished(1, "orders")
		assert.Contains(t, again(m), readMap{NodeList}, name)
	}
	m := publishing(t)
	m.mapRead(NodeList, list(1, "a", "b"), nil)
	m.handleMapChange("orders")
	assert.NotContains(t, m.mapRead("orders", mapOf(2, "a", "b"), nil), readMap{NodeList}, "as it was read")
}

// For any order of changes, failures and crashes, every caller gets exactly one correct answer, and
// every server ends up with the newest map, even if abandoned attempts arrive late.
func TestPublisherMachineWithRandomEventOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		h := &publisherHistory{t: t, open: map[int]question{}, held: map[target]int64{}, taken: map[target]int64{}}
		h.change()
		h.die()
		for range rapid.IntRange(1, 80).Draw(t, "events") {
			h.event()
		}
		h.drain()
		require.Empty(t, h.open, "every request is answered")
		for _, node := range h.store.servers {
			require.Equal(t, h.store.revision, h.held[target{"orders", node}], node)
			require.Equal(t, h.machine.buckets[NodeList].newest.revision, h.held[target{NodeList, node}], node)
		}
		require.Equal(t, h.store.servers, h.machine.buckets[NodeList].newest.servers)
		for name, pub := range h.machine.buckets {
			require.ElementsMatch(t, h.store.servers, slices.Collect(maps.Keys(pub.deliveries)), "deliveries of %q", name)
			require.Empty(t, pub.waiters)
		}
	})
}

// publisherHistory is a publisher's world: a store, nodes, and a clock.
type publisherHistory struct {
	t       *rapid.T
	machine *machine
	now     time.Duration
	store   config
	// held is the configuration that each node has; taken is the newest one that the node has
	// acknowledged to this publisher.
	held, taken map[target]int64

	lastID int
	open   map[int]question
	reads  []string
	sends  []sendMap
	timers []publisherTimer
	late   []arrival
}

// question is a caller's wait until the nodes have the map that was in the store when the caller
// asked, or a newer one.
type question struct {
	revision int64
	// seen are the readings since then.
	seen map[string][]config
}

type publisherTimer struct {
	arm
	due  time.Duration
	gone bool // its delivery was dropped
}

// arrival is an abandoned attempt that may still reach its node.
type arrival struct {
	due  time.Duration
	sent sendMap
}

var publisherNodes = []string{"a", "b", "c"}

func (h *publisherHistory) change() {
	h.store.revision++
	h.store.config = make([]byte, rapid.SampledFrom([]int{0, 100_000}).Draw(h.t, "size"))
	h.store.servers = nil
	which := rapid.IntRange(1, 1<<len(publisherNodes)-1).Draw(h.t, "servers")
	for i, node := range publisherNodes {
		if which&(1<<i) != 0 {
			h.store.servers = append(h.store.servers, node)
		}
	}
}

// die replaces the machine. The old one's attempts are abandoned, and may arrive late.
func (h *publisherHistory) die() {
	for len(h.sends) > 0 {
		h.giveUp(h.pickSend())
	}
	h.machine, h.reads, h.timers = newMachine(0), nil, nil
	clear(h.open)
	clear(h.taken)
	h.perform(h.machine.handleMapChange("orders"))
}

func (h *publisherHistory) event() {
	switch rapid.IntRange(0, 12).Draw(h.t, "kind") {
	case 0, 1:
		h.change()
		h.perform(h.machine.handleMapChange("orders"))
	case 2, 3:
		h.lastID++
		h.open[h.lastID] = question{h.store.revision, map[string][]config{}}
		h.perform(h.machine.awaitPublished(h.lastID, "orders"))
	case 4, 5, 6:
		h.endRead(rapid.IntRange(0, 3).Draw(h.t, "fails") == 0)
	case 7, 8, 9:
		if len(h.sends) > 0 {
			h.endSend(h.pickSend(), rapid.IntRange(0, 2).Draw(h.t, "fails") == 0)
		}
	case 10, 11:
		h.pass(time.Duration(rapid.IntRange(1, 12000).Draw(h.t, "pause")) * time.Millisecond)
	case 12:
		if rapid.IntRange(0, 4).Draw(h.t, "dies") == 0 {
			h.die()
		}
	}
}

func (h *publisherHistory) endRead(fails bool) {
	if len(h.reads) == 0 {
		return
	}
	i := rapid.IntRange(0, len(h.reads)-1).Draw(h.t, "which read")
	bucket := h.reads[i]
	h.reads = slices.Delete(h.reads, i, i+1)
	if fails {
		h.perform(h.machine.mapRead(bucket, config{}, errInjected))
		return
	}
	ready := config{revision: h.store.revision, config: h.store.config, servers: slices.Clone(h.store.servers)}
	if bucket == NodeList {
		ready.byBucket = map[string][]string{"orders": ready.servers}
	}
	effects := h.machine.mapRead(bucket, ready, nil)
	for _, q := range h.open {
		q.seen[bucket] = append(q.seen[bucket], h.machine.buckets[bucket].newest)
	}
	h.perform(effects)
}

func (h *publisherHistory) pickSend() sendMap {
	i := rapid.IntRange(0, len(h.sends)-1).Draw(h.t, "which send")
	sent := h.sends[i]
	h.sends = slices.Delete(h.sends, i, i+1)
	return sent
}

func (h *publisherHistory) endSend(sent sendMap, fails bool) {
	if fails {
		h.giveUp(sent)
		h.perform(h.machine.handleMapSent(sent.To, sent.Map.revision, errInjected))
		return
	}
	h.held[sent.To], h.taken[sent.To] = sent.Map.revision, sent.Map.revision
	h.perform(h.machine.handleMapSent(sent.To, sent.Map.revision, nil))
}

func (h *publisherHistory) giveUp(sent sendMap) {
	if rapid.Bool().Draw(h.t, "arrives") {
		due := h.now + time.Duration(rapid.IntRange(0, int(AttemptLimit/time.Millisecond)).Draw(h.t, "late"))*time.Millisecond
		h.late = append(h.late, arrival{due, sent})
	}
}

// pass advances the clock to the next due timer.
func (h *publisherHistory) pass(pause time.Duration) {
	end := h.now + pause
	for {
		for i := 0; i < len(h.late); {
			if a := h.late[i]; a.due <= h.now {
				h.held[a.sent.To] = a.sent.Map.revision
				h.late = slices.Delete(h.late, i, i+1)
			} else {
				i++
			}
		}
		next := slices.IndexFunc(h.timers, func(t publisherTimer) bool { return t.due <= h.now })
		if next >= 0 {
			timer := h.timers[next]
			h.timers = slices.Delete(h.timers, next, next+1)
			h.fire(timer)
			continue
		}
		if h.now == end {
			return
		}
		h.now += min(time.Millisecond, end-h.now)
	}
}

func (h *publisherHistory) fire(timer publisherTimer) {
	switch due := timer.Due.(type) {
	case rereadDue:
		h.perform(h.machine.reread(due.bucket))
	case batchDue:
		h.perform(h.machine.batchDue(due.bucket))
	case deliveryDue:
		effects := h.machine.deliveryDue(due.to, due.timer)
		if timer.gone {
			require.Empty(h.t, effects, "the timer of a delivery that is gone")
		}
		h.perform(effects)
	}
}

func (h *publisherHistory) perform(effects []effect) {
	for _, effect := range effects {
		switch e := effect.(type) {
		case readMap:
			require.NotContains(h.t, h.reads, e.Bucket, "is being read")
			h.reads = append(h.reads, e.Bucket)
		case sendMap:
			for _, other := range h.sends {
				require.NotEqual(h.t, other.To, e.To, "two attempts at a time")
			}
			if e.To.bucket != NodeList {
				require.Contains(h.t, e.Map.servers, e.To.node, "a map without the node")
			}
			h.sends = append(h.sends, e)
		case arm:
			h.arm(e)
		case dropDelivery:
			for i := range h.timers {
				if due, ok := h.timers[i].Due.(deliveryDue); ok && due.to == e.To {
					h.timers[i].gone = true
				}
			}
		case answer:
			h.handleAnswer(e)
		}
	}
}

func (h *publisherHistory) arm(e arm) {
	what := func(due any) any {
		if d, ok := due.(deliveryDue); ok {
			return d.to
		}
		return due
	}
	if e.After == RetryPause {
		for _, timer := range h.timers {
			require.False(h.t, !timer.gone && timer.After == e.After && what(timer.Due) == what(e.Due), "a second retry: %v", what(e.Due))
		}
	}
	h.timers = append(h.timers, publisherTimer{arm: e, due: h.now + e.After})
}

func (h *publisherHistory) handleAnswer(e answer) {
	q, ok := h.open[e.ID]
	require.True(h.t, ok, "answered twice, or never asked")
	delete(h.open, e.ID)
	if e.Err != nil {
		require.ErrorIs(h.t, e.Err, errInjected)
		return
	}
	for _, bucket := range []string{"orders", NodeList} {
		require.True(h.t, slices.ContainsFunc(q.seen[bucket], func(ready config) bool {
			if bucket != NodeList && ready.revision < q.revision {
				return false
			}
			return !slices.ContainsFunc(ready.servers, func(node string) bool {
				return h.taken[target{bucket, node}] < ready.revision
			})
		}), "%q has not come to the nodes", bucket)
	}
}

// drain lets everything succeed until there is nothing left to do.
func (h *publisherHistory) drain() {
	for rounds := 0; len(h.reads)+len(h.sends)+len(h.timers)+len(h.late) > 0; rounds++ {
		require.Less(h.t, rounds, 1000, "it goes on for ever")
		switch {
		case len(h.reads) > 0:
			h.endRead(false)
		case len(h.sends) > 0:
			h.endSend(h.pickSend(), false)
		default:
			h.pass(time.Second)
		}
	}
}
