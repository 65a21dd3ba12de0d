package dcp

import (
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// replicationPhase is the state of a replication.
type replicationPhase uint8

const (
	// replicationStarting means that the replication's supervisor is starting. Calls are queued
	// until it runs.
	replicationStarting replicationPhase = iota
	replicationConnecting
	replicationUp
	// replicationStopping means that the replication is shutting down. New stream operations are
	// queued, in case it starts again afterwards.
	replicationStopping
	// replicationDown: it gave up, or must stay closed for a while. It is restarted after a pause.
	replicationDown
)

var replicationPhaseNames = [...]string{"starting", "connecting", "up", "stopping", "down"}

func (p replicationPhase) String() string { return replicationPhaseNames[p] }

// replicationState is the manager's view of one replication.
type replicationState struct {
	key         replicationKey
	phase       replicationPhase
	incarnation uint64
	lastErr     error
	giveUps     int
	// downSince is when the replication entered the phase replicationDown. retryAt is when its
	// backoff ends; it restarts then if any vbucket still needs it.
	downSince, retryAt time.Time
	// upAs is the number (incarnation) of the last pair of connections that was opened
	// successfully, and upSince is when that happened.
	upAs    uint64
	upSince time.Time
	// Lost streams are only reopened once the producer has enabled client traffic, which we ask
	// after each reconnect. admits is true once the producer has said yes. asked is the ID of the
	// latest query, and askAt is the earliest time for the next.
	admits bool
	asked  callID
	askAt  time.Time
	// idleSince is when a tick first found that no vbucket needs the replication. It is zero while
	// the replication is needed.
	idleSince time.Time
	// refusing means that we have refused a rollback since the replication was started. It is then
	// not stopped early when idle, because a caller may yet approve the rollback with
	// [Manager.RollBack], which fails after a reconnect.
	refusing bool
	// held queues the stream operations that arrive while the replication isn't running, and
	// heldFences the Fence calls that arrive while it is starting. backlog is the number of stream
	// operations without a result, whether they are queued or sent.
	held       []callReplicator
	heldFences []callID
	backlog    int
	// waiting lists the vbuckets whose streams have failed before and are due for a retry. They are
	// retried one at a time, whenever the replication has nothing else in progress.
	waiting []*replica
	// These five fields detect another process that uses our connection name, which makes the
	// engine close our connections.
	//
	// disconnects counts the connections in a row that a node closed right after their OPEN.
	// inUse counts how often the name was found in use, so that each backoff is longer.
	disconnects, inUse int
	// suspected is set when we stop the replication because another process seems to be using its
	// connection name.
	suspected *NameInUseError
	// findingRival is set while we ask the node whether the name is still in use.
	findingRival bool
	// refused is the error for new stream operations while we back off because the name is in use.
	refused error
	// outdated means that the replication must reconnect, usually because features or certificates
	// have changed. Connections are numbered, and those up to outdatedTo have the old settings.
	outdated   bool
	outdatedTo uint64
	// redialed is the number of the last connection that we reset because the producer's address
	// had changed. It keeps us from resetting the same connection twice.
	redialed uint64
}

const (
	// Initial backoffs before restarting a replication that gave up, and before retrying a
	// quarantined vbucket.
	firstReplicationRetry = time.Second
	firstReplicaRetry     = time.Second
	lastRetryPause        = 5 * time.Minute
	// settledAfter is how long a replication or stream must stay up before its earlier failures are
	// forgotten, so that its backoff starts from the minimum again.
	settledAfter = 30 * time.Second
	// idleLimit is how long an unneeded replication is kept.
	idleLimit = 30 * time.Second
)

// isRunning reports whether the replication has a replicator to talk to.
func (s *replicationState) isRunning() bool {
	return s != nil && (s.phase == replicationConnecting || s.phase == replicationUp)
}

// replicationFor returns the replication with the given key. If there is none, it starts one, or
// returns nil if Limits.Links has been reached. It doesn't restart a replication that is waiting
// out its backoff.
func (m *managerMachine) replicationFor(key replicationKey) *replicationState {
	s, ok := m.replications[key]
	if !ok && len(m.replications) < m.limits.Links {
		s = &replicationState{key: key}
		m.replications[key] = s
		m.startReplication(s)
	}
	return s
}

// sortedReplications returns the replications in a fixed order, so that the order of effects is
// reproducible.
func (m *managerMachine) sortedReplications() []*replicationState {
	return slices.SortedFunc(maps.Values(m.replications), func(a, b *replicationState) int { return compareKeys(a.key, b.key) })
}

func (m *managerMachine) startReplication(s *replicationState) {
	s.phase = replicationStarting
	s.refused = nil
	s.refusing = false
	s.outdated = false
	s.idleSince = time.Time{}
	m.emit(startReplication{key: s.key})
}

// handleReplicationStarted is called when a replication's supervisor is running. If the supervisor
// could not start, handleReplicationGone is called instead.
func (m *managerMachine) handleReplicationStarted(key replicationKey) {
	s, ok := m.replications[key]
	switch {
	case !ok || s.phase != replicationStarting:
	case m.stop.asked:
		m.stopReplication(s)
	default:
		s.phase = replicationConnecting
		m.releaseHeld(s)
		m.fenceAll()
	}
}

// releaseHeld sends a replication the calls that were queued while it wasn't running.
func (m *managerMachine) releaseHeld(s *replicationState) {
	for _, call := range s.held {
		m.emit(call)
	}
	for _, id := range s.heldFences {
		m.emit(fenceReplication{call: id, key: s.key})
	}
	s.held, s.heldFences = nil, nil
}

// replicationAt returns the replication that should handle an event from its connections, or nil if
// the event should be ignored. That is the case if the connections have been replaced since, or the
// replication is stopping or down. If the manager is shutting down, replicationAt stops the
// replication and also returns nil.
func (m *managerMachine) replicationAt(key replicationKey, incarnation uint64) *replicationState {
	s, ok := m.replications[key]
	if !ok || incarnation < s.incarnation || s.phase == replicationStopping || s.phase == replicationDown {
		return nil
	}
	if m.stop.asked {
		m.stopReplication(s)
		return nil
	}
	return s
}

// replicationIsUp is called when both connections of a replication have opened. It starts to reopen
// the streams that were lost in the last crash. Streams suspected of causing the crash come last.
func (m *managerMachine) replicationIsUp(key replicationKey, incarnation uint64, now time.Time) {
	s := m.replicationAt(key, incarnation)
	if s == nil {
		return
	}
	s.phase = replicationUp
	s.incarnation = incarnation
	s.lastErr = nil
	s.upAs = incarnation
	s.upSince = now
	s.admits = false
	s.asked = 0
	s.askAt = time.Time{}
	if incarnation > s.outdatedTo {
		s.outdated = false
	}
	m.handleRebuilt(key)
	m.releaseHeld(s)
	m.handleOpened(key, incarnation)
	m.fenceAll()
	m.reconcile(now)
}

// handleReplicationCrashed is called when a replication's connections have crashed. It marks all
// their streams as lost. The vbuckets that the error blames for the crash are set aside, to be
// retried later and one at a time.
func (m *managerMachine) handleReplicationCrashed(key replicationKey, incarnation uint64, reason error, named []uint16, now time.Time) {
	s := m.replicationAt(key, incarnation)
	if s == nil {
		return
	}
	s.phase = replicationConnecting
	s.incarnation = incarnation
	s.lastErr = reason
	m.releaseHeld(s)
	m.fenceAll()
	m.forgetComparisons(key)
	m.forgetStreams(key, now)
	m.quarantine(key, named, now)
	m.countDisconnect(s, reason, now)
}

// handleReplicationGone is called when a replication's supervisor has exited unexpectedly or could
// not start.
func (m *managerMachine) handleReplicationGone(key replicationKey, reason error, now time.Time) {
	s, ok := m.replications[key]
	if !ok || s.phase == replicationDown || s.phase == replicationStopping {
		return
	}
	if s.lastErr == nil {
		s.lastErr = reason
	}
	reason = m.causeOf(key, reason)
	m.emit(publishManager{ReplicationGaveUp{Link: m.replicationOf(key), Reason: reason, At: now}})
	s.phase = replicationDown
	s.downSince = now
	s.retryAt = now.Add(m.pause(s.giveUps, firstReplicationRetry))
	s.giveUps++
	s.incarnation = 0
	s.upAs = 0
	s.disconnects = 0
	m.handleRebuilt(key)
	m.forgetIncarnations(key)
	m.forgetComparisons(key)
	m.forgetStreams(key, now)
	m.releaseWaiting(s, reason, now)
	if m.stop.asked {
		delete(m.replications, key)
		m.replicationShut(nil)
	}
}

// causeOf returns the most useful error for a replication that has exited or doesn't reply. When
// its supervisor gives up after repeated crashes, the processes only exit with the reason
// "shutdown". causeOf then returns the error of the last crash instead.
func (m *managerMachine) causeOf(key replicationKey, reason error) error {
	if s, ok := m.replications[key]; ok && s.lastErr != nil && (isPlannedExit(reason) || errors.Is(reason, actors.NoProcess)) {
		reason = s.lastErr
	}
	return m.replicationOf(key).wrap(reason)
}

// isPlannedExit reports whether a process was asked to end, given its exit reason or the error of a
// call to it.
func isPlannedExit(err error) bool {
	return (errors.Is(err, actors.Shutdown) || errors.Is(err, actors.Normal)) && !hasErrorType[*actors.PanicError](err)
}

// stopReplication begins to stop a running replication. Calls that were already sent to it need no
// handling here, because its replicator process replies to them.
func (m *managerMachine) stopReplication(s *replicationState) {
	s.phase = replicationStopping
	m.handleRebuilt(s.key)
	m.emit(stopReplication{key: s.key, urgent: m.stop.asked || s.suspected != nil})
}

// handleReplicationStopped is called when a replication has stopped as requested. If the
// replication is needed again, it is restarted once any backoff has elapsed.
func (m *managerMachine) handleReplicationStopped(key replicationKey, err error, now time.Time) {
	s, ok := m.replications[key]
	if !ok || s.phase != replicationStopping {
		return
	}
	s.incarnation, s.upAs = 0, 0
	m.forgetIncarnations(key)
	m.forgetStreams(key, now)
	switch {
	case m.stop.asked:
		delete(m.replications, key)
		m.releaseWaiting(s, ErrShut, now)
		m.replicationShut(m.replicationOf(key).wrap(err))
	case s.suspected != nil:
		s.phase = replicationDown
		s.downSince = now
		s.retryAt = now.Add(rivalPause)
		m.fenceByName(s)
	case len(s.held) > 0 || len(s.heldFences) > 0 || m.neededReplications()[key]:
		m.startReplication(s)
	default:
		delete(m.replications, key)
	}
}

// releaseWaiting empties the queues of a replication that won't run soon. Stream operations fail
// with err. Fence calls are carried out over a separate connection.
func (m *managerMachine) releaseWaiting(s *replicationState, err error, now time.Time) {
	m.fenceByName(s)
	m.failHeld(s, err, now)
}

// failHeld fails the stream operations that were queued while the replication wasn't running. They
// never reached an engine, so they have had no effect.
func (m *managerMachine) failHeld(s *replicationState, err error, now time.Time) {
	held := s.held
	s.held = nil
	for _, call := range held {
		m.handleReplicatorAnswer(call.id, nil, m.replicationOf(s.key).wrap(err), 0, now)
	}
}

// fenceByName carries out the queued calls of [Manager.Fence] for a replication that isn't running.
// The manager opens a connection under the replication's name, which makes the engine close any old
// connection of that name and end its streams.
func (m *managerMachine) fenceByName(s *replicationState) {
	for _, id := range s.heldFences {
		m.emit(fenceReplication{call: id, key: s.key, byName: true})
	}
	s.heldFences = nil
}

// tick does the manager's periodic work. It restarts failed replications and retries failed streams
// once their backoff has elapsed. It also stops replications that no vbucket has needed for a
// while.
func (m *managerMachine) tick(now time.Time) {
	if m.stop.asked {
		return
	}
	reasons := m.neededReplications()
	for _, s := range m.sortedReplications() {
		if s.phase == replicationUp && now.Sub(s.upSince) >= settledAfter {
			s.giveUps, s.inUse = 0, 0
		}
		needed := reasons[s.key] || s.backlog > 0
		switch {
		case s.phase == replicationDown && s.suspected != nil:
			if !s.findingRival && !now.Before(s.retryAt) {
				s.findingRival = true
				m.emit(findRival{key: s.key, node: s.suspected.Node})
			}
		case s.canRestart(now) && needed:
			m.startReplication(s)
		case s.phase == replicationDown && now.Sub(s.retryAt) >= idleLimit:
			// Nothing has needed this failed replication for a while. Its entry was only kept so
			// that a new failure would get a longer backoff.
			delete(m.replications, s.key)
		case needed:
			s.idleSince = time.Time{}
		case !s.isRunning():
		case s.idleSince.IsZero():
			s.idleSince = now
		case now.Sub(s.idleSince) >= idleLimit:
			m.stopReplication(s)
		}
	}
	m.reconcile(now)
	m.rebuildOutdated()
	m.expirePrepares(now)
}

// atRest reports whether the machine has no retry, timeout or other work pending, so that it needs
// no ticks until the next event. The result is only valid right after a tick.
func (m *managerMachine) atRest() bool {
	for _, s := range m.replications {
		if s.phase != replicationUp || s.outdated || s.giveUps+s.inUse > 0 || !s.idleSince.IsZero() {
			return false
		}
	}
	return len(m.out)+len(m.lost)+len(m.prepares)+len(m.sent) == 0
}

// canRestart reports whether a failed replication's backoff has elapsed. It returns false while we
// suspect that another process is using the replication's connection name.
func (s *replicationState) canRestart(now time.Time) bool {
	return s.phase == replicationDown && s.suspected == nil && !now.Before(s.retryAt)
}

// shortenBackoff lets a failed replication restart one second after it went down, because a caller
// is waiting for it. The full backoff only applies when the manager retries on its own.
func (s *replicationState) shortenBackoff() {
	if soon := s.downSince.Add(firstReplicationRetry); s.phase == replicationDown && s.suspected == nil && soon.Before(s.retryAt) {
		s.retryAt = soon
	}
}

// wake restarts a failed replication if its backoff has elapsed and a vbucket or a queued call
// needs it.
func (m *managerMachine) wake(s *replicationState, now time.Time) {
	if s.canRestart(now) && (s.backlog > 0 || m.neededReplications()[s.key]) {
		m.startReplication(s)
	}
}

// neededReplications returns the replications with a stream, a desired stream, work, or a takeover
// to fence.
func (m *managerMachine) neededReplications() map[replicationKey]bool {
	return m.replicationsOf(func(*replica) bool { return true })
}

// replicationsOf returns the replications that the selected vbuckets use, or are about to use. It
// also includes every replication on which a failed takeover may still be running.
//
// The scan of the vbuckets stops once every replication is in the result, which usually happens
// early.
func (m *managerMachine) replicationsOf(include func(*replica) bool) map[replicationKey]bool {
	found := make(map[replicationKey]bool, len(m.replications))
	add := func(key replicationKey) {
		if _, ok := m.replications[key]; ok {
			found[key] = true
		}
	}
	for key := range m.unfenced {
		add(key)
	}
	for _, r := range m.replicas {
		if len(found) == len(m.replications) {
			break
		}
		if !include(r) {
			continue
		}
		if r.has {
			add(r.on)
		}
		if r.desired != "" {
			add(m.key(r.desired, r.vb))
		}
		for _, w := range []*work{r.work, r.next} {
			if w != nil && w.producer != "" {
				add(m.key(w.producer, r.vb))
			}
		}
	}
	return found
}

// stopIdleReplications stops the replications that no vbucket needs, without the usual wait of
// idleLimit. It spares those on which a rollback was refused, because [Manager.RollBack] only works
// over the same connections.
func (m *managerMachine) stopIdleReplications() {
	reasons := m.neededReplications()
	for _, s := range m.sortedReplications() {
		if !reasons[s.key] && s.backlog == 0 && s.isRunning() && !s.refusing {
			m.stopReplication(s)
		}
	}
}

// pause returns the backoff after the given number of failures. It starts at first and doubles up
// to lastRetryPause. Up to a quarter is added as jitter, so that retries don't happen in lockstep.
func (m *managerMachine) pause(failures int, first time.Duration) time.Duration {
	d := lastRetryPause
	if failures < 16 {
		d = min(first<<failures, lastRetryPause)
	}
	return d + m.jitter(d/4)
}

// managerStop is the planned stop.
type managerStop struct {
	asked   bool
	callers []callID
	errs    []error
}

// shut stops every replication after closing its streams. Later requests are refused, and waiting
// prepares fail.
func (m *managerMachine) shut(id callID, now time.Time) {
	m.stop.callers = append(m.stop.callers, id)
	if !m.stop.asked {
		m.stop.asked = true
		m.answerPrepares(ErrShut)
		for _, s := range m.sortedReplications() {
			switch {
			case s.isRunning():
				m.stopReplication(s)
			case s.phase == replicationDown:
				delete(m.replications, s.key)
				m.releaseWaiting(s, ErrShut, now)
			}
		}
	}
	m.answerShut()
}

// replicationShut records that one replication has ended during [Manager.Shut]. After the last one,
// Shut gets its reply.
func (m *managerMachine) replicationShut(err error) {
	m.stop.errs = append(m.stop.errs, err)
	m.answerShut()
}

func (m *managerMachine) answerShut() {
	if len(m.replications) > 0 {
		return
	}
	err := errors.Join(m.stop.errs...)
	for _, id := range m.stop.callers {
		m.emit(answerManager{call: id, err: err})
	}
	m.stop.callers = nil
}

// refresh records that features or certificates have changed. Open connections are replaced one
// replication at a time, each when it has no operation in progress.
func (m *managerMachine) refresh(id callID) {
	if !m.admit(id) {
		return
	}
	for _, s := range m.replications {
		s.outdated, s.outdatedTo = true, s.incarnation
		if s.phase != replicationUp {
			// The replication may be connecting with the old settings right now, so treat its next
			// connections as outdated too.
			s.outdatedTo++
		}
	}
	m.answer(id, nil)
}

// rebuildOutdated reconnects one replication that has outdated settings, such as certificates, and
// no operation in progress. It picks the next only when the previous one is up again or has ended,
// so that a bad certificate doesn't break all replications at once.
func (m *managerMachine) rebuildOutdated() {
	if m.rebuilding != (replicationKey{}) || len(m.prepares) > 0 {
		return
	}
	var busy map[replicationKey]bool // replications with operations in progress
	for _, s := range m.sortedReplications() {
		if !s.outdated || s.phase != replicationUp || s.backlog > 0 {
			continue
		}
		if busy == nil {
			busy = m.replicationsOf(func(r *replica) bool { return r.owner != "" || r.work != nil || r.next != nil })
		}
		if !busy[s.key] {
			m.rebuilding = s.key
			m.emit(reconnect{key: s.key})
			return
		}
	}
}

// handleRebuilt lets rebuildOutdated move on to the next replication if it was waiting for this
// one, which has now reconnected or ended.
func (m *managerMachine) handleRebuilt(key replicationKey) {
	if m.rebuilding == key {
		m.rebuilding = replicationKey{}
	}
}

// handleAddressChanged replaces a replication's connections, even if they are in use, because the
// producer's address has changed.
func (m *managerMachine) handleAddressChanged(key replicationKey) {
	if s, ok := m.replications[key]; ok && s.phase == replicationUp && s.redialed != s.incarnation {
		s.redialed = s.incarnation
		m.emit(reconnect{key: key})
	}
}

// forEachWithNode calls f for each replication in which the given node takes part. It tells f
// whether the node is the consumer or the producer.
func (m *managerMachine) forEachWithNode(node string, f func(s *replicationState, role string)) {
	for _, s := range m.sortedReplications() {
		switch node {
		case m.consumer:
			f(s, RoleConsumer)
		case s.key.producer:
			f(s, RoleProducer)
		}
	}
}

// handleSilentNode handles [Manager.Silent]. It disconnects every replication to or from a node
// that has stopped responding.
func (m *managerMachine) handleSilentNode(node string, reason error) {
	m.forEachWithNode(node, func(s *replicationState, role string) {
		if s.isRunning() {
			m.emit(disconnect{s.key, &CrashError{Role: role, Err: &SocketClosedError{Err: reason}}})
		}
	})
}

// handleNodeReturn is called when a node is reachable again. It cuts short the backoff of the
// replications and streams that involve the node.
func (m *managerMachine) handleNodeReturn(node string, now time.Time) {
	if m.stop.asked {
		return
	}
	for _, r := range m.lost {
		if (node == m.consumer || node == r.desired) && now.Before(r.notBefore) {
			r.notBefore = now
		}
	}
	m.forEachWithNode(node, func(s *replicationState, role string) {
		switch {
		case s.isRunning():
			m.emit(retryNow{s.key, role})
		case s.phase == replicationDown && s.suspected == nil && s.refused == nil:
			s.giveUps, s.retryAt = 0, now
			m.wake(s, now)
		}
	})
	m.reconcile(now)
}

const (
	// existsRetry is how long to wait before repeating an ADD_STREAM that the engine has refused
	// because it already has a stream for the vbucket.
	existsRetry = 250 * time.Millisecond
	// These constants detect another process that uses our connection name. An engine closes a
	// connection when a new one takes its name, so a connection that is closed within
	// disconnectedWithin of its OPEN is suspicious.
	//
	// After nameInUseDisconnects such connections in a row, we stop, wait for rivalPause, and ask
	// the engine whether the name is in use. The pause gives the engine time to forget our
	// connections, and the other process time to reconnect.
	disconnectedWithin   = time.Second
	nameInUseDisconnects = 3
	rivalPause           = time.Second
	// firstInUseRetry is the first pause before restarting a replication whose name is in use.
	firstInUseRetry = time.Minute
)

// foreignSearch is the state of the search for other processes' replication connections to the
// engine: whether a search is running, and when the last one began.
type foreignSearch struct {
	asked bool
	last  time.Time
}

// existsAlready reports whether an engine refused an add because it already has a
// stream for the vbucket.
func existsAlready(err error) bool {
	var refused *StreamStatusError
	return errors.As(err, &refused) && refused.Op == mcbp.OpDCPAddStream && refused.Status == mcbp.StatusKeyExists
}

// retryExisting is called when an engine has refused an ADD_STREAM because it already has a stream
// for the vbucket. That stream may be left over from an earlier connection and about to end, so at
// first we just retry.
//
// If the refusals continue, the stream may belong to another manager, so we look for connections
// that aren't ours and close them.
func (m *managerMachine) retryExisting(r *replica, now time.Time) {
	if r.exists.IsZero() {
		r.exists = now
	}
	if r.failures == 0 && now.Sub(r.exists) < m.limits.Close {
		r.notBefore = now.Add(m.pause(0, existsRetry))
		return
	}
	r.blocked = true
	m.searchForeign(now)
}

// searchForeign starts a search for replication connections that other processes have to the
// engine, and closes those it finds. It does nothing if a search is already running.
func (m *managerMachine) searchForeign(now time.Time) {
	if m.foreignSearch.asked {
		return
	}
	m.foreignSearch = foreignSearch{asked: true, last: now}
	var ours []string
	for _, s := range m.sortedReplications() {
		if s.phase != replicationDown {
			ours = append(ours, m.replicationOf(s.key).Name())
		}
	}
	m.emit(nukeForeign{ours: ours})
}

// handleForeignNuked is called when [managerMachine.searchForeign] has finished closing other
// processes' replication connections to the engine. It schedules a retry for the vbuckets that were
// waiting for this.
func (m *managerMachine) handleForeignNuked(ended int, err error, now time.Time) {
	m.foreignSearch.asked = false
	for _, r := range m.sortedReplicas() {
		if !r.blocked {
			continue
		}
		r.blocked, r.exists = false, time.Time{}
		if err == nil && ended > 0 {
			r.notBefore = time.Time{}
			continue
		}
		// The engine claimed that the vbucket already has a stream. If no other process had a
		// connection, that stream must be ours, so reconnect once no operation is in progress.
		if s, ok := m.replications[m.key(r.desired, r.vb)]; ok && err == nil && m.needsRestore(r) {
			s.outdated, s.outdatedTo = true, s.incarnation
		}
		m.postpone(r, now)
	}
	m.reconcile(now)
	m.rebuildOutdated()
}

// countDisconnect stops a replication whose connections are repeatedly closed right after they
// open. That suggests that another process is using our connection name, since an engine closes a
// connection when a new one takes its name.
//
// A restarting engine has the same symptom, so [managerMachine.handleRivalCheck] later decides when
// to restart the replication.
func (m *managerMachine) countDisconnect(s *replicationState, reason error, now time.Time) {
	if s.upAs != s.incarnation || !errors.Is(reason, ErrSocketClosed) || now.Sub(s.upSince) >= disconnectedWithin {
		s.disconnects = 0
		return
	}
	s.disconnects++
	if s.disconnects < nameInUseDisconnects {
		return
	}
	replication := m.replicationOf(s.key)
	e := &NameInUseError{Name: replication.Name(), Node: replication.Consumer, Kicks: s.disconnects, Err: reason}
	var crash *CrashError
	if errors.As(reason, &crash) && crash.Role == RoleProducer {
		e.Node = replication.Producer
	}
	s.suspected, s.disconnects = e, 0
	m.stopReplication(s)
}

// handleRivalCheck handles a node's reply to the question whether our connection name is in use. We
// stopped the replication before asking, so a connection with that name must belong to another
// process.
//
// If the name is in use, the replication stays down for at least firstInUseRetry. Otherwise it
// restarts, after a backoff that grows with each false alarm.
func (m *managerMachine) handleRivalCheck(key replicationKey, found bool, now time.Time) {
	s, ok := m.replications[key]
	if !ok || !s.findingRival {
		return
	}
	used := s.suspected
	s.suspected, s.findingRival = nil, false
	if !found {
		// Add jitter. If two managers are competing for the name, both have stopped at the same
		// time, and they must not restart at the same time too.
		s.retryAt = now.Add(m.pause(s.giveUps, firstReplicationRetry) - rivalPause + m.jitter(rivalPause))
		s.giveUps++
		if len(s.held) > 0 {
			s.shortenBackoff()
		}
		m.wake(s, now)
		return
	}
	s.refused = m.replicationOf(key).wrap(used)
	s.lastErr, s.retryAt = s.refused, now.Add(m.pause(s.inUse, firstInUseRetry))
	s.inUse++
	m.emit(publishManager{ReplicationGaveUp{Link: m.replicationOf(key), Reason: s.refused, At: now}})
	m.releaseWaiting(s, s.refused, now)
}
