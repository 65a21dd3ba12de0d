package publish

import (
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/store"
)

// machine holds the publisher's logic. It decides when each node is sent which configuration, and
// when waiting callers are answered. It has no goroutine, clock or logger.
//
// An engine accepts any configuration, even one that is older than its own. So the machine never
// has two requests for the same configuration in flight to one node. But a request that was
// cancelled may still arrive late, and overwrite a newer version. To repair that, the machine sends
// the newest version once more after a delay.
type machine struct {
	// minBatchDelay is the shortest time between publishing one map of a bucket and the next,
	// unless a caller is waiting for the next one.
	minBatchDelay time.Duration
	buckets       map[string]*publication
	// timers counts the timers that have been started, to give each a unique ID.
	timers  int
	effects []effect
}

// publication tracks the publishing of one bucket's map, or of the list of nodes.
type publication struct {
	// These flags track the reading of the map from the store:
	//
	//   - reading: a read is in progress.
	//   - again: another read is needed, because the map may have changed since the last one began.
	//   - rereading: a read has failed, and its retry is scheduled.
	reading, again, rereading bool
	// batching means that the last map was sent a moment ago, so the next one is delayed unless a
	// caller is waiting for it.
	batching bool
	// deferred means that a timer will publish changes that are not urgent.
	deferred bool
	// newest is the result of the last successful read from the store.
	newest     config
	deliveries map[string]*delivery
	// These are the callers that have changed the map, and wait for it to be read from the store
	// and published. The read in progress serves those in thisRead. Those in nextRead arrived after
	// that read had begun, so they need another one.
	nextRead, thisRead []*pendingAnswer
	waiters            []*waiter
}

// target identifies a delivery.
type target struct{ bucket, node string }

// delivery is the state of sending a configuration to one node.
type delivery struct {
	latest  config
	sent    int64
	sending bool
	// mayArriveLate means that a cancelled request, possibly from before the publisher started, may
	// still reach the node and overwrite a newer configuration.
	//
	// If repeat is true, the latest configuration must be sent once more, because the node has lost
	// it or a late request may have overwritten it.
	mayArriveLate, repeat bool
	// These are the IDs of the pending timers, or 0. A timer with any other ID is stale. retryTimer
	// ends the pause after a failed attempt. repeatTimer resends the configuration, in case an
	// older one has reached the node late and replaced it.
	retryTimer, repeatTimer int
	// leaving means that the node is no longer a server of the bucket. The delivery ends once the
	// node has received the configuration in the field latest, or when an attempt fails.
	leaving bool
}

// waiter is a caller that waits until a configuration with a certain revision has been sent to all
// servers. A server to which sending has failed counts as done.
type waiter struct {
	answer   *pendingAnswer
	revision int64
	left     []string
	failed   engineconn.Failed
}

// pendingAnswer is the reply that a caller of [machine.awaitPublished] has yet to get. That caller
// waits for both a bucket's map and the list of nodes. The field open starts at 2, and drops by one
// as each of them is published or fails. The reply is sent at 0.
type pendingAnswer struct {
	id, open int
	err      error
}

// RetryPause is the time before a failed delivery is retried.
const RetryPause = time.Second

// AttemptLimit is the timeout of one attempt to send a node something.
const AttemptLimit = 10 * time.Second

// publishTimeout is the timeout for callers that wait for a map to be published. It allows for two
// attempts: one that is already in progress, and then the attempt that sends the caller's map. The
// extra two seconds let the result of that attempt reach the caller before the timeout does,
// because the result is more informative.
const publishTimeout = 2*AttemptLimit + 2*time.Second

// effect is an action that a [machine] asks its process to carry out.
type effect interface{ isEffect() }

type (
	// readMap asks for a bucket's map, or the list of nodes, to be read from the store. The result
	// is reported to machine.mapRead.
	readMap struct{ Bucket string }
	// arm starts a timer that sends the message Due to the process. That message is a rereadDue,
	// batchDue, deferredDue or deliveryDue.
	arm struct {
		After time.Duration
		Due   any
	}
	// sendMap sends a configuration to a node. The result is reported to machine.handleMapSent.
	sendMap struct {
		To  target
		Map config
	}
	// dropDelivery cancels the last attempt to send something to a node.
	dropDelivery struct{ To target }
	// answer carries the reply to a caller of machine.awaitPublished. Each caller gets exactly one.
	answer struct {
		ID  int
		Err error
	}
)

func (readMap) isEffect()      {}
func (arm) isEffect()          {}
func (sendMap) isEffect()      {}
func (dropDelivery) isEffect() {}
func (answer) isEffect()       {}

// The messages of timers.
type (
	rereadDue   struct{ bucket string }
	batchDue    struct{ bucket string }
	deferredDue struct{ bucket string }
	deliveryDue struct {
		to    target
		timer int
	}
)

func newMachine(minBatchDelay time.Duration) *machine {
	return &machine{minBatchDelay: minBatchDelay, buckets: map[string]*publication{}}
}

func (m *machine) emit(e effect) { m.effects = append(m.effects, e) }

// takeEffects returns the pending effects, and clears them.
func (m *machine) takeEffects() []effect {
	effects := m.effects
	m.effects = nil
	return effects
}

// handleMapChange arranges for a bucket's changed map to be read from the store and published.
func (m *machine) handleMapChange(bucket string) []effect {
	m.read(bucket)
	return m.takeEffects()
}

// handleAdmissionChanged updates the list of nodes when a node starts or stops letting clients use
// a bucket.
//
// It does nothing until the list has been requested for another reason. Before that, the store may
// be an outdated copy, which could name the wrong nodes.
func (m *machine) handleAdmissionChanged() []effect {
	if pub := m.publication(NodeList); pub.reading || pub.newest.revision > 0 {
		m.read(NodeList)
	}
	return m.takeEffects()
}

// replicaDelay is how long a new replica may stay unknown to clients.
const replicaDelay = 500 * time.Millisecond

// handleReplicaAdded records that a bucket's map has gained a replica. No client waits for such a
// change, so it is published with the next map, or after replicaDelay at the latest.
func (m *machine) handleReplicaAdded(bucket string) []effect {
	if pub := m.publication(bucket); !pub.deferred {
		pub.deferred = true
		m.emit(arm{replicaDelay, deferredDue{bucket}})
	}
	return m.takeEffects()
}

// handleDeferredDue publishes the new replicas that [machine.handleReplicaAdded] has held back in
// order to batch them. It does nothing if they have been published with another change in the
// meantime.
func (m *machine) handleDeferredDue(bucket string) []effect {
	if m.publication(bucket).deferred {
		m.read(bucket)
	}
	return m.takeEffects()
}

// awaitPublished publishes a bucket's current map and the list of nodes. The caller with the given
// ID is answered once every server has received both, or has failed to.
func (m *machine) awaitPublished(id int, bucket string) []effect {
	answer := &pendingAnswer{id: id, open: 2}
	for _, name := range []string{bucket, NodeList} {
		pub := m.publication(name)
		pub.nextRead = append(pub.nextRead, answer)
		m.read(name)
	}
	return m.takeEffects()
}

func (m *machine) settle(a *pendingAnswer, err error) {
	a.open--
	if a.err == nil {
		a.err = err
	}
	if a.open == 0 {
		m.emit(answer{a.id, a.err})
	}
}

func (m *machine) publication(bucket string) *publication {
	pub := m.buckets[bucket]
	if pub == nil {
		pub = &publication{deliveries: map[string]*delivery{}}
		m.buckets[bucket] = pub
	}
	return pub
}

func (m *machine) read(bucket string) {
	pub := m.publication(bucket)
	if pub.reading || (pub.batching && len(pub.nextRead) == 0) {
		pub.again = true
		return
	}
	pub.reading = true
	pub.again = false
	pub.deferred = false
	pub.thisRead, pub.nextRead = pub.nextRead, nil
	m.emit(readMap{bucket})
}

// reread tries again to read a bucket's map from the store, after an earlier read has failed.
func (m *machine) reread(bucket string) []effect {
	m.publication(bucket).rereading = false
	m.read(bucket)
	return m.takeEffects()
}

// mapRead handles the result of a readMap effect. If the configuration could be read, it is sent to
// the servers.
func (m *machine) mapRead(bucket string, ready config, err error) []effect {
	pub := m.publication(bucket)
	pub.reading = false
	if err == nil {
		m.distribute(bucket, pub, ready)
		m.startBatch(bucket, pub, ready)
	} else {
		m.handleReadFailed(bucket, pub, err)
	}
	if pub.again {
		m.read(bucket)
	}
	return m.takeEffects()
}

const (
	// delayPerByte makes the pause between two maps of a bucket grow with their cost. The pause is
	// this long for every byte that was encoded or sent to a node. That is about ten times the CPU
	// time that a byte takes, so publishing a bucket's maps normally uses at most a tenth of a
	// core.
	delayPerByte = 20 * time.Nanosecond
	// minBatchDelay is the shortest pause between two maps of a bucket. For a small map,
	// delayPerByte alone would give too short a pause, because the fixed cost of a request to an
	// agent outweighs the cost of the bytes.
	minBatchDelay = 10 * time.Millisecond
	// maxBatchDelay limits how long clients of a very large bucket may have an outdated map.
	maxBatchDelay = time.Second
)

// startBatch delays the next map, so that several changes are published together. Otherwise a whole
// map would be sent for each move of a vbucket.
func (m *machine) startBatch(bucket string, pub *publication, ready config) {
	delay := time.Duration(len(ready.config)*(1+len(ready.servers))) * delayPerByte
	delay = min(max(delay, m.minBatchDelay), maxBatchDelay)
	if pub.batching || delay == 0 {
		return
	}
	pub.batching = true
	m.emit(arm{delay, batchDue{bucket}})
}

// batchDue ends the delay that [machine.startBatch] has begun. If the bucket's map has changed
// during the delay, it is published now.
func (m *machine) batchDue(bucket string) []effect {
	pub := m.publication(bucket)
	pub.batching = false
	if pub.again {
		m.read(bucket)
	}
	return m.takeEffects()
}

func (m *machine) handleReadFailed(bucket string, pub *publication, err error) {
	for _, answer := range pub.thisRead {
		m.settle(answer, err)
	}
	pub.thisRead = nil
	switch {
	case errors.Is(err, store.ErrNotFound):
		m.handleBucketDeleted(bucket, pub)
	case !pub.rereading:
		pub.rereading = true
		m.emit(arm{RetryPause, rereadDue{bucket}})
	}
}

// handleBucketDeleted stops sending the map of a deleted bucket to the nodes.
func (m *machine) handleBucketDeleted(bucket string, pub *publication) {
	if len(pub.deliveries) == 0 {
		return
	}
	for _, node := range slices.Sorted(maps.Keys(pub.deliveries)) {
		l := pub.deliveries[node]
		l.latest = config{}
		l.leaving = true
		l.repeat = false
		m.noteResult(pub, node, 0, store.ErrNotFound)
		m.advance(pub, target{bucket, node}, l)
	}
	m.read(NodeList)
}

// distribute sends a newly read configuration to all servers.
//
// A node that is no longer a server isn't sent the new map. A node includes its map in its
// NOT_MY_VBUCKET answers, and if gocbcore gets such an answer with a map that omits the answering
// node, it closes the connection and never recovers. So a former server keeps the last map that
// lists it, which already shows where the vbuckets have gone.
//
// The list of nodes is not part of such answers, so a former server is sent that list one more
// time.
func (m *machine) distribute(bucket string, pub *publication, ready config) {
	pub.newest = ready
	for _, node := range ready.servers {
		if pub.deliveries[node] == nil {
			pub.deliveries[node] = &delivery{mayArriveLate: true}
		}
	}
	for _, node := range slices.Sorted(maps.Keys(pub.deliveries)) {
		l := pub.deliveries[node]
		l.leaving = !slices.Contains(ready.servers, node)
		if !l.leaving || bucket == NodeList {
			l.latest = ready
		}
		m.advance(pub, target{bucket, node}, l)
	}
	for _, answer := range pub.thisRead {
		w := &waiter{answer: answer, revision: ready.revision}
		for _, node := range ready.servers {
			if pub.deliveries[node].sent < ready.revision && !slices.Contains(ready.unlisted, node) {
				w.left = append(w.left, node)
			}
		}
		pub.waiters = append(pub.waiters, w)
	}
	pub.thisRead = nil
	m.answerWaiters(pub)
	if list := m.publication(NodeList); bucket != NodeList &&
		(list.reading || !slices.Equal(ready.servers, list.newest.byBucket[bucket]) || ready.management != list.newest.management) {
		m.read(NodeList)
	}
}

// handleConfigLost records that a node has lost its configuration, for example in a restart.
func (m *machine) handleConfigLost(bucket, node string) []effect {
	for _, name := range []string{bucket, NodeList} {
		pub := m.publication(name)
		if l := pub.deliveries[node]; l != nil {
			l.sent, l.repeat = 0, l.sending // an attempt in progress may have arrived before the restart
			m.advance(pub, target{name, node}, l)
		}
	}
	return m.takeEffects()
}

// advance starts to send the latest configuration to a node, if the node needs it and no request is
// in flight. If the node is leaving the bucket and has its last configuration, advance stops
// tracking it.
func (m *machine) advance(pub *publication, at target, l *delivery) {
	behind := l.sent < l.latest.revision
	switch {
	case l.sending:
	case l.leaving && !behind:
		m.drop(pub, at)
	case behind || l.repeat:
		l.sending, l.repeat = true, false
		m.emit(sendMap{at, l.latest})
	}
}

func (m *machine) drop(pub *publication, at target) {
	delete(pub.deliveries, at.node)
	m.emit(dropDelivery{at})
}

// handleMapSent handles the result of a sendMap effect, which is one attempt to send a
// configuration to a node.
func (m *machine) handleMapSent(at target, revision int64, err error) []effect {
	pub := m.publication(at.bucket)
	l := pub.deliveries[at.node]
	l.sending = false
	m.noteResult(pub, at.node, revision, err)
	switch {
	case err == nil:
		l.sent = revision
		if l.mayArriveLate {
			l.mayArriveLate = false
			l.repeatTimer = m.arm(AttemptLimit, at)
		}
		m.advance(pub, at, l)
	case l.leaving:
		// Don't retry on a node that is leaving. It has no more data, and may have been switched
		// off.
		m.drop(pub, at)
	default:
		l.mayArriveLate = true
		if l.retryTimer == 0 {
			l.retryTimer = m.arm(RetryPause, at)
		}
	}
	return m.takeEffects()
}

func (m *machine) arm(after time.Duration, at target) int {
	m.timers++
	m.emit(arm{after, deliveryDue{at, m.timers}})
	return m.timers
}

// deliveryDue handles a timer of a delivery. Outdated timers are ignored.
func (m *machine) deliveryDue(at target, timer int) []effect {
	pub := m.publication(at.bucket)
	l := pub.deliveries[at.node]
	switch {
	case l == nil:
		return nil
	case timer == l.retryTimer:
		l.retryTimer = 0
	case timer == l.repeatTimer:
		l.repeatTimer, l.repeat = 0, true
	default:
		return nil
	}
	m.advance(pub, at, l)
	return m.takeEffects()
}

// noteResult tells the waiting callers how an attempt to send a configuration to a node has ended.
// After a failure, they stop waiting for that node, and will get its error. After a success, they
// stop waiting for it if the revision that was sent is at least the one that they need.
func (m *machine) noteResult(pub *publication, node string, revision int64, err error) {
	for _, w := range pub.waiters {
		at := slices.Index(w.left, node)
		if at < 0 || (err == nil && revision < w.revision) {
			continue
		}
		w.left = slices.Delete(w.left, at, at+1)
		if err != nil {
			if w.failed == nil {
				w.failed = engineconn.Failed{}
			}
			w.failed[node] = err
		}
	}
	m.answerWaiters(pub)
}

func (m *machine) answerWaiters(pub *publication) {
	pub.waiters = slices.DeleteFunc(pub.waiters, func(w *waiter) bool {
		if len(w.left) > 0 {
			return false
		}
		m.settle(w.answer, w.failed.Err())
		return true
	})
}
