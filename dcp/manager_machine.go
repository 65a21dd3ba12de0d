package dcp

import (
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// managerMachine decides from which producer one node replicates each vbucket, and keeps those
// streams running. It is a pure state machine.
//
// For each vbucket it records which producer was requested, and which replication (a pair of
// connections to producer and consumer) carries the stream now. Only requests of the current epoch
// may change the producer.
//
// A node must never have two consumer streams for a vbucket. So changes to one vbucket run in
// order, and the old stream is closed before the new one is opened. Different vbuckets and
// different replications don't wait for each other.
//
// The code that starts and stops whole replications is in manager_replications.go.
type managerMachine struct {
	bucket, consumer string
	conns            int
	limits           Limits
	// jitter returns a random duration from 0 to its argument, to be added to a retry delay.
	jitter func(time.Duration) time.Duration

	epoch uint64
	// prepared means that Prepare has succeeded for the current epoch, so no request of an older
	// epoch can still take effect. Until then, requests to change streams are refused.
	prepared bool
	replicas map[uint16]*replica
	// lost holds the vbuckets whose streams the manager may open on its own initiative. Either the
	// stream broke, or a caller asked for it to be opened in the background. A stream that a caller
	// has closed is not listed.
	lost         map[uint16]*replica
	replications map[replicationKey]*replicationState
	// calls holds the requests that await a reply. Calls of Prepare and Shut are tracked
	// separately.
	calls    map[callID]struct{}
	prepares []*prepare
	// unfenced holds the takeovers that failed but may still be running. staleConnections tracks
	// the connections that an earlier manager left open. Either could change a vbucket's state, so
	// [Manager.Prepare] waits until both are gone.
	unfenced         map[replicationKey]*unfencedTakeovers
	staleConnections staleConnections
	// batches gathers the stream operations that result from the current event, so that each
	// replication gets them in a single call. sent holds the calls that await a reply.
	batches map[replicationKey]*batch
	sent    map[callID]*batch
	nextID  callID
	// streamRequests is [Status].StreamRequests, and vbucketRequests the same for each vbucket.
	streamRequests  uint64
	vbucketRequests map[uint16]uint64
	// foreignSearch tracks the search for another process's connections to the engine. Such a
	// connection may have a vbucket's stream open, and so keep us from opening our own.
	foreignSearch foreignSearch
	// rebuilding is the replication that is reconnecting because it was marked as outdated, for
	// example after a certificate change. Only one does so at a time.
	rebuilding replicationKey
	stop       managerStop
	// suspended is true after [Manager.Suspend], until the next Continue or Prepare.
	suspended bool
	out       []managerEffect
}

func newManagerMachine(bucket, consumer string, conns int, limits Limits) *managerMachine {
	return &managerMachine{
		bucket: bucket, consumer: consumer, conns: max(conns, 1), limits: limits.withDefaults(),
		jitter:       func(time.Duration) time.Duration { return 0 },
		replicas:     map[uint16]*replica{},
		lost:         map[uint16]*replica{},
		replications: map[replicationKey]*replicationState{},
		calls:        map[callID]struct{}{},
		batches:      map[replicationKey]*batch{},
		sent:         map[callID]*batch{},
		unfenced:     map[replicationKey]*unfencedTakeovers{},

		vbucketRequests: map[uint16]uint64{},
	}
}

func (m *managerMachine) emit(e managerEffect) { m.out = append(m.out, e) }

// takeEffects returns the actions that the process must carry out for the last event, and clears
// the list. It first adds a call for each replication that has new stream operations.
func (m *managerMachine) takeEffects() []managerEffect {
	m.flush()
	out := m.out
	m.out = nil
	return out
}

// admitInEpoch is like admit, for a request that carries an epoch. It also refuses the request
// unless the epoch is current, Prepare has succeeded for it, and the manager is not suspended.
func (m *managerMachine) admitInEpoch(id callID, epoch uint64) bool {
	var err error
	switch {
	case m.stop.asked:
		err = ErrShut
	case m.suspended:
		err = ErrSuspended
	case epoch != m.epoch:
		err = &StaleEpoch{Got: epoch, Current: m.epoch}
	case !m.prepared:
		err = &StaleEpoch{Got: epoch}
	default:
		return m.admit(id)
	}
	m.emit(answerManager{call: id, err: err})
	return false
}

// admit registers a request as awaiting a reply, and returns true. If the manager is shutting down
// or has too many such requests, admit replies with an error and returns false. Overload never
// drops a request that was already registered.
func (m *managerMachine) admit(id callID) bool {
	var err error
	switch {
	case m.stop.asked:
		err = ErrShut
	case len(m.calls) >= m.limits.Calls:
		err = &OverloadedError{What: "calls", Limit: m.limits.Calls}
	default:
		m.calls[id] = struct{}{}
		return true
	}
	m.emit(answerManager{call: id, err: err})
	return false
}

// answer sends the reply to a request that admit has registered. It does nothing if the request
// already has its reply.
func (m *managerMachine) answer(id callID, err error) {
	if _, open := m.calls[id]; open {
		delete(m.calls, id)
		m.emit(answerManager{call: id, err: err})
	}
}

// apply handles [Manager.Apply] and its variants, which differ only in the kind of operation that
// opens the streams. The map gives each vbucket's new producer, or "" to close its stream.
func (m *managerMachine) apply(id callID, epoch uint64, owner string, changes map[uint16]string, add opKind, now time.Time) {
	if m.admitInEpoch(id, epoch) {
		m.change(id, owner, changes, add, now)
	}
}

// applyCall collects the results of a request that changes several vbuckets. The caller gets its
// reply once every vbucket has a result.
type applyCall struct {
	id   callID
	open int
	errs map[uint16]error
}

// change queues one stream change for each vbucket in a request. The request must already have
// passed admitInEpoch.
func (m *managerMachine) change(id callID, owner string, changes map[uint16]string, add opKind, now time.Time) {
	call := &applyCall{id: id, open: len(changes), errs: map[uint16]error{}}
	for _, vb := range slices.Sorted(maps.Keys(changes)) {
		r := m.replica(vb)
		r.owner, r.epoch = owner, m.epoch
		if add != opAdd {
			r.compared = false
		}
		m.enqueue(r, &work{replica: r, producer: changes[vb], call: call, add: add}, now)
	}
	if len(changes) == 0 {
		m.answer(id, nil)
	}
}

// settle records the result of one vbucket's [work] in the request that asked for it, and replies
// once the request has all its results.
//
// Cancelled work is settled early, with an error. An operation that an engine has already received
// keeps running regardless.
func (m *managerMachine) settle(w *work, err error) {
	call := w.call
	if call == nil {
		return
	}
	w.call = nil
	if err != nil {
		call.errs[w.replica.vb] = err
	}
	call.open--
	switch {
	case call.open > 0:
	case len(call.errs) > 0:
		m.answer(call.id, &ApplyError{ByVB: call.errs})
	default:
		m.answer(call.id, nil)
	}
}

// retain handles [Manager.Retain]. It closes the streams that the map doesn't list, and clears
// their producers so that they are not reopened.
func (m *managerMachine) retain(id callID, epoch uint64, owner string, wanted map[uint16]string, now time.Time) {
	if !m.admitInEpoch(id, epoch) {
		return
	}
	changes := map[uint16]string{}
	for _, r := range m.replicas {
		keep := wanted[r.vb]
		r.owner, r.epoch = owner, epoch
		if (r.desired != "" && r.desired != keep) || (r.has && r.on != m.key(keep, r.vb)) || r.work != nil || r.next != nil {
			changes[r.vb] = ""
		}
	}
	m.change(id, owner, changes, opAdd, now)
	m.stopIdleReplications()
}

// want implements [Manager.Want] and [Manager.ResumeLater]. It records which producer each vbucket
// should replicate from, and replies without waiting for the streams to open.
//
// If rollBack is true, the copies are allowed to roll back. That permission ends if the connection
// breaks, because the producer may have restarted with less data.
func (m *managerMachine) want(id callID, epoch uint64, wanted map[uint16]string, rollBack bool, now time.Time) {
	if !m.admitInEpoch(id, epoch) {
		return
	}
	for _, vb := range slices.Sorted(maps.Keys(wanted)) {
		r := m.replica(vb)
		r.owner, r.epoch = "", epoch
		if r.work == nil && r.next == nil && !r.has {
			r.desired = wanted[vb]
			r.held = nil
			r.compared = rollBack
			if r.unavailable { // the caller may have repaired that copy, and a retry harms no other stream
				r.notBefore = now
			}
			m.lost[vb] = r
			m.dropIfIdle(r)
		}
		if m.needsRestore(r) {
			m.replicationFor(m.key(r.desired, vb))
		}
	}
	m.reconcile(now)
	m.answer(id, nil)
}

// release handles [Manager.Release]. It clears the owner of an operation's vbuckets, so that the
// manager may reopen their streams itself.
func (m *managerMachine) release(id callID, epoch uint64, owner string) {
	if !m.admitInEpoch(id, epoch) {
		return
	}
	for _, r := range m.replicas {
		if r.owner == owner {
			r.owner = ""
		}
	}
	m.answer(id, nil)
}

func (m *managerMachine) key(producer string, vb uint16) replicationKey {
	return replicationKey{producer: producer, conn: int(vb) % m.conns}
}

func (m *managerMachine) replicationOf(key replicationKey) Replication {
	return Replication{Bucket: m.bucket, Producer: key.producer, Consumer: m.consumer, Conn: key.conn}
}

// replica is the replication state of one vbucket on this node: the stream it should have, the
// stream it has, and any change in progress.
type replica struct {
	vb uint16
	// desired is the node from which the vbucket should be replicated, or "" for none. owner names
	// the operation, such as a move, that asked for the stream and has not called Release yet.
	// While there is an owner, the manager doesn't reopen a lost stream.
	desired, owner string
	epoch          uint64
	// These fields describe the open stream: whether there is one (has), which replication carries
	// it (on), and when it was opened (since).
	on    replicationKey
	has   bool
	since time.Time
	// work is in progress; next follows it.
	work, next *work
	// failures counts how often the vbucket's stream crashed the connection or could not be
	// restored. The vbucket is quarantined until notBefore.
	failures  int
	notBefore time.Time
	// unavailable means that the last attempt to reopen the stream failed with NOT_MY_VBUCKET,
	// because a copy is dead or missing. Such a failure doesn't crash the connection, so an early
	// retry is safe for the other streams.
	unavailable bool
	// These fields are used when the engine refuses an ADD_STREAM because it already has a stream
	// that we don't know of:
	//   - exists: the time of the first such refusal.
	//   - blocked: retries are suspended while we look for the connection with that stream.
	exists  time.Time
	blocked bool
	// held is set if the manager has refused a rollback while reopening the stream. The stream
	// stays closed until a caller requests it again.
	held *RollbackRefused
	// compared means that the copy is allowed to roll back. A caller of [Manager.Want] grants this
	// after judging what the rollback would discard. The permission ends when the connection to the
	// producer is lost.
	compared bool
}

// work is a change to one vbucket's stream: opening it, closing it, moving it to another producer,
// or a takeover.
type work struct {
	replica  *replica
	producer string
	previous string
	// call is the request that is waiting for this change to finish. It is nil if there is no
	// request, or if the outcome has already been reported.
	call *applyCall
	// own means that the manager is reopening a lost stream by itself, so there is no request.
	own bool
	// add is the kind of operation that opens the stream: opAdd, opResume, opRollBack or
	// opResumeTakeover.
	add opKind
	// probe marks the retry of a stream that has failed before. The stream is opened separately
	// from all others, so that it alone is to blame if the connection crashes.
	probe   bool
	closing bool
	// collateral means that the change failed only because its connection did, along with all other
	// changes in the same call. The failure then doesn't count against this vbucket.
	collateral bool
}

func (w *work) takesOver() bool { return w.add == opResumeTakeover }

// batch is one call to a replicator.
type batch struct {
	callReplicator
	works []*work
}

func (m *managerMachine) replica(vb uint16) *replica {
	r, ok := m.replicas[vb]
	if !ok {
		r = &replica{vb: vb}
		m.replicas[vb] = r
	}
	return r
}

// dropIfIdle forgets a vbucket that has no desired producer and no other state.
func (m *managerMachine) dropIfIdle(r *replica) {
	if r.desired == "" && !r.has && r.work == nil && r.next == nil {
		delete(m.replicas, r.vb)
		delete(m.lost, r.vb)
	}
}

// sortedReplicas returns the replicas in a fixed order, so that the order of effects is
// reproducible.
func (m *managerMachine) sortedReplicas() []*replica {
	return slices.SortedFunc(maps.Values(m.replicas), byVBucket)
}

func byVBucket(a, b *replica) int { return int(a.vb) - int(b.vb) }

// enqueue starts w, or queues it if the vbucket has a change in progress. The queue has one slot: a
// change that is already waiting there fails with ErrSuperseded, because only the latest request
// matters.
func (m *managerMachine) enqueue(r *replica, w *work, now time.Time) {
	if r.next != nil {
		m.settle(r.next, ErrSuperseded)
	}
	r.next, r.held = w, nil
	m.startNext(r, now)
}

// startNext starts the vbucket's queued stream change, unless an earlier change is still in
// progress.
func (m *managerMachine) startNext(r *replica, now time.Time) {
	if r.work != nil || r.next == nil {
		return
	}
	w := r.next
	r.work, r.next = w, nil
	w.previous = r.desired
	r.desired = w.producer
	if w.takesOver() {
		r.desired = ""
	}
	m.step(w, now)
}

// step issues the next operation that w needs. Moving a stream to another producer takes two steps:
// the first closes the old stream, and the second opens the new one.
func (m *managerMachine) step(w *work, now time.Time) {
	r := w.replica
	target := m.key(w.producer, r.vb)
	switch {
	case r.has && (w.producer == "" || r.on != target):
		w.closing = true
		m.batch(r.on, w, now, streamChange{VB: r.vb, Kind: opClose})
	case w.takesOver() && r.has:
		m.batch(target, w, now, streamChange{VB: r.vb, Kind: opClose}, streamChange{VB: r.vb, Kind: w.add})
	case w.producer == "" && !w.takesOver():
		m.finish(w, nil, now)
	default:
		// Send the request even if we believe the stream is live. Only the connection knows for
		// sure, and a request for a live stream costs nothing.
		m.batch(target, w, now, streamChange{VB: r.vb, Kind: w.add})
	}
}

// batch adds stream operations to the next call that a replication will get. If the replication
// can't take them, for example because it is overloaded, w fails.
func (m *managerMachine) batch(key replicationKey, w *work, now time.Time, changes ...streamChange) {
	if err := m.accept(key, len(changes)); err != nil {
		m.finish(w, err, now)
		return
	}
	s := m.replicationFor(key)
	if !w.own {
		s.shortenBackoff()
	}
	if s.canRestart(now) {
		m.startReplication(s)
	}
	s.backlog += len(changes)
	if changes[len(changes)-1].Kind != opClose {
		m.streamRequests++
		m.vbucketRequests[w.replica.vb]++
	}
	b, ok := m.batches[key]
	if !ok {
		b = &batch{key: key}
		m.batches[key] = b
	}
	b.changes = append(b.changes, changes...)
	b.works = append(b.works, w)
}

// accept checks whether a replication can take n more stream operations. If it can't, the error
// says why.
func (m *managerMachine) accept(key replicationKey, n int) error {
	s, ok := m.replications[key]
	var err error
	switch {
	case m.stop.asked:
		err = ErrShut
	case !ok && len(m.replications) >= m.limits.Links:
		err = &OverloadedError{What: "replications", Limit: m.limits.Links}
	case ok && s.backlog+n > m.limits.Backlog:
		err = &OverloadedError{What: "operations on the replication", Limit: m.limits.Backlog}
	case ok:
		err = s.refused
	}
	return m.replicationOf(key).wrap(err)
}

// flush sends each replication the stream operations gathered during this event, in a single call.
// If the replication isn't running, the call is queued until it has started.
func (m *managerMachine) flush() {
	for _, key := range slices.SortedFunc(maps.Keys(m.batches), compareKeys) {
		b := m.batches[key]
		delete(m.batches, key)
		m.nextID++
		b.id = m.nextID
		m.sent[b.id] = b
		if s := m.replications[key]; s.isRunning() {
			m.emit(b.callReplicator)
		} else {
			s.held = append(s.held, b.callReplicator)
		}
	}
}

// handleReplicatorAnswer handles a replication's reply to a batch of stream operations. err is set
// if the whole batch failed, and errs has the failures of individual vbuckets.
//
// A replication numbers its successive pairs of connections from 1. The incarnation parameter is
// the number of the pair that received the batch, or 0 if none did.
func (m *managerMachine) handleReplicatorAnswer(id callID, errs map[uint16]error, err error, incarnation uint64, now time.Time) {
	b, ok := m.sent[id]
	if !ok {
		return
	}
	delete(m.sent, id)
	if s, present := m.replications[b.key]; present {
		if s.suspected != nil && (isPlannedExit(err) || errors.Is(err, ErrShut)) {
			err = s.lastErr // why it was stopped
		}
		s.backlog = max(s.backlog-len(b.changes), 0)
		if err != nil && s.phase == replicationUp && incarnation >= s.incarnation {
			// The failed call shows that the connections have crashed. Don't treat the replication
			// as up while the crash event is still on its way.
			s.phase = replicationConnecting
		}
		var refused *RollbackRefused
		for _, failed := range errs {
			s.refusing = s.refusing || errors.As(failed, &refused)
		}
	}
	for _, w := range b.works {
		failed := err
		if failed == nil {
			failed = errs[w.replica.vb]
		}
		if w.takesOver() && !w.closing && failed != nil {
			m.handleTakeoverFailed(w.replica.vb, b.key, failed, incarnation)
		}
		w.collateral = err != nil && w.replica.failures == 0
		if w.collateral && w.own && incarnation == 0 {
			w.replica.notBefore = now.Add(m.pause(0, firstReplicaRetry))
		}
		m.handleVBucketResult(w, b.key, failed, now)
	}
	m.finishPrepares()
	if s := m.replications[b.key]; s != nil && len(b.works) == 1 && b.works[0].probe {
		m.probeNext(s, now)
		return
	}
	m.reconcile(now)
}

// handleVBucketResult handles the result of opening or closing one vbucket's stream. It records
// whether the vbucket now has a stream, and then finishes w or takes its next step.
func (m *managerMachine) handleVBucketResult(w *work, key replicationKey, err error, now time.Time) {
	r, refused := w.replica, refusedClose(err)
	switch {
	case err == nil && (w.closing || w.takesOver()), refused != nil && refused.Gone:
		// The stream was closed on request, so don't restore it.
		r.has = false
		delete(m.lost, r.vb)
	case err == nil:
		if !r.has {
			r.since = now
		}
		r.has = true
		r.on = key
		r.exists = time.Time{}
		r.held = nil
		delete(m.lost, r.vb)
		if r.unavailable {
			m.handleAvailable(r, now)
		}
	case !w.closing && refused == nil:
		// The attempt to open the stream failed. Any stream that we still have on record for the
		// vbucket must be dead, so mark it as lost.
		if r.has {
			m.lost[r.vb] = r
		}
		r.has = false
	}
	switch {
	case err != nil || !w.closing:
		m.finish(w, err, now)
	case w.call == nil:
		// The old stream is closed, but the request was cancelled in the meantime and its caller
		// already has the error. Don't open the new stream.
		m.finish(w, ErrSuperseded, now)
	default:
		w.closing = false
		m.step(w, now)
	}
}

// refusedClose returns an engine's refusal to close a stream, or nil.
func refusedClose(err error) *StreamStatusError {
	var refused *StreamStatusError
	if errors.As(err, &refused) && refused.Op == mcbp.OpDCPCloseStream {
		return refused
	}
	return nil
}

// finish ends a stream change, reports its result, and starts the vbucket's next change. If the
// change failed and wasn't a takeover, the vbucket goes back to the producer that was requested
// before.
func (m *managerMachine) finish(w *work, err error, now time.Time) {
	r := w.replica
	r.work = nil
	if err != nil && !w.takesOver() {
		r.desired = w.previous
	}
	switch {
	case err == nil && r.has:
	case err == nil:
		r.failures = 0
		r.notBefore = time.Time{}
		r.exists = time.Time{}
	case w.own:
		m.handleRestoreFailure(w, err, now)
	case existsAlready(err) && now.Sub(m.foreignSearch.last) >= m.limits.Close:
		// Another process's connection may have the stream open. This request fails, but close such
		// connections so that the caller's next attempt can succeed.
		m.searchForeign(now)
	}
	m.settle(w, err)
	m.startNext(r, now)
	m.dropIfIdle(r)
}

// shutPause is how long to wait before asking a producer again whether it has enabled client
// traffic. Lost streams are not reopened until it has.
const shutPause = time.Second

// The manager reopens streams on its own, under three restrictions.
//
// First, the stream must have been lost, not closed on request. The manager has to enforce this
// itself, because an engine accepts a stream for any replica.
//
// Second, the local copy must not roll back. The producer may have less data than the copy, because
// it was killed and lost its last writes, or was given older files. A rollback would delete those
// writes from the copy too, before anyone could compare the two.
//
// Third, a producer that has restarted must have enabled client traffic again, which shows that its
// actives are not outdated. With a replica attached, an outdated active would commit old durable
// writes, and so diverge from the other copies.

// forgetStreams forgets the streams of a replication that lost its connections.
func (m *managerMachine) forgetStreams(key replicationKey, now time.Time) {
	var lost []*replica
	for _, r := range m.replicas {
		if r.has && r.on == key {
			lost = append(lost, r)
		}
	}
	slices.SortFunc(lost, byVBucket)
	for _, r := range lost {
		m.handleLostStream(r, now)
		m.dropIfIdle(r)
	}
}

// handleLostStream records that a vbucket's stream has broken. The manager normally reopens the
// stream later. If the vbucket has an owner (see [Manager.Apply]), the manager publishes
// [StreamLost] and leaves the decision to the owner.
func (m *managerMachine) handleLostStream(r *replica, now time.Time) {
	if now.Sub(r.since) >= settledAfter {
		r.failures, r.notBefore = 0, time.Time{}
	}
	r.has, r.compared = false, false
	m.lost[r.vb] = r
	if r.owner != "" {
		m.emit(publishManager{StreamLost{Link: m.replicationOf(r.on), VB: r.vb, Owner: r.owner, Epoch: r.epoch, At: now}})
	}
}

// handleStreamEnded handles the end of a live stream that we did not close.
func (m *managerMachine) handleStreamEnded(key replicationKey, vb uint16, now time.Time) {
	r, ok := m.replicas[vb]
	if !ok || !r.has || r.on != key {
		return
	}
	m.handleLostStream(r, now)
	if r.work == nil {
		m.postpone(r, now)
	}
	m.dropIfIdle(r)
}

// forgetComparisons withdraws the permission to roll back from the vbuckets that are waiting for a
// stream on a replication whose connection was lost. The permission rested on a comparison with the
// producer's copy, and the producer may come back with different data.
func (m *managerMachine) forgetComparisons(key replicationKey) {
	for _, r := range m.lost {
		if r.compared && m.key(r.desired, r.vb) == key {
			r.compared = false
		}
	}
}

// quarantine sets aside the vbuckets that a crash's error blames, so that their streams are retried
// later and one at a time. It skips vbuckets that are no longer meant to use this replication.
//
// At most Limits.Suspects vbuckets per replication are set aside. If the error blames more,
// probably no single vbucket is at fault, so the rest are reopened with the healthy ones.
func (m *managerMachine) quarantine(key replicationKey, named []uint16, now time.Time) {
	counted := slices.Compact(slices.Sorted(slices.Values(named)))
	room := m.limits.Suspects
	for _, r := range m.replicas {
		if r.failures > 0 && m.isWantedOver(r, key) && !slices.Contains(counted, r.vb) {
			room--
		}
	}
	for _, vb := range counted {
		r, known := m.replicas[vb]
		if !known || !m.isWantedOver(r, key) || room <= 0 {
			continue
		}
		room--
		// If the crash happened during this vbucket's own retry, that failure has already set a
		// backoff. Don't count it twice.
		if !now.Before(r.notBefore) {
			m.postpone(r, now)
		}
	}
}

// isWantedOver reports whether the vbucket should be streamed over the given replication. It
// returns false as long as the vbucket still has a stream on a different one.
func (m *managerMachine) isWantedOver(r *replica, key replicationKey) bool {
	return r.desired != "" && m.key(r.desired, r.vb) == key && (!r.has || r.on == key)
}

// handleRestoreFailure is called when the manager has failed to reopen a lost stream. Depending on
// the error, it decides whether and when to try again.
func (m *managerMachine) handleRestoreFailure(w *work, err error, now time.Time) {
	r := w.replica
	var refused *RollbackRefused
	switch {
	case errors.As(err, &refused):
		// Don't retry: the rollback would delete data. A caller must compare this copy with the
		// producer's, and then ask for the stream again.
		r.held = refused
		m.emit(publishManager{StreamHeld{Link: m.replicationOf(m.key(r.desired, r.vb)), VB: r.vb, Seqno: refused.Seqno, At: now}})
	case existsAlready(err):
		m.retryExisting(r, now)
	case !w.collateral:
		m.postpone(r, now)
		if answer, ok := errors.AsType[*StreamStatusError](err); ok && answer.Status == mcbp.StatusNotMyVBucket {
			m.handleUnavailable(r, now)
		}
	}
}

// postpone counts a failure of the vbucket's stream, and delays the next attempt to open it. The
// delay doubles with each failure.
func (m *managerMachine) postpone(r *replica, now time.Time) {
	r.notBefore = now.Add(m.pause(r.failures, firstReplicaRetry))
	r.failures++
	r.unavailable = false
}

// reconcile reopens lost streams whose replication is up. On each replication, vbuckets without
// recent failures go first, in one batch. Those that have failed before follow one at a time, when
// the replication has nothing else in progress.
//
// It skips vbuckets that belong to an operation such as a move, and does nothing while a Prepare is
// pending.
func (m *managerMachine) reconcile(now time.Time) {
	if len(m.prepares) > 0 || m.stop.asked {
		return
	}
	for _, s := range m.replications {
		s.waiting = nil
	}
	var due []*replica
	for _, r := range m.lost {
		if !m.needsRestore(r) || now.Before(r.notBefore) {
			continue
		}
		if s, ok := m.replications[m.key(r.desired, r.vb)]; !ok || s.phase == replicationUp {
			due = append(due, r)
		}
	}
	slices.SortFunc(due, byVBucket)
	for _, suspects := range []bool{false, true} {
		for _, r := range due {
			if (r.failures > 0) == suspects {
				m.restore(r, now)
			}
		}
	}
}

// needsRestore reports whether a vbucket has lost a stream that it should have, and it is up to the
// manager to reopen it.
func (m *managerMachine) needsRestore(r *replica) bool {
	return m.lost[r.vb] != nil && r.desired != "" && !r.has && r.work == nil &&
		r.next == nil && r.owner == "" && !r.blocked && r.held == nil
}

func (m *managerMachine) restore(r *replica, now time.Time) {
	s := m.replicationFor(m.key(r.desired, r.vb))
	switch {
	case s == nil || s.phase != replicationUp || m.accept(s.key, 1) != nil:
	case !s.admits:
		if !now.Before(s.askAt) {
			m.nextID++
			s.asked, s.askAt = m.nextID, now.Add(m.limits.Connect)
			m.emit(askProducer{id: s.asked, key: s.key})
		}
	case r.failures > 0 && s.backlog > 0:
		s.waiting = append(s.waiting, r)
	default:
		r.next = &work{replica: r, producer: r.desired, add: opResume, own: true, probe: r.failures > 0}
		if r.compared {
			r.next.add = opAdd
		}
		m.startNext(r, now)
	}
}

// handleProducerAnswer records whether a producer has enabled client traffic. Lost streams are only
// reopened once traffic is enabled. Replies to outdated queries are ignored.
func (m *managerMachine) handleProducerAnswer(id callID, key replicationKey, admits bool, now time.Time) {
	if s, ok := m.replications[key]; ok && s.asked == id {
		s.admits, s.askAt = admits, now.Add(shutPause)
		m.reconcile(now)
	}
}

// probeNext retries the next stream in s.waiting, where failed streams queue to be retried one at a
// time. Calling [managerMachine.reconcile] after each retry would also work, but would be too slow,
// because it scans all lost streams.
func (m *managerMachine) probeNext(s *replicationState, now time.Time) {
	if len(m.prepares) > 0 || m.stop.asked {
		return
	}
	for s.backlog == 0 && len(s.waiting) > 0 {
		r := s.waiting[0]
		s.waiting = s.waiting[1:]
		if m.needsRestore(r) {
			m.restore(r, now)
		}
	}
}

// prepare is a pending call of [Manager.Prepare]. It gets its reply once no request of an older
// epoch is in flight.
type prepare struct {
	id      callID
	expires time.Time
	reset   bool
}

// unfencedTakeovers holds the takeovers that have failed on one replication but may still be
// running in the engine. Reopening the consumer connection, called a fence, ends them.
//
// The field after is the number (incarnation) of the connection on which the latest one failed, so
// the fence must open a connection with a higher number. The field asked is set while that fence is
// in progress.
type unfencedTakeovers struct {
	vbs   []uint16
	after uint64
	asked bool
}

// staleConnections says how far we have got in closing the connections that an earlier manager may
// have left open in the engine.
type staleConnections uint8

const (
	staleUnknown staleConnections = iota
	staleAsked
	staleGone
)

// A takeover can't be cancelled. When one fails, the message that makes the consumer active may
// already be in the consumer's socket, so either node may end up active.
//
// The remedy is a fence: we open a new consumer connection with the same name. By the time the
// engine replies, it has ended all streams of the old connection, so the takeover can't change the
// consumer's state any more. Prepare doesn't succeed until every failed takeover has been fenced,
// and so has every connection that an earlier manager has left behind.

// prepare begins a new epoch. Pending requests to change streams fail at once, and their operations
// are dropped unless an engine has received them.
//
// An ADD_STREAM can't be cancelled, so prepare's reply waits for the operations that engines have
// received. If they take longer than Limits.Grace, their connections are reset.
func (m *managerMachine) prepare(id callID, epoch uint64, now time.Time) {
	var err error
	switch {
	case m.stop.asked:
		err = ErrShut
	case epoch < m.epoch:
		err = &StaleEpoch{Got: epoch, Current: m.epoch}
	case epoch == m.epoch && len(m.prepares) >= m.limits.Calls:
		err = &OverloadedError{What: "calls", Limit: m.limits.Calls}
	}
	if err != nil {
		m.emit(answerManager{call: id, err: err})
		return
	}
	if epoch > m.epoch {
		m.answerPrepares(&StaleEpoch{Got: m.epoch, Current: epoch})
	}
	m.epoch = epoch
	m.prepared = false
	m.suspended = false
	// Add this call to m.prepares before failing the older requests, because that keeps the manager
	// from reopening lost streams in the meantime.
	m.prepares = append(m.prepares, &prepare{id: id, expires: now.Add(m.limits.Grace)})
	for _, r := range m.sortedReplicas() {
		if r.next != nil {
			m.settle(r.next, ErrSuperseded)
			r.next = nil
		}
		if r.work != nil {
			m.settle(r.work, ErrSuperseded)
		}
		if r.epoch < epoch {
			r.owner = ""
		}
		m.dropIfIdle(r)
	}
	m.cancelUnsent(ErrSuperseded, now)
	m.fenceAll()
	m.finishPrepares()
}

// suspend handles [Manager.Suspend]. It fails all stream changes that no engine has received yet.
// If a vbucket is switching producers and its old stream is already being closed, the close
// completes but the new stream is not opened.
func (m *managerMachine) suspend(now time.Time) {
	m.suspended = true
	for _, r := range m.sortedReplicas() {
		if r.next != nil {
			m.settle(r.next, ErrSuspended)
			r.next = nil
		}
		if w := r.work; w != nil && w.closing && w.producer != "" {
			m.settle(w, ErrSuspended)
		}
	}
	m.cancelUnsent(ErrSuspended, now)
}

// cancelUnsent fails the batches of stream operations that are still waiting for their replication
// to start or to connect.
func (m *managerMachine) cancelUnsent(reason error, now time.Time) {
	for _, s := range m.sortedReplications() {
		if s.isRunning() {
			m.emit(cancelWaiting{s.key, reason})
		} else {
			m.failHeld(s, reason, now)
		}
	}
}

// finishPrepares lets the pending calls of [Manager.Prepare] succeed if nothing from an earlier
// epoch can still take effect.
func (m *managerMachine) finishPrepares() {
	if len(m.prepares) == 0 || len(m.sent) > 0 || len(m.batches) > 0 || len(m.unfenced) > 0 || m.staleConnections != staleGone {
		return
	}
	m.prepared = true
	m.answerPrepares(nil)
}

func (m *managerMachine) answerPrepares(err error) {
	for _, p := range m.prepares {
		m.emit(answerManager{call: p.id, err: err})
	}
	m.prepares = nil
}

// expirePrepares keeps a Prepare from waiting forever. Once it has waited for Limits.Grace, the
// replications that still have unfinished operations are made to reconnect. That fails the
// operations, so the Prepare can complete.
func (m *managerMachine) expirePrepares(now time.Time) {
	for _, p := range m.prepares {
		if p.reset || now.Before(p.expires) {
			continue
		}
		p.reset = true
		busy := map[replicationKey]bool{}
		for _, b := range m.sent {
			busy[b.key] = true
		}
		for _, s := range m.sortedReplications() {
			if busy[s.key] && s.isRunning() {
				m.emit(reconnect{key: s.key})
			}
		}
	}
}

// handleTakeoverFailed records a failed takeover that may still be running in an engine, so that
// Prepare won't succeed until it has been ended. It ignores takeovers that never began.
func (m *managerMachine) handleTakeoverFailed(vb uint16, key replicationKey, err error, incarnation uint64) {
	if incarnation == 0 || refusedBeforehand(err) {
		return
	}
	u, known := m.unfenced[key]
	if !known {
		u = &unfencedTakeovers{}
		m.unfenced[key] = u
	}
	if incarnation > u.after {
		u.after, u.asked = incarnation, false
	}
	if at, present := slices.BinarySearch(u.vbs, vb); !present {
		u.vbs = slices.Insert(slices.Clone(u.vbs), at, vb)
	}
	m.fenceAll()
}

// refusedBeforehand reports whether a takeover's error shows that the takeover stream was never
// opened. Such a takeover can't change the vbucket's state later, so it needs no cleanup.
func refusedBeforehand(err error) bool {
	if refused, ok := errors.AsType[*StreamStatusError](err); ok {
		return refused.Op == mcbp.OpDCPAddStream || refused.Op == mcbp.OpDCPCloseStream
	}
	var rollback *RollbackRefused
	return errors.As(err, &rollback) || errors.Is(err, ErrStreamOpen)
}

// lastIncarnation returns the number of the replication's latest known connection. If a takeover's
// outcome is unknown, that is the connection on which it may still be running. The result is at
// least 1, because 0 would mean that the takeover was never sent.
func (m *managerMachine) lastIncarnation(key replicationKey) uint64 {
	if s, ok := m.replications[key]; ok {
		return max(s.incarnation, 1)
	}
	return 1
}

// fenceAll starts the cleanup that a pending [Manager.Prepare] needs. It closes the connections
// left by an earlier manager. It also reopens each connection on which a failed takeover may still
// be running, because the engine then ends all streams of the old connection.
func (m *managerMachine) fenceAll() {
	if len(m.prepares) == 0 {
		return
	}
	if m.staleConnections == staleUnknown {
		m.staleConnections = staleAsked
		m.emit(nukeStale{})
	}
	for _, key := range slices.SortedFunc(maps.Keys(m.unfenced), compareKeys) {
		u, s := m.unfenced[key], m.replications[key]
		if u.asked || (s != nil && s.phase == replicationStarting) {
			// Either the connection is already being reopened, or the replication is still
			// starting. In the second case, fenceAll is called again once it has started.
			continue
		}
		u.asked = true
		m.emit(fenceTakeover{key: key, after: u.after, byName: !s.isRunning()})
	}
}

// handleTakeoverFenced handles the result of a [fenceTakeover]. It ignores the result if another
// takeover has since failed on a newer connection, because that takeover needs a fenceTakeover of
// its own.
func (m *managerMachine) handleTakeoverFenced(key replicationKey, after uint64, err error) {
	u, ok := m.unfenced[key]
	switch {
	case !ok || u.after > after:
		m.finishPrepares()
	case err != nil:
		u.asked = false
		m.answerPrepares(&UnfencedError{VBs: u.vbs, Err: err})
	default:
		delete(m.unfenced, key)
		m.finishPrepares()
	}
}

// handleOpened is called when a replication has opened a new consumer connection, with the given
// number (incarnation). The engine has then ended all streams of the earlier connections, so
// takeovers that failed on those can no longer be running.
func (m *managerMachine) handleOpened(key replicationKey, incarnation uint64) {
	if u, ok := m.unfenced[key]; ok && u.after < incarnation {
		m.handleTakeoverFenced(key, incarnation-1, nil)
	}
}

// forgetIncarnations is called when a replication's processes have exited. Their successors will
// number their connections from 1 again, so it resets the connection number in the replication's
// [unfencedTakeovers].
func (m *managerMachine) forgetIncarnations(key replicationKey) {
	if u, ok := m.unfenced[key]; ok {
		u.after = 0
	}
}

// handleStaleNuked handles the result of closing the connections that an earlier manager left in
// the engine. If that failed, the pending Prepare calls fail, and the next one tries again.
func (m *managerMachine) handleStaleNuked(err error) {
	if err != nil {
		m.staleConnections = staleUnknown
		m.answerPrepares(err)
		return
	}
	m.staleConnections = staleGone
	m.finishPrepares()
}

// fence handles [Manager.Fence]. It finds the replication for the vbucket and producer, and reopens
// its consumer connection, which ends all of that connection's streams. The caller gets the result.
func (m *managerMachine) fence(id callID, vb uint16, producer string) {
	if !m.admit(id) {
		return
	}
	key := m.key(producer, vb)
	s := m.replications[key]
	if s != nil && s.phase == replicationStarting {
		s.heldFences = append(s.heldFences, id)
		return
	}
	m.emit(fenceReplication{call: id, key: key, byName: !s.isRunning()})
}

// managerEffect is something for the manager process to do. Effects must be carried out in order.
type managerEffect interface{ managerEffect() }

type (
	// startReplication starts a replication's supervisor. handleReplicationStarted is the answer.
	startReplication struct{ key replicationKey }
	// stopReplication closes a replication's streams and then terminates its processes. The result
	// goes to handleReplicationStopped.
	stopReplication struct {
		key replicationKey
		// urgent means not to wait for connections that are still being opened. It is false if the
		// replication is only stopped because it is idle.
		urgent bool
	}
	// callReplicator passes operations to a replicator. handleReplicatorAnswer is the answer.
	callReplicator struct {
		id      callID
		key     replicationKey
		changes []streamChange
	}
	// cancelWaiting tells a replication to fail the calls that it has queued until its connections
	// are up.
	cancelWaiting struct {
		key    replicationKey
		reason error
	}
	// reconnect closes a replication's connections and opens new ones. It is used when their
	// settings are outdated, and when [Manager.Prepare] has waited too long for their operations.
	reconnect struct{ key replicationKey }
	// disconnect closes a replication's connections, if they are up, and fails its calls.
	disconnect struct {
		key    replicationKey
		reason *CrashError
	}
	// retryNow makes the connection to one of a replication's nodes skip its backoff
	// and retry at once.
	retryNow struct {
		key  replicationKey
		role string
	}
	// fenceTakeover and fenceReplication both make the engine end all streams of a consumer
	// connection, by opening a new connection with the same name. The former cleans up after a
	// failed takeover, and the latter serves [Manager.Fence].
	//
	// Normally the replicator opens the new connection. If no replicator is running, byName is set,
	// and the manager opens it.
	fenceTakeover struct {
		key    replicationKey
		after  uint64
		byName bool
	}
	fenceReplication struct {
		call   callID
		key    replicationKey
		byName bool
	}
	// nukeForeign closes the connections over which other processes replicate into this node's
	// engine. It spares our own, whose names it lists. The result goes to handleForeignNuked.
	nukeForeign struct{ ours []string }
	// findRival asks a node whether it has a connection with the replication's name.
	// handleRivalCheck is the answer.
	findRival struct {
		key  replicationKey
		node string
	}
	// askProducer asks a producer whether it has enabled client traffic. The result goes to
	// handleProducerAnswer.
	askProducer struct {
		id  callID
		key replicationKey
	}
	// nukeStale closes the replication connections that an earlier manager has left open in this
	// node's engine. The result goes to handleStaleNuked.
	nukeStale struct{}
	// answerManager answers a request.
	answerManager struct {
		call callID
		err  error
	}
	// publishManager publishes an event.
	publishManager struct{ event Event }
)

func (startReplication) managerEffect() {}
func (stopReplication) managerEffect()  {}
func (callReplicator) managerEffect()   {}
func (cancelWaiting) managerEffect()    {}
func (reconnect) managerEffect()        {}
func (disconnect) managerEffect()       {}
func (retryNow) managerEffect()         {}
func (fenceTakeover) managerEffect()    {}
func (fenceReplication) managerEffect() {}
func (nukeStale) managerEffect()        {}
func (nukeForeign) managerEffect()      {}
func (findRival) managerEffect()        {}
func (askProducer) managerEffect()      {}
func (answerManager) managerEffect()    {}
func (publishManager) managerEffect()   {}
