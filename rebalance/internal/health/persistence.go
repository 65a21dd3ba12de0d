package health

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// An engine can stop writing to disk without any failed or pending operation, so its counters don't
// show that. The seqnos do: each copy has a high seqno and a persisted seqno, which the manager
// polls anyway. This file follows the gap between the two.

const (
	// stallTimeout is how long a node may have unpersisted changes while none of its copies
	// persists anything. A disk that is merely slow doesn't reach this timeout, because it finishes
	// a flush now and then.
	stallTimeout = time.Minute
	// unpersistedWarning is the age of an unpersisted change that causes a warning.
	unpersistedWarning = 5 * time.Minute
	// pollLifetime is the longest gap between two polls over which a [backlog] is kept. After a
	// longer gap, nothing is known about what the node persisted meanwhile, so the backlog starts
	// afresh.
	pollLifetime = 10 * time.Second
	// To tell how long changes have been waiting for the disk, a copy's high seqno is sampled every
	// markInterval. Each copy keeps at most maxMarks such samples.
	markInterval = 15 * time.Second
	maxMarks     = 64
)

// mark says that a copy had reached a seqno at a certain time.
type mark struct {
	seqno uint64
	at    time.Time
}

// backlog follows the unpersisted changes of one bucket on one node.
type backlog struct {
	// copies is the state of the node's copies at the latest poll. The field polled is when that
	// poll was sent.
	copies map[uint16]workercmd.Copy
	load   string
	polled time.Time
	// marks shows how long each copy's changes have been waiting for the disk. Each [mark] is a
	// seqno that the copy had reached at some time, and hasn't persisted yet. The lists are keyed
	// by vbucket, oldest first. A copy that has everything on disk has no entry.
	marks map[uint16][]mark
	// advanced is the time of the latest poll that found a higher persisted seqno in any copy.
	advanced time.Time
}

// observe takes in the answer to a poll.
func (b *backlog) observe(answer workercmd.Copies, now time.Time) {
	if answer.Load != b.load || now.Sub(b.polled) > pollLifetime {
		*b = backlog{load: answer.Load, marks: map[uint16][]mark{}}
	}
	before := b.copies
	b.copies, b.polled = answer.Copies, now
	if lists.Shared(before, answer.Copies) {
		return // nothing has changed
	}
	maps.DeleteFunc(b.marks, func(vb uint16, _ []mark) bool { _, exists := answer.Copies[vb]; return !exists })
	for vb, c := range answer.Copies {
		was, existed := before[vb]
		if existed && c.Persisted > was.Persisted {
			b.advanced = now
		}
		if c.HighSeqno < was.HighSeqno { // it has been rolled back or rebuilt
			delete(b.marks, vb)
		}
		b.follow(vb, c, now)
	}
}

// follow updates b.marks, which tracks the age of unpersisted changes, from one copy's state in a
// poll. It drops the marks whose seqnos are now on disk. If the copy still has unpersisted changes,
// it adds a mark with the high seqno and the current time, unless a mark from the last
// [markInterval] remains.
func (b *backlog) follow(vb uint16, c workercmd.Copy, now time.Time) {
	marks := b.marks[vb]
	for len(marks) > 0 && marks[0].seqno <= c.Persisted {
		marks = marks[1:]
	}
	if c.HighSeqno <= c.Persisted {
		delete(b.marks, vb)
		return
	}
	isDue := len(marks) == 0 || now.Sub(marks[len(marks)-1].at) >= markInterval
	if isDue && len(marks) < maxMarks {
		marks = append(marks, mark{c.HighSeqno, now})
	}
	b.marks[vb] = marks
}

// age returns how long the oldest unpersisted change has waited at least, as of the latest poll.
func (b *backlog) age() (oldest time.Duration) {
	for _, marks := range b.marks {
		oldest = max(oldest, b.polled.Sub(marks[0].at))
	}
	return oldest
}

// backlogs has the backlogs of one node, by bucket.
type backlogs map[string]*backlog

// dropOutdated forgets the buckets that haven't been polled lately, or have been deleted.
func (all backlogs) dropOutdated(now time.Time) {
	maps.DeleteFunc(all, func(_ string, b *backlog) bool { return now.Sub(b.polled) > pollLifetime })
}

// advanced returns when a poll last found that any copy on the node had persisted something.
func (all backlogs) advanced() (latest time.Time) {
	for _, b := range all {
		if b.advanced.After(latest) {
			latest = b.advanced
		}
	}
	return latest
}

// stalled returns for how long the node has had unpersisted changes without persisting anything.
func (all backlogs) stalled() (longest time.Duration) {
	advanced := all.advanced()
	for _, b := range all {
		longest = max(longest, min(b.age(), b.polled.Sub(advanced)))
	}
	return longest
}

// RecordCopies takes in a node's answer to a poll of a persistent bucket, which was asked at the
// given time.
func (m *Monitor) RecordCopies(node, bucket string, answer workercmd.Copies, asked time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if _, isKnown := m.known[node]; !isKnown {
		return
	}
	if m.backlogs[node] == nil {
		m.backlogs[node] = backlogs{}
	}
	if m.backlogs[node][bucket] == nil {
		m.backlogs[node][bucket] = &backlog{}
	}
	m.backlogs[node][bucket].observe(answer, asked)
}

// Unpersisted returns how long the oldest change of a bucket has waited for a node's disk. isKnown
// is false if the bucket is ephemeral, or the node hasn't answered the latest polls.
func (m *Monitor) Unpersisted(node, bucket string) (age time.Duration, isKnown bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.backlogs[node].dropOutdated(time.Now())
	b := m.backlogs[node][bucket]
	if b == nil {
		return 0, false
	}
	return b.age(), true
}

// IsPersisting reports whether any copy on a node has written changes to disk in the last minute.
// If so, the node's disk works, even if it is slow.
func (m *Monitor) IsPersisting(node string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return time.Since(m.backlogs[node].advanced()) < stallTimeout
}

// stalled returns the new value of [Node].Stalled. The argument usage is from the latest check of
// the node's buckets, and is nil if that check didn't ask for it.
//
// A node that has been failed over isn't polled any more. If it was stalled, it keeps counting as
// stalled until its engine has restarted, or has written its changes. Otherwise the node would look
// healthy and be added back, and its return would then hang, waiting for its disk.
func (m *Monitor) stalled(n *node, usage map[string]Usage, now time.Time) time.Duration {
	switch stalled, isPolled := m.stalledInPolls(n, now); {
	case stalled >= stallTimeout:
		return stalled
	case !isPolled && n.Stalled > 0 && m.mayHaveUnwritten(n.Name, usage):
		return n.Stalled
	}
	return 0
}

// stalledInPolls returns [backlogs.stalled] for a node, and whether the node has been polled
// lately. It ignores polls from before the current connection, because the engine may have
// restarted since.
func (m *Monitor) stalledInPolls(n *node, now time.Time) (stalled time.Duration, isPolled bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.backlogs[n.Name].dropOutdated(now)
	current := maps.Clone(m.backlogs[n.Name])
	maps.DeleteFunc(current, func(_ string, b *backlog) bool { return b.polled.Before(n.since) })
	return current.stalled(), len(current) > 0
}

// mayHaveUnwritten reports whether a node may have changes that aren't on disk. That is assumed
// unless its usage statistics show that all changes have been written.
func (m *Monitor) mayHaveUnwritten(node string, usage map[string]Usage) bool {
	for _, u := range usage {
		if u.Disk.Unwritten > 0 {
			return true
		}
	}
	isMissing := func(bucket string) bool { _, isReported := usage[bucket]; return !isReported }
	return usage == nil || (m.Former != nil && slices.ContainsFunc(m.Former(node), isMissing))
}

// WhyUnpersisted returns a warning if the oldest unpersisted change of a bucket is too old, or "".
func WhyUnpersisted(bucket string, age time.Duration) string {
	if age < unpersistedWarning {
		return ""
	}
	return fmt.Sprintf("some changes to bucket %q have waited for its disk for %d minutes, and a crash would lose them on this node",
		bucket, age/time.Minute)
}
