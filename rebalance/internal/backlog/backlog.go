// Package backlog follows the changes of one bucket on one node that are waiting for the disk.
//
// An engine can stop writing to disk without any failed or pending operation, so its counters don't
// show that. The seqnos do: each copy has a high seqno and a persisted seqno, and this package
// follows the gap between the two from one poll to the next.
//
// The polls may be any time apart. A persisted seqno that is the same in two polls of one
// incarnation of the bucket proves that the copy has written nothing in between.
package backlog

import (
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/clocks"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// StallTimeout is how long a bucket may have unpersisted changes while none of its copies on the
// node persists anything. A disk that is merely slow doesn't reach this timeout, because it
// finishes a flush now and then.
const StallTimeout = time.Minute

const (
	// To tell how long changes have been waiting for the disk, a copy's high seqno is sampled every
	// markInterval. Each copy keeps at most maxMarks such samples.
	markInterval = 15 * time.Second
	maxMarks     = 64
	// maxWaiting keeps a [Stall] small, however many vbuckets there are.
	maxWaiting = 64
)

// mark says that a copy had reached a seqno at a certain time.
type mark struct {
	seqno uint64
	at    time.Time
}

// Backlog follows the unpersisted changes of one bucket on one node. The zero value has seen no
// poll. It is not safe for concurrent use.
type Backlog struct {
	// copies is the state of the node's copies at the latest poll, which was sent at polled.
	copies map[uint16]workercmd.Copy
	load   string
	polled time.Time
	// marks shows how long each copy's changes have been waiting for the disk. Each [mark] is a
	// seqno that the copy had reached at some time, and hasn't persisted yet. The lists are keyed
	// by vbucket, oldest first. A copy that has everything on disk has no entry.
	marks map[uint16][]mark
	// advanced is the time of the latest poll that found a higher persisted seqno in any copy.
	advanced time.Time
	// owed has the seqnos that the copies have yet to persist before a stall is over. That stall
	// began at stallBegan.
	owed       map[uint16]uint64
	stallBegan time.Time
}

// Observe takes in the answer to a poll that was sent at the given time. It ignores an answer that
// a later one has overtaken.
func (b *Backlog) Observe(answer workercmd.Copies, asked time.Time) {
	if asked.Before(b.polled) {
		return
	}
	if answer.Load != b.load || b.marks == nil {
		*b = Backlog{load: answer.Load, marks: map[uint16][]mark{}, owed: map[uint16]uint64{}}
	}
	before := b.copies
	b.copies, b.polled = answer.Copies, asked
	if !lists.Shared(before, answer.Copies) {
		b.compare(before)
	}
	b.noteStall()
}

// compare updates the marks with the differences between the latest poll and the one before.
func (b *Backlog) compare(before map[uint16]workercmd.Copy) {
	for vb, was := range before {
		c, exists := b.copies[vb]
		if c.Persisted > was.Persisted {
			b.advanced = b.polled
		}
		if !exists || c.HighSeqno < was.HighSeqno { // it has been deleted, rolled back or rebuilt
			delete(b.marks, vb)
			delete(b.owed, vb)
		}
	}
	maps.DeleteFunc(b.owed, func(vb uint16, seqno uint64) bool { return b.copies[vb].Persisted >= seqno })
	for vb, c := range b.copies {
		b.follow(vb, c)
	}
}

// follow drops the marks of a copy whose seqnos are now on disk. If the copy still has unpersisted
// changes, it adds a mark with the high seqno, unless a mark from the last [markInterval] remains.
func (b *Backlog) follow(vb uint16, c workercmd.Copy) {
	marks := b.marks[vb]
	for len(marks) > 0 && marks[0].seqno <= c.Persisted {
		marks = marks[1:]
	}
	if c.HighSeqno <= c.Persisted {
		delete(b.marks, vb)
		return
	}
	isDue := len(marks) == 0 || b.polled.Sub(marks[len(marks)-1].at) >= markInterval
	if isDue && len(marks) < maxMarks {
		marks = append(marks, mark{c.HighSeqno, b.polled})
	}
	b.marks[vb] = marks
}

// noteStall records which changes a stalled disk has failed to write.
func (b *Backlog) noteStall() {
	standstill := b.Standstill()
	if standstill < StallTimeout {
		return
	}
	if len(b.owed) == 0 {
		b.stallBegan = b.polled.Add(-standstill)
	}
	for vb := range b.marks {
		if _, isOwed := b.owed[vb]; !isOwed {
			b.owed[vb] = b.copies[vb].HighSeqno
		}
	}
}

// Polled returns when the latest poll was sent. All durations are as of that time.
func (b *Backlog) Polled() time.Time { return b.polled }

// Advanced returns when a poll last found that a copy had persisted something, or zero.
func (b *Backlog) Advanced() time.Time { return b.advanced }

// Copy returns a copy as the latest poll has found it.
func (b *Backlog) Copy(vb uint16) workercmd.Copy { return b.copies[vb] }

// AgeOf returns how long the oldest unpersisted change of a copy has waited at least.
func (b *Backlog) AgeOf(vb uint16) time.Duration {
	if marks := b.marks[vb]; len(marks) > 0 {
		return b.polled.Sub(marks[0].at)
	}
	return 0
}

// Age returns the highest [Backlog.AgeOf] of all copies.
func (b *Backlog) Age() (oldest time.Duration) {
	for vb := range b.marks {
		oldest = max(oldest, b.AgeOf(vb))
	}
	return oldest
}

// Standstill returns for how long changes have been waiting while no copy has persisted anything.
func (b *Backlog) Standstill() time.Duration { return min(b.Age(), b.polled.Sub(b.advanced)) }

// HasStalled reports whether the standstill has reached [StallTimeout], and the changes of that
// time are still only in memory. That ends when the engine has written them, has loaded the bucket
// again, or no longer has those copies.
func (b *Backlog) HasStalled() bool { return len(b.owed) > 0 }

// AssumeStall makes the changes that are waiting count as stalled, unless a poll has lately seen
// the disk work. It is for a caller that knows of a stall from before its own first poll.
func (b *Backlog) AssumeStall() {
	began := b.polled.Add(-StallTimeout)
	if b.advanced.After(began) {
		return
	}
	for _, marks := range b.marks {
		if marks[0].at.After(began) {
			marks[0].at = began
		}
	}
	b.noteStall()
}

// Stall is the evidence that a bucket has stalled on a node. It lets another process carry on
// without waiting for [StallTimeout] again. It can't go stale, because that process compares it
// with its own first poll.
type Stall struct {
	// Load is as in [workercmd.Copies].
	Load  string    `json:"load,omitempty"`
	Since time.Time `json:"since"`
	// Waiting has some of the copies whose changes are only in memory, by vbucket.
	Waiting map[uint16]Gap `json:"waiting"`
}

// Gap is a copy's persisted seqno, and a higher seqno that it has yet to persist.
type Gap struct {
	Persisted uint64 `json:"persisted"`
	High      uint64 `json:"high"`
}

// Stalls has the stalls of a cluster, by node and bucket.
type Stalls map[string]map[string]Stall

// Stall returns the evidence for [Backlog.HasStalled].
func (b *Backlog) Stall() Stall {
	s := Stall{Load: b.load, Since: b.stallBegan.UTC(), Waiting: map[uint16]Gap{}}
	vbs := slices.Sorted(maps.Keys(b.owed))
	for _, vb := range vbs[:min(len(vbs), maxWaiting)] {
		s.Waiting[vb] = Gap{b.copies[vb].Persisted, b.owed[vb]}
	}
	return s
}

// Resume returns a backlog that carries on from a stall, as if it had been polled when the stall
// reached [StallTimeout].
func Resume(s Stall, now time.Time) *Backlog {
	polled := clocks.NotAfter(s.Since.Add(StallTimeout), now)
	copies := map[uint16]workercmd.Copy{}
	for vb, gap := range s.Waiting {
		copies[vb] = workercmd.Copy{HighSeqno: gap.High, Persisted: gap.Persisted}
	}
	b := new(Backlog)
	b.Observe(workercmd.Copies{Copies: copies, Load: s.Load}, polled)
	b.AssumeStall()
	return b
}

// Confirms reports whether the latest poll has found the copies still where the stall left them.
func (b *Backlog) Confirms(s Stall) bool {
	resumed := Resume(s, b.polled)
	resumed.Observe(workercmd.Copies{Copies: b.copies, Load: b.load}, b.polled)
	return resumed.Standstill() >= StallTimeout
}
