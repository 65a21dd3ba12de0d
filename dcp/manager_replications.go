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
	// replicationStarting: its supervisor is starting. Calls are held.
	replicationStarting replicationPhase = iota
	replicationConnecting
	replicationUp
	// replicationStopping: it is being shut down. Calls are held, in case it is needed again.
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
	// downSince is when the replication went down. retryAt is when to restart it, if it
	// is still needed.
	downSince, retryAt time.Time
	// upAs is the last incarnation that came up, and upSince when it did.
	upAs    uint64
	upSince time.Time
	// admits means that, since the connections came up, the producer has reported that it admits
	// clients. asked identifies the last query to the producer; the next query is due at askAt.
	admits bool
	asked  callID
	askAt  time.Time
	// idleSince is when the replication was first found unneeded, or zero.
	idleSince time.Time
	// refusing means that the current connections have refused a rollback. Only they may allow it
	// later, once the copies have been compared.
	refusing bool
	// held are the calls and fences that wait for the replication to run. backlog counts the
	// unanswered operations, held or sent.
	held       []callReplicator
	heldFences []callID
	backlog    int
	// waiting are quarantined vbuckets that are tried when the current probe is done.
	waiting []*replica
	// disconnects counts the consecutive connections that a peer closed right after their OPEN. If
	// there are too many, the replication is stopped and suspected is set, because another process
	// may be using the same connection name. findingRival is set while the peer is being asked
	// about that name. inUse counts the backoffs that followed a confirmed conflict; refused is set
	// during such a backoff.
	disconnects, inUse int
	suspected          *NameInUseError
	findingRival       bool
	refused            error
	// outdated means that the connections up to incarnation outdatedTo were opened before features
	// or certificates changed.
	outdated   bool
	outdatedTo uint64
	// redialed is the last incarnation that was replaced because the producer's address
	// had changed.
	redialed uint64
}

const (
	// Initial backoffs before restarting a replication that gave up, and before retrying a
	// quarantined vbucket.
	firstReplicationRetry = time.Second
	firstReplicaRetry     = time.Second
	lastRetryPause        = 5 * time.Minute
	// settledAfter is how long a replication or stream must live before its backoff is reset.
	settledAfter = 30 * time.Second
	// idleLimit is how long an unneeded replication is kept.
	idleLimit = 30 * time.Second
)

// isRunning reports whether the replication has a replicator to talk to.
func (s *replicationState) isRunning() bool {
	return s != nil && (s.phase == replicationConnecting || s.phase == replicationUp)
}

// replicationFor returns the replication for a wanted stream, and starts it if it doesn't exist and
// there is room. A replication that is down still waits for its backoff.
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

// releaseHeld sends the calls that were waiting for the replication to run.
func (m *managerMachine) releaseHeld(s *replicationState) {
	for _, call := range s.held {
		m.emit(call)
	}
	for _, id := range s.heldFences {
		m.emit(fenceReplication{call: id, key: s.key})
	}
	s.held, s.heldFences = nil, nil
}

// replicationAt looks up the replication for a connection event, and returns nil if the event is
// outdated. During the planned stop, it stops the replication and returns nil.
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

// replicationIsUp starts to restore the streams lost in the last crash, beginning with those that
// didn't cause it.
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

// handleReplicationCrashed forgets the replication's streams and quarantines the vbuckets that the
// reason names.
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

// causeOf returns why a replication ended or its replicator doesn't answer. When a replication
// gives up, its processes exit with the uninformative reason "shutdown"; the real cause is the last
// crash of the connections.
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

// stopReplication stops a running replication. Its replicator answers the calls in progress.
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

// releaseWaiting fails or redirects the calls and fences that are waiting for a replication that
// won't run soon.
func (m *managerMachine) releaseWaiting(s *replicationState, err error, now time.Time) {
	m.fenceByName(s)
	m.failHeld(s, err, now)
}

// failHeld fails the calls that were waiting for a replication. No engine has seen them.
func (m *managerMachine) failHeld(s *replicationState, err error, now time.Time) {
	held := s.held
	s.held = nil
	for _, call := range held {
		m.handleReplicatorAnswer(call.id, nil, m.replicationOf(s.key).wrap(err), 0, now)
	}
}

// fenceByName carries out the waiting fences without the replication.
func (m *managerMachine) fenceByName(s *replicationState) {
	for _, id := range s.heldFences {
		m.emit(fenceReplication{call: id, key: s.key, byName: true})
	}
	s.heldFences = nil
}

// tick restarts replications and probes quarantined vbuckets whose backoff has elapsed, and stops
// unneeded replications.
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
			// The entry was kept until now to remember the length of the backoff.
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

// atRest reports whether further ticks would do nothing until the next event. It must be called
// right after a tick.
func (m *managerMachine) atRest() bool {
	for _, s := range m.replications {
		if s.phase != replicationUp || s.outdated || s.giveUps+s.inUse > 0 || !s.idleSince.IsZero() {
			return false
		}
	}
	return len(m.out)+len(m.lost)+len(m.prepares)+len(m.sent) == 0
}

// canRestart reports whether a replication that is down may be restarted.
func (s *replicationState) canRestart(now time.Time) bool {
	return s.phase == replicationDown && s.suspected == nil && !now.Before(s.retryAt)
}

// shortenBackoff cuts the backoff of a failed replication to one second, because a caller is
// waiting. Longer backoffs only apply to the manager's own attempts.
func (s *replicationState) shortenBackoff() {
	if soon := s.downSince.Add(firstReplicationRetry); s.phase == replicationDown && s.suspected == nil && soon.Before(s.retryAt) {
		s.retryAt = soon
	}
}

// wake restarts a replication if it is needed and its backoff has elapsed.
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

// replicationsOf returns the replications that the vbuckets selected by include use or will use,
// and those with a takeover to fence. Usually every replication qualifies, so the search ends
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

// stopIdleReplications stops unneeded replications without waiting for idleLimit, unless a rollback
// may still be allowed on them.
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

// replicationShut handles the end of one replication during the planned stop.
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
			// An attempt in progress may have begun before the change.
			s.outdatedTo++
		}
	}
	m.answer(id, nil)
}

// rebuildOutdated replaces the connections of one outdated replication that has no operation in
// progress. The next replication only follows once the new connections are up, so a bad certificate
// breaks only one replication.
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

// handleRebuilt records that a replication's connections are no longer being replaced.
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

// forEachWithNode calls f for each replication that involves node, and passes the
// node's role in it.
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

// handleSilentNode closes the connections with a node that no longer answers.
func (m *managerMachine) handleSilentNode(node string, reason error) {
	m.forEachWithNode(node, func(s *replicationState, role string) {
		if s.isRunning() {
			m.emit(disconnect{s.key, &CrashError{Role: role, Err: &SocketClosedError{Err: reason}}})
		}
	})
}

// handleNodeReturn retries the work that was waiting for a node that can be reached again. Vbuckets
// that crashed a connection stay quarantined, but are tried soon.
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
	// existsRetry is the pause before trying again when the engine says that it already
	// has the stream.
	existsRetry = 250 * time.Millisecond
	// If a peer closes a connection within disconnectedWithin of its OPEN, another connection may
	// have taken its name. After nameInUseDisconnects such disconnects in a row, we wait for
	// rivalPause and then ask the peer whether the name is in use. By then the engine has forgotten
	// our own connections, and any rival has reconnected.
	disconnectedWithin   = time.Second
	nameInUseDisconnects = 3
	rivalPause           = time.Second
	// firstInUseRetry is the first pause before restarting a replication whose name is in use.
	firstInUseRetry = time.Minute
)

// foreignSearch records the last search for connections that are not ours.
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

// retryExisting schedules the next attempt after an engine has refused an add because the stream
// already exists. That stream may be left over from an earlier connection and about to end. If it
// outlasts Limits.Close, the connection that holds it is found and disconnected.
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

// searchForeign looks for connections that are not ours and ends them.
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

// handleForeignNuked handles the outcome of a nukeForeign. If no foreign connection was found, one
// of our own must hold the stream, and that connection is replaced once it has no operation in
// progress. Either way, the vbucket is tried again.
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
		if s, ok := m.replications[m.key(r.desired, r.vb)]; ok && err == nil && m.needsRestore(r) {
			s.outdated, s.outdatedTo = true, s.incarnation
		}
		m.postpone(r, now)
	}
	m.reconcile(now)
	m.rebuildOutdated()
}

// countDisconnect notices when a peer closes the replication's connections as soon as they are
// open. An engine does that when somebody else opens a connection with the same name, and two
// managers that keep doing this to each other replicate nothing. But a restarting engine does it
// too. So the replication is stopped, and the peer is asked whether the name is still in use.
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

// handleRivalCheck handles the result of a findRival. found means that the peer has a connection
// with the replication's name although we have none, in which case the replication stays down for a
// long time. Otherwise it restarts: at once the first time, and later after a backoff.
func (m *managerMachine) handleRivalCheck(key replicationKey, found bool, now time.Time) {
	s, ok := m.replications[key]
	if !ok || !s.findingRival {
		return
	}
	used := s.suspected
	s.suspected, s.findingRival = nil, false
	if !found {
		// Two managers that stopped together must not restart together.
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
