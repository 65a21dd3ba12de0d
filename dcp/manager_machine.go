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
// For each vbucket it knows the desired producer, which only requests of the current epoch may
// change, and the replication that has its stream, if any. Work on one vbucket is strictly ordered:
// a stream is closed on one replication before it is opened on another, because a node must never
// have two consumer streams for a vbucket. Different vbuckets and different replications don't wait
// for each other.
//
// Its decisions about whole replications are in manager_replications.go.
type managerMachine struct {
	bucket, consumer string
	conns            int
	limits           Limits
	// jitter returns a random duration from 0 to its argument, to be added to a retry delay.
	jitter func(time.Duration) time.Duration

	epoch uint64
	// prepared means that no request of an older epoch can take effect any more. Only then are
	// requests accepted.
	prepared bool
	replicas map[uint16]*replica
	// lost holds the replicas whose stream may be opened without a new request: it was lost, or
	// desired but never opened. A stream that was closed on request is not lost.
	lost         map[uint16]*replica
	replications map[replicationKey]*replicationState
	// calls are the unanswered requests, except for prepares and stops.
	calls    map[callID]struct{}
	prepares []*prepare
	// unfenced holds the takeovers that failed and may still be running. staleConnections tracks
	// whether connections left by an earlier manager may still be open.
	unfenced         map[replicationKey]*unfencedTakeovers
	staleConnections staleConnections
	// batches collects the operations for each replication during one event. sent holds the batches
	// that await an answer.
	batches map[replicationKey]*batch
	sent    map[callID]*batch
	nextID  callID
	// streamRequests is [Status].StreamRequests, and vbucketRequests the same for each vbucket.
	streamRequests  uint64
	vbucketRequests map[uint16]uint64
	// foreignSearch tracks the search for connections that are not ours and may hold the stream of
	// a vbucket we want.
	foreignSearch foreignSearch
	// rebuilding is the replication whose outdated connections are being replaced.
	rebuilding replicationKey
	stop       managerStop
	// suspended is set from Suspend to Continue.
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

// takeEffects sends the collected operations and returns the effects of the last event.
func (m *managerMachine) takeEffects() []managerEffect {
	m.flush()
	out := m.out
	m.out = nil
	return out
}

// admitInEpoch accepts a request if it has the prepared epoch and there is room for it.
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

// admit accepts a request or refuses it at once. The number of unanswered requests is limited, but
// an accepted request is never dropped.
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

// answer answers an accepted request, unless it has been answered already.
func (m *managerMachine) answer(id callID, err error) {
	if _, open := m.calls[id]; open {
		delete(m.calls, id)
		m.emit(answerManager{call: id, err: err})
	}
}

// apply sets the desired producer of each vbucket in changes; "" means none. add is the operation
// that opens their streams.
func (m *managerMachine) apply(id callID, epoch uint64, owner string, changes map[uint16]string, add opKind, now time.Time) {
	if m.admitInEpoch(id, epoch) {
		m.change(id, owner, changes, add, now)
	}
}

// applyCall is a request that is answered once all its vbuckets are settled.
type applyCall struct {
	id   callID
	open int
	errs map[uint16]error
}

// change starts the work of a request that was accepted.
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

// settle reports the result of one vbucket to its caller. The work itself may continue.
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

// retain closes every stream that is not in wanted and removes it from the desired streams. It
// opens no streams.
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

// want sets desired producers and answers at once. The streams are opened like those lost in a
// crash: healthy ones first, then the quarantined ones, one at a time. rollBack allows rollbacks as
// long as the producer stays connected.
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

// release hands the vbuckets of an owner back to the manager.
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

// replica is one vbucket on this node.
type replica struct {
	vb uint16
	// desired is the producer, "" for none. owner is the operation that requested it, until that
	// operation releases it.
	desired, owner string
	epoch          uint64
	// on is the replication with the vbucket's stream, if has is true; since is when
	// the stream came up.
	on    replicationKey
	has   bool
	since time.Time
	// work is in progress; next follows it.
	work, next *work
	// failures counts how often the vbucket's stream crashed the connection or could not be
	// restored. The vbucket is quarantined until notBefore.
	failures  int
	notBefore time.Time
	// unavailable means that the last failure was only due to a copy that is dead or missing.
	unavailable bool
	// exists is when the engine first refused to add the stream because one already exists,
	// although none of our replications has it. While blocked is set, we search for the connection
	// that holds that stream.
	exists  time.Time
	blocked bool
	// held is the rollback that was refused when the manager tried to restore the stream. The
	// stream stays closed until a caller requests it. compared means that a caller has requested
	// the stream after comparing the copies, and that the producer has stayed connected since.
	held     *RollbackRefused
	compared bool
}

// work is one change of one vbucket.
type work struct {
	replica  *replica
	producer string
	previous string
	// call is nil once it has been answered, and for the manager's own work.
	call *applyCall
	own  bool
	// add is how the stream is opened: opAdd, opResume, opRollBack or opResumeTakeover.
	add opKind
	// probe means that the vbucket is quarantined and is being tried alone.
	probe   bool
	closing bool
	// collateral means that the whole call failed because its connection did, so the failure is not
	// attributed to this vbucket.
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

// enqueue queues work behind the vbucket's current operation. It replaces work that is already
// queued, because only the latest request counts.
func (m *managerMachine) enqueue(r *replica, w *work, now time.Time) {
	if r.next != nil {
		m.settle(r.next, ErrSuperseded)
	}
	r.next, r.held = w, nil
	m.startNext(r, now)
}

// startNext starts the operation that is queued for the vbucket, unless another one is
// still running.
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

// step takes the next step of w: it first closes the stream on its current replication, and then
// opens it on the desired one.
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

// batch adds changes to the pending batch of a replication. If the replication can't accept them, w
// fails and the stream stays as it was.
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
		b = &batch{callReplicator: callReplicator{key: key}}
		m.batches[key] = b
	}
	b.changes = append(b.changes, changes...)
	b.works = append(b.works, w)
}

// accept returns why a replication can't take n more operations, or nil if it can.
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

// flush turns the collected operations into one call per replication. If a replication isn't
// running, the call waits until it is.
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

// handleReplicatorAnswer handles a replicator's answer: err if the whole call failed, errs for
// individual vbuckets. incarnation is that of the connections that got the call, 0 if none did.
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
			// The replication's connections are gone, but the event that reports this has not
			// arrived yet.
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

// handleVBucketResult handles the answer for one vbucket.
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
	case !w.closing && refused == nil:
		// An existing stream was lost with its connection, or had ended unnoticed. A stream that a
		// takeover has closed is no longer wanted.
		if r.has {
			m.lost[r.vb] = r
		}
		r.has = false
	}
	switch {
	case err != nil || !w.closing:
		m.finish(w, err, now)
	case w.call == nil:
		// A newer request came before the stream could be opened, and the caller has been told.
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

// finish settles a work item. If it failed, the desired producer reverts to its value
// before the request.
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
		// The caller gets the error. End foreign connections, so that its next attempt can succeed.
		m.searchForeign(now)
	}
	m.settle(w, err)
	m.startNext(r, now)
	m.dropIfIdle(r)
}

// shutPause is the interval between queries to a producer that does not admit clients.
const shutPause = time.Second

// Only streams that were lost are restored. It is not enough that a vbucket once had a stream: its
// owner may have closed it, and engines accept streams for any replica.
//
// A restored stream must not roll the copy back. An engine that was killed comes back without its
// last writes, and an engine may have been given older files. A stream from such an engine would
// delete from the copy whatever the engine lacks, before the two copies could be compared.
//
// Nor is a stream restored from an engine that has restarted and does not accept clients yet. Its
// actives may be outdated, and would commit old durable writes as soon as a replica acknowledges
// them. Such a commit would look like a client's write that the other copies lack.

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

// handleLostStream forgets a stream that was lost. If the vbucket has an owner, the owner is told
// and decides what to do.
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

// forgetComparisons clears the compared flag of a replication's vbuckets after its connection was
// lost, because the producer may have come back with different data.
func (m *managerMachine) forgetComparisons(key replicationKey) {
	for _, r := range m.lost {
		if r.compared && m.key(r.desired, r.vb) == key {
			r.compared = false
		}
	}
}

// quarantine quarantines the vbuckets that a crash names, up to Limits.Suspects. A crash that names
// more was probably not caused by any single vbucket, so the rest are restored with the healthy
// ones. Vbuckets whose desired producer has changed meanwhile are skipped.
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
		// If the vbucket was being probed, the probe's failure has already postponed it.
		if !now.Before(r.notBefore) {
			m.postpone(r, now)
		}
	}
}

// isWantedOver reports whether r's desired stream belongs on the replication key, and r has no
// stream on another replication.
func (m *managerMachine) isWantedOver(r *replica, key replicationKey) bool {
	return r.desired != "" && m.key(r.desired, r.vb) == key && (!r.has || r.on == key)
}

// handleRestoreFailure decides when a stream that the manager could not restore is tried again.
func (m *managerMachine) handleRestoreFailure(w *work, err error, now time.Time) {
	r := w.replica
	var refused *RollbackRefused
	switch {
	case errors.As(err, &refused):
		// The stream stays closed until a caller that has compared the copies requests it.
		r.held = refused
		m.emit(publishManager{StreamHeld{Link: m.replicationOf(m.key(r.desired, r.vb)), VB: r.vb, Seqno: refused.Seqno, At: now}})
	case existsAlready(err):
		m.retryExisting(r, now)
	case !w.collateral:
		m.postpone(r, now)
		var answer *StreamStatusError
		r.unavailable = errors.As(err, &answer) && answer.Status == mcbp.StatusNotMyVBucket
	}
}

// postpone quarantines a vbucket for a period that doubles with each failure.
func (m *managerMachine) postpone(r *replica, now time.Time) {
	r.notBefore = now.Add(m.pause(r.failures, firstReplicaRetry))
	r.failures++
	r.unavailable = false
}

// reconcile restores lost streams on replications that are up. It skips vbuckets with an owner, and
// does nothing while a new epoch is being prepared. On each replication the healthy vbuckets go
// first, all together. The quarantined vbuckets follow one at a time, while nothing else is in
// progress.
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

// needsRestore reports whether the manager should restore a stream.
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

// handleProducerAnswer records whether a producer admits clients. It ignores the answer to a query
// from before the connections came up.
func (m *managerMachine) handleProducerAnswer(id callID, key replicationKey, admits bool, now time.Time) {
	if s, ok := m.replications[key]; ok && s.asked == id {
		s.admits, s.askAt = admits, now.Add(shutPause)
		m.reconcile(now)
	}
}

// probeNext tries the next quarantined vbucket in s.waiting. It leaves the scan of all vbuckets to
// the next tick, because a scan after each probe would take too long if many are quarantined.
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

// prepare is a request for a new epoch. It waits until no request of an older epoch is in flight.
type prepare struct {
	id      callID
	expires time.Time
	reset   bool
}

// unfencedTakeovers holds the takeovers that failed on a replication. The field after is the
// incarnation on which the last of them failed. asked means that the fence is in progress.
type unfencedTakeovers struct {
	vbs   []uint16
	after uint64
	asked bool
}

// staleConnections is the state of the connections of an earlier manager.
type staleConnections uint8

const (
	staleUnknown staleConnections = iota
	staleAsked
	staleGone
)

// A takeover can't be cancelled, only fenced. When one fails, the message that makes the consumer
// active may already be in its socket, so it is unknown which node is active. Reopening the
// connection under the same name settles that: when the engine answers, it has ended the streams of
// the old connection. Prepare does not succeed until then. The same goes for connections that an
// earlier manager has left behind.

// prepare begins a new epoch. Calls of older epochs fail at once, and their operations that have
// not started are dropped. Requests that have reached an engine must finish, because a stream that
// is being added can't be cancelled. If they outlast the grace period, their connections are reset.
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
	// Register the prepare first, so that no new work starts in the meantime.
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

// suspend fails all work that no node has seen yet. A stream that is moving to another producer is
// closed, but not opened again.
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

// cancelUnsent fails the calls that no connection has seen.
func (m *managerMachine) cancelUnsent(reason error, now time.Time) {
	for _, s := range m.sortedReplications() {
		if s.isRunning() {
			m.emit(cancelWaiting{s.key, reason})
		} else {
			m.failHeld(s, reason, now)
		}
	}
}

// finishPrepares answers the pending prepares once no request of an older epoch is in flight or can
// still be sent.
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

// expirePrepares resets the connections that are still busy with an older epoch after the grace
// period. Their calls fail with the crash, and the prepare gets its answer.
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

// handleTakeoverFailed remembers a failed takeover if an engine may have received it.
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

// refusedBeforehand reports whether a takeover failed before its stream began, so that there is
// nothing to fence.
func refusedBeforehand(err error) bool {
	var refused *StreamStatusError
	if errors.As(err, &refused) {
		return refused.Op == mcbp.OpDCPAddStream || refused.Op == mcbp.OpDCPCloseStream
	}
	var rollback *RollbackRefused
	return errors.As(err, &rollback) || errors.Is(err, ErrStreamOpen)
}

// lastIncarnation is the newest incarnation that may have received a call, at least 1.
func (m *managerMachine) lastIncarnation(key replicationKey) uint64 {
	if s, ok := m.replications[key]; ok {
		return max(s.incarnation, 1)
	}
	return 1
}

// fenceAll starts the fences that a pending prepare is waiting for.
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
			// If the replication is starting, wait until it runs.
			continue
		}
		u.asked = true
		m.emit(fenceTakeover{key: key, after: u.after, byName: !s.isRunning()})
	}
}

// handleTakeoverFenced handles the outcome of a fence. If err is nil, the consumer connection was
// reopened later than the given incarnation. Takeovers that failed on later incarnations still need
// their own fence.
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

// handleOpened records that the consumer connection of incarnation is open, which fences all
// earlier incarnations.
func (m *managerMachine) handleOpened(key replicationKey, incarnation uint64) {
	if u, ok := m.unfenced[key]; ok && u.after < incarnation {
		m.handleTakeoverFenced(key, incarnation-1, nil)
	}
}

// forgetIncarnations is called when a replication starts over and counts its incarnations from 1
// again. Opening any of the new incarnations then fences the failed takeovers.
func (m *managerMachine) forgetIncarnations(key replicationKey) {
	if u, ok := m.unfenced[key]; ok {
		u.after = 0
	}
}

// handleStaleNuked handles the outcome of a nukeStale.
func (m *managerMachine) handleStaleNuked(err error) {
	if err != nil {
		m.staleConnections = staleUnknown
		m.answerPrepares(err)
		return
	}
	m.staleConnections = staleGone
	m.finishPrepares()
}

// fence reopens the consumer connection of the replication that carries vb from producer, and
// answers the call with the outcome.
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
	// stopReplication closes a replication's streams, then terminates it. handleReplicationStopped
	// is the answer.
	stopReplication struct {
		key replicationKey
		// urgent is false if the replication is merely idle.
		urgent bool
	}
	// callReplicator passes operations to a replicator. handleReplicatorAnswer is the answer.
	callReplicator struct {
		id      callID
		key     replicationKey
		changes []streamChange
	}
	// cancelWaiting fails the calls that wait for the replication to connect.
	cancelWaiting struct {
		key    replicationKey
		reason error
	}
	// reconnect replaces a replication's connections because they are outdated, or busy with an
	// older epoch for too long.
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
	// fenceTakeover and fenceReplication reopen the consumer connection. The result of
	// fenceTakeover goes to handleTakeoverFenced, and that of fenceReplication to the caller.
	// byName means that the replication isn't running, so a connection is opened directly under its
	// name.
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
	// nukeForeign ends every replication into this node's engine that is not listed in ours.
	// handleForeignNuked is the answer.
	nukeForeign struct{ ours []string }
	// findRival asks a node whether it has a connection with the replication's name.
	// handleRivalCheck is the answer.
	findRival struct {
		key  replicationKey
		node string
	}
	// askProducer asks whether a producer admits clients. handleProducerAnswer is the answer.
	askProducer struct {
		id  callID
		key replicationKey
	}
	// nukeStale ends the connections that an earlier manager has left in the consumer's engine.
	// handleStaleNuked is the answer.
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
