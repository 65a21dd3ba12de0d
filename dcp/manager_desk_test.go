package dcp

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var n1 = replicationKey{producer: "n1"}

// desk plays the callers and the replications for a manager machine. Its methods forward requests and events to the machine, and collect the effects.
type desk struct {
	t       *testing.T
	m       *managerMachine
	now     time.Time
	ids     callID
	answers map[callID]error
	sent    []callReplicator
	started []replicationKey
	stopped []replicationKey
	reset   []replicationKey
	cancels []replicationKey
	fences  []fenceTakeover
	// incarnation is that of the connections that get the calls.
	incarnation   uint64
	nukes         int
	fencesByName  []fenceReplication
	foreignSearch [][]string
	sought        []findRival
	news          []Event
	// slow means that the test must confirm each start of a replication.
	slow bool
	told func(managerEffect)
}

func newDesk(t *testing.T) *desk {
	t.Helper()
	d := &desk{t: t, m: newManagerMachine("orders", "n9", 1, Limits{}), now: time.Unix(1000, 0), incarnation: 1, answers: map[callID]error{}}
	first := d.prepare(1)
	require.NotContains(t, d.answers, first, "an earlier manager's connections come first")
	require.Equal(t, 1, d.nukes)
	d.m.staleNuked(nil)
	d.perform()
	require.NoError(t, d.answer(first))
	return d
}

func (d *desk) perform() {
	for effects := d.m.take(); len(effects) > 0; effects = d.m.take() {
		d.act(effects)
	}
}

func (d *desk) act(effects []managerEffect) {
	for _, e := range effects {
		if d.told != nil {
			d.told(e)
		}
		switch e := e.(type) {
		case startReplication:
			d.started = append(d.started, e.key)
			if !d.slow {
				d.m.replicationStarted(e.key)
			}
		case stopReplication:
			d.stopped = append(d.stopped, e.key)
		case callReplicator:
			d.sent = append(d.sent, e)
		case cancelWaiting:
			d.cancels = append(d.cancels, e.key)
		case fenceTakeover:
			d.fences = append(d.fences, e)
		case nukeStale:
			d.nukes++
		case reconnect:
			d.reset = append(d.reset, e.key)
		case fenceReplication:
			d.fencesByName = append(d.fencesByName, e)
		case nukeForeign:
			d.foreignSearch = append(d.foreignSearch, e.ours)
		case findRival:
			d.sought = append(d.sought, e)
		case askProducer:
			d.m.producerAnswered(e.id, e.key, true, d.now)
		case publishManager:
			d.news = append(d.news, e.event)
		case answerManager:
			_, twice := d.answers[e.call]
			require.False(d.t, twice, "call %d answered twice", e.call)
			d.answers[e.call] = e.err
		}
	}
}

func (d *desk) do(f func(id callID)) callID {
	d.ids++
	f(d.ids)
	d.perform()
	return d.ids
}

func (d *desk) prepare(epoch uint64) callID {
	return d.do(func(id callID) { d.m.prepare(id, epoch, d.now) })
}

func (d *desk) apply(epoch uint64, owner string, changes map[uint16]string) callID {
	return d.do(func(id callID) { d.m.apply(id, epoch, owner, changes, opAdd, d.now) })
}

func (d *desk) takeover(epoch uint64, owner string, vb uint16, producer string) callID {
	return d.do(func(id callID) { d.m.apply(id, epoch, owner, map[uint16]string{vb: producer}, opResumeTakeover, d.now) })
}

func (d *desk) want(epoch uint64, wanted map[uint16]string) callID {
	return d.do(func(id callID) { d.m.want(id, epoch, wanted, true, d.now) })
}

func (d *desk) retain(epoch uint64, owner string, wanted map[uint16]string) callID {
	return d.do(func(id callID) { d.m.retain(id, epoch, owner, wanted, d.now) })
}

func (d *desk) release(epoch uint64, owner string) callID {
	return d.do(func(id callID) { d.m.release(id, epoch, owner) })
}

func (d *desk) fence(vb uint16, producer string) callID {
	return d.do(func(id callID) { d.m.fence(id, vb, producer) })
}

func (d *desk) refresh() callID { return d.do(d.m.refresh) }

func (d *desk) shut() callID { return d.do(func(id callID) { d.m.shut(id, d.now) }) }

// replicatorAnswer answers the oldest call.
func (d *desk) replicatorAnswer(errs map[uint16]error, err error) callReplicator {
	require.NotEmpty(d.t, d.sent)
	call := d.sent[0]
	d.sent = d.sent[1:]
	d.m.replicatorAnswered(call.id, errs, err, d.incarnation, d.now)
	d.perform()
	return call
}

// done answers the oldest call, which completes its request.
func (d *desk) done(id callID) {
	d.t.Helper()
	d.replicatorAnswer(nil, nil)
	require.NoError(d.t, d.answer(id))
}

func (d *desk) answer(id callID) error {
	require.Contains(d.t, d.answers, id)
	return d.answers[id]
}

func (d *desk) up(producer string, incarnation uint64) {
	d.m.replicationIsUp(replicationKey{producer: producer}, incarnation, d.now)
	d.perform()
}

// live opens streams without an owner from one producer.
func (d *desk) live(producer string, vbs ...uint16) {
	changes := map[uint16]string{}
	for _, vb := range vbs {
		changes[vb] = producer
	}
	id := d.apply(d.m.epoch, "", changes)
	d.up(producer, 1)
	d.done(id)
}

// changes returns the operations of the only call in flight. It makes no difference between add and resume.
func (d *desk) changes() []streamChange {
	require.Len(d.t, d.sent, 1)
	changes := slices.Clone(d.sent[0].changes)
	for i := range changes {
		switch changes[i].Kind {
		case opResume, opRollBack:
			changes[i].Kind = opAdd
		case opResumeTakeover:
			changes[i].Kind = opTakeover
		case opAdd, opClose, opTakeover:
		}
	}
	return changes
}

// refusesItsOwnEpoch requires that an epoch is refused until it is prepared.
func (d *desk) refusesItsOwnEpoch() {
	d.t.Helper()
	epoch, changes := d.m.epoch, map[uint16]string{1: "n1"}
	for _, id := range []callID{
		d.apply(epoch, "", changes),
		d.takeover(epoch, "", 1, "n1"),
		d.want(epoch, changes),
		d.retain(epoch, "", nil),
		d.release(epoch, ""),
	} {
		var stale *StaleEpoch
		require.ErrorAs(d.t, d.answer(id), &stale)
		assert.Equal(d.t, StaleEpoch{Got: epoch}, *stale)
	}
}

// pass lets time pass, followed by a tick.
func (d *desk) pass(by time.Duration) {
	d.now = d.now.Add(by)
	d.m.tick(d.now)
	d.perform()
}

func (d *desk) crash(incarnation uint64, reason error, named ...uint16) {
	d.m.replicationCrashed(n1, incarnation, reason, named, d.now)
	d.perform()
}

// gone ends the replication from n1.
func (d *desk) gone(reason error) {
	d.m.replicationGone(n1, reason, d.now)
	d.perform()
}

func (d *desk) runs(key replicationKey) {
	d.m.replicationStarted(key)
	d.perform()
}

func (d *desk) stops(key replicationKey, err error) {
	d.m.replicationStopped(key, err, d.now)
	d.perform()
}

func (d *desk) fenced(key replicationKey, after uint64, err error) {
	d.m.takeoverFenced(key, after, err)
	d.perform()
}

func (d *desk) replication(t *testing.T) ReplicationStatus {
	t.Helper()
	replications := d.m.status().Links
	require.Len(t, replications, 1)
	return replications[0]
}

// kick closes the replication's connections some time after they came up.
func (d *desk) kick(incarnation uint64, after time.Duration) {
	d.up("n1", incarnation)
	d.now = d.now.Add(after)
	d.crash(incarnation, &ReplicationError{Producer: "n1", Consumer: "n9", Err: &CrashError{Role: RoleProducer, Err: ErrSocketClosed}})
}

// seek says whether the node has a connection with the replication's name.
func (d *desk) seek(found bool) {
	d.pass(rivalPause - 1)
	assert.Empty(d.t, d.sought, "our own connections may still be there, and a rival's not yet")
	d.pass(1)
	assert.Equal(d.t, []findRival{{key: n1, node: "n1"}}, d.sought, "the node that closed them")
	d.pass(time.Hour)
	assert.Len(d.t, d.sought, 1, "once")
	assert.Empty(d.t, d.started, "not before the answer")
	d.sought = nil
	d.m.rivalFound(n1, found, d.now)
	d.perform()
}

// lookAgain repeats the engine's refusal until the deadline has passed.
func (d *desk) lookAgain() {
	for range 2 * d.m.limits.Close / existsRetry {
		d.pass(existsRetry)
		if len(d.sent) == 0 {
			return
		}
		d.replicatorAnswer(map[uint16]error{5: exists}, nil)
	}
	require.Fail(d.t, "it looks again and again")
}
