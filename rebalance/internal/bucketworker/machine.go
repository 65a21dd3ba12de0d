package bucketworker

import (
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// machine decides which commands of a worker may run, and when. Each rebalance or janitor run has
// an epoch, which a manager announces with [workercmd.Prepare]. Only the commands of the current
// epoch may run. Commands for the same vbucket run in order, and commands for different vbuckets
// run concurrently. The machine has no goroutine, clock or socket.
type machine struct {
	// prepared is the current epoch. A [workercmd.Change] is only accepted if it carries this
	// epoch. While it is 0, none is accepted.
	prepared uint64
	// The field preparing is the next epoch, which begins once the commands of older epochs have
	// ended. It is 0 if no epoch is being prepared.
	preparing uint64
	// The field settled is set once the [dcp.Manager] has switched to the epoch that is being
	// prepared, and no longer accepts requests from older epochs.
	settled bool
	waiting []int // callers waiting for the epoch that is being prepared
	// suspended means that the manager that began the current epoch is gone, so its commands are
	// refused. That lasts until the same manager is back, or until a manager sends a new
	// [workercmd.Prepare].
	suspended bool
	// replaced means that the manager that began the current epoch will not come back.
	replaced bool

	// queue has the accepted commands by caller ID.
	queue workercmd.Queue
}

// effect is an action that a [machine] asks its process to carry out.
type effect interface{ isEffect() }

type (
	// runCommand runs a command. Its end is reported to machine.handleCommandEnd.
	runCommand struct {
		ID      int
		Command workercmd.Change
	}
	// answerCaller replies to the caller with the given ID, without running a command. A nil Err
	// reports success.
	answerCaller struct {
		ID  int
		Err error
	}
	// settleReplications switches the replications to a new epoch, after which they refuse requests
	// from older ones. The result is reported to machine.handleReplicationsSettled.
	settleReplications struct{ Epoch uint64 }
	// armGrace starts a timer for [workercmd.Limits.Grace]. When it fires, the process calls
	// machine.graceOver with this epoch.
	armGrace struct{ Epoch uint64 }
	// resetNode closes and reopens the connections to the node, which makes every command that is
	// using them fail.
	resetNode struct{}
	// nowServing reports that a [workercmd.Prepare] has completed, so commands that carry its epoch
	// number may now run.
	nowServing struct{ Epoch uint64 }
)

func (runCommand) isEffect()         {}
func (answerCaller) isEffect()       {}
func (settleReplications) isEffect() {}
func (armGrace) isEffect()           {}
func (resetNode) isEffect()          {}
func (nowServing) isEffect()         {}

// newestEpoch returns the epoch that the worker is switching to or, if there is none, the current
// epoch.
func (m *machine) newestEpoch() uint64 { return max(m.prepared, m.preparing) }

// submit accepts a command.
func (m *machine) submit(id int, c workercmd.Change) []effect {
	if m.suspended && c.UnderEpoch() == m.prepared {
		return []effect{answerCaller{ID: id, Err: &dcp.StaleEpoch{Got: m.prepared}}}
	}
	if m.preparing != 0 || c.UnderEpoch() != m.prepared || m.prepared == 0 {
		return []effect{m.stale(id, c.UnderEpoch())}
	}
	m.queue.Add(id, c)
	return m.start()
}

func (m *machine) stale(id int, epoch uint64) effect {
	return answerCaller{ID: id, Err: &dcp.StaleEpoch{Got: epoch, Current: m.newestEpoch()}}
}

// start runs the commands that don't have to wait for an earlier one on the same vbucket.
func (m *machine) start() (effects []effect) {
	for _, next := range m.queue.Next() {
		effects = append(effects, runCommand{ID: next.ID, Command: next.Change})
	}
	return effects
}

// handleCommandEnd records that a command has ended, and returns what can happen as a result:
// starting queued commands, or completing a switch to a new epoch. The reply to the command's
// caller isn't among these effects, because the [process] sends it itself.
func (m *machine) handleCommandEnd(id int) []effect {
	m.queue.Ended(id)
	return append(m.start(), m.finishPreparing()...)
}

// suspend makes the worker refuse changes, because the manager that was sending them is gone.
// Queued commands fail, and so does a [workercmd.Prepare] that is in progress.
func (m *machine) suspend() (effects []effect) {
	m.suspended = true
	for _, q := range m.queue.Drop() {
		effects = append(effects, answerCaller{ID: q.ID, Err: dcp.ErrSuspended})
	}
	if m.preparing != 0 {
		m.prepared, m.preparing = 0, 0
	}
	return append(effects, m.answerWaiting(dcp.ErrSuspended)...)
}

// replace records that the worker's current manager has been replaced, and will not come back.
// Changes are refused until the next [workercmd.Prepare], even if they carry the current epoch.
func (m *machine) replace() { m.suspended, m.replaced = true, true }

// resume is called when the manager of the current epoch is back. Its commands are accepted again,
// unless it has been replaced meanwhile.
func (m *machine) resume() { m.suspended = m.replaced }

// prepare handles a manager's request to switch to a new epoch. The request only succeeds once all
// commands of older epochs have ended.
func (m *machine) prepare(id int, epoch uint64) []effect {
	switch {
	case epoch == 0 || epoch < m.newestEpoch():
		return []effect{m.stale(id, epoch)}
	case epoch == m.preparing:
		m.waiting = append(m.waiting, id)
		return nil
	case epoch == m.prepared && !m.suspended:
		return []effect{answerCaller{ID: id}}
	}
	overtaken := m.preparing
	m.preparing = epoch
	m.settled = false
	m.suspended = false
	m.replaced = false
	var effects []effect
	for _, q := range m.queue.Drop() {
		effects = append(effects, m.stale(q.ID, q.Change.UnderEpoch()))
	}
	for _, earlier := range m.waiting {
		effects = append(effects, m.stale(earlier, overtaken))
	}
	m.waiting = []int{id}
	return append(effects, settleReplications{Epoch: epoch}, armGrace{Epoch: epoch})
}

// handleReplicationsSettled handles the result of a [settleReplications] effect. On success, the
// pending [workercmd.Prepare] can complete once older commands have ended. On an error, it fails.
func (m *machine) handleReplicationsSettled(epoch uint64, err error) []effect {
	if epoch != m.preparing {
		return nil
	}
	if err == nil {
		m.settled = true
		return m.finishPreparing()
	}
	// The replications have failed to switch to the new epoch, so they may still be acting on
	// requests from older ones. Refuse all changes until a later switch succeeds.
	m.prepared, m.preparing = 0, 0
	return m.answerWaiting(err)
}

// graceOver ends the wait for the commands of lower epochs. If any are still running, it has the
// connections to the node reset, which makes them fail.
func (m *machine) graceOver(epoch uint64) []effect {
	if epoch != m.preparing || m.queue.Running() == 0 {
		return nil
	}
	return []effect{resetNode{}}
}

func (m *machine) finishPreparing() []effect {
	if m.preparing == 0 || !m.settled || m.queue.Running() > 0 {
		return nil
	}
	m.prepared, m.preparing = m.preparing, 0
	return append([]effect{nowServing{Epoch: m.prepared}}, m.answerWaiting(nil)...)
}

func (m *machine) answerWaiting(err error) (effects []effect) {
	for _, id := range m.waiting {
		effects = append(effects, answerCaller{ID: id, Err: err})
	}
	m.waiting = nil
	return effects
}
