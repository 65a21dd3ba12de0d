package faults

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

// lastMoments is how long before its node fails a plain write may be lost without a warning.
const lastMoments = 5 * time.Second

// vbucket names a vbucket.
type vbucket struct {
	bucket string
	vb     uint16
}

// write is an acknowledged write of a new document, or its deletion.
type write struct {
	key, node string
	durable   bool
	deletes   bool
	at        time.Time
}

// ledger records the ground truth: all acknowledged writes, when nodes failed, and what the
// operator was told.
type ledger struct {
	mu     sync.Mutex
	keys   int
	writes map[vbucket][]write
	// versions also has the changes of existing documents, and those with no clear answer.
	versions map[vbucket]map[documentID][]version
	rules    map[string]*rules
	// lost are the writes that were found missing.
	lost     map[vbucket][]write
	failures map[string][]time.Time
	// cuts has the beginnings and ends of the times in which each node was cut off, alternating.
	cuts map[string][]time.Time
	// warnings has the Since of each [rebalance.PossibleLoss].
	warnings map[vbucket][]time.Time
	// skew is how much too late those times may be, because of wrong clocks.
	skew time.Duration
	// isLossless means that the story has no fault that can lose a write, so no warning excuses
	// one.
	isLossless bool
}

func newLedger() *ledger {
	return &ledger{
		writes: map[vbucket][]write{}, lost: map[vbucket][]write{},
		versions: map[vbucket]map[documentID][]version{}, rules: map[string]*rules{},
		failures: map[string][]time.Time{}, warnings: map[vbucket][]time.Time{}, cuts: map[string][]time.Time{},
	}
}

func (l *ledger) newKey() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.keys++
	return fmt.Sprint("key-", l.keys)
}

func (l *ledger) recordAck(in vbucket, w write) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.writes[in] = append(l.writes[in], w)
}

func (l *ledger) in(at vbucket) []write {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.writes[at])
}

func (l *ledger) recordFailure(node string, at time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.failures[node] = append(l.failures[node], at)
}

func (l *ledger) recordFreeze(p period) {
	for _, r := range l.rules {
		r.freezes = append(r.freezes, p)
	}
}

func (l *ledger) recordIsolation(node string, cut bool, at time.Time) {
	if l.cuts[node] = append(l.cuts[node], at); cut {
		l.recordFailure(node, at)
	}
}

// lastMoments reports whether a write was acknowledged just before or after a failure of its node.
func (l *ledger) lastMoments(w write) bool {
	return slices.ContainsFunc(l.failures[w.node], func(at time.Time) bool { return at.Sub(w.at).Abs() <= lastMoments })
}

// cutOff reports whether the node of a write was cut off at the time. Such a write came
// after the fault.
func (l *ledger) cutOff(w write) bool {
	before, _ := slices.BinarySearchFunc(l.cuts[w.node], w.at, time.Time.Compare)
	return before%2 == 1
}

func (l *ledger) recordWarning(bucket string, losses ...rebalance.PossibleLoss) {
	for _, loss := range losses {
		for _, vb := range loss.VBuckets {
			l.warnings[vbucket{bucket, vb}] = append(l.warnings[vbucket{bucket, vb}], loss.Since)
		}
	}
}

// recordWarningForAll records a warning that any document of some vbuckets may be lost.
func (l *ledger) recordWarningForAll(bucket string, vbs ...uint16) {
	l.recordWarning(bucket, rebalance.PossibleLoss{Since: cluster.Unwatched, VBuckets: vbs})
}

// missing takes a write out of the ledger. It reports whether a warning had named the write, and
// whether one had to.
func (l *ledger) missing(in vbucket, w write) (named, promised bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.writes[in] = slices.DeleteFunc(l.writes[in], func(other write) bool { return other.key == w.key })
	l.lost[in] = append(l.lost[in], w)
	return l.isNamed(in, w), l.isPromised(w)
}

// isNamed reports whether a warning has said that a write may be lost.
func (l *ledger) isNamed(in vbucket, w write) bool {
	if l.isLossless {
		return false
	}
	return slices.ContainsFunc(l.warnings[in], func(since time.Time) bool { return !since.IsZero() && !since.After(w.at.Add(l.skew)) })
}

// isPromised reports whether a write may only be lost with a warning.
func (l *ledger) isPromised(w write) bool { return w.durable || (!l.lastMoments(w) && !l.cutOff(w)) }

// findMissing looks for every acknowledged write as a client would. It also returns the vbuckets
// that it could not read.
func (w *world) findMissing() (missing map[vbucket][]write, unread []vbucket) {
	c := w.newClient()
	defer c.close()
	missing = map[vbucket][]write{}
	for _, at := range w.allVBuckets() {
		if m := w.machines[w.activeOf(at)]; m == nil || m.frozen {
			unread = append(unread, at)
			continue
		}
		if !c.isAdmitted(at) { // its reads may be stale, and the manager has yet to judge it
			unread = append(unread, at)
			continue
		}
		writes := w.ledger.in(at)
		answers, err := c.getAll(at, writes)
		if err != nil {
			unread = append(unread, at)
			continue
		}
		for i, written := range writes {
			gone := answers[i].Status() == mcbp.StatusKeyNotFound
			if answers[i].Status() != mcbp.StatusSuccess && !gone {
				unread = append(unread, at)
				break
			}
			if gone != written.deletes && !(gone && w.ledger.rules[at.bucket].evicts) {
				missing[at] = append(missing[at], written)
			}
		}
	}
	return missing, unread
}

// describeRecoverable says whether the lost durable writes that a node had acknowledged can be read
// again. It leaves out the node's last moments.
func (w *world) describeRecoverable(bucket, node string) string {
	c := w.newClient()
	defer c.close()
	back, missing := 0, 0
	for at, writes := range w.ledger.lost {
		for _, lost := range writes {
			switch {
			case at.bucket != bucket || lost.node != node || !lost.durable || w.ledger.failures[node][0].Sub(lost.at) < lastMoments:
			case c.get(at, lost.key) == nil:
				back++
			default:
				missing++
			}
		}
	}
	return fmt.Sprintf("lost writes are back: %v, missing: %v", back > 0, missing > 0)
}

// judge fails the test for writes that are lost silently.
func (w *world) judge(missing map[vbucket][]write) {
	for at, writes := range missing {
		var silent []string
		for _, lost := range writes {
			if named, promised := w.ledger.missing(at, lost); named {
				w.counts.named.Add(1)
			} else if promised {
				silent = append(silent, fmt.Sprintf("%s on %s (durable: %v)", lost.at.Format("15:04:05.000"), lost.node, lost.durable))
			}
		}
		if len(silent) > 0 {
			w.t.Errorf("at %s, %d writes to %v are lost in silence, from %s to %s; warnings since %v",
				time.Now().Format(time.TimeOnly), len(silent), at, silent[0], silent[len(silent)-1], w.ledger.warnings[at])
		}
	}
}
