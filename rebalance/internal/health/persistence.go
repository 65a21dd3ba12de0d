package health

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/backlog"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// This file keeps a [backlog.Backlog] for each persistent bucket on each node, from the polls that
// the manager makes anyway.

const (
	// unpersistedWarning is the age of an unpersisted change that causes a warning.
	unpersistedWarning = 5 * time.Minute
	// pollLifetime is how long a poll says something about the present.
	pollLifetime = 10 * time.Second
	// backlogLifetime is how long a backlog that hasn't stalled is kept without a poll. Its bucket
	// has probably been deleted by then.
	backlogLifetime = time.Hour
)

// backlogs has the backlogs of one node, by bucket.
type backlogs map[string]*backlog.Backlog

// stalled returns the buckets that have stalled, in order.
func (all backlogs) stalled() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(all)), func(bucket string) bool { return !all[bucket].HasStalled() })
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
		m.backlogs[node][bucket] = new(backlog.Backlog)
	}
	m.backlogs[node][bucket].Observe(answer, asked)
}

// Unpersisted returns how long the oldest change of a bucket has waited for a node's disk. isKnown
// is false if the bucket is ephemeral, or the node hasn't answered the latest polls.
func (m *Monitor) Unpersisted(node, bucket string) (age time.Duration, isKnown bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	b := m.backlogs[node][bucket]
	if b == nil || time.Since(b.Polled()) > pollLifetime {
		return 0, false
	}
	return b.Age(), true
}

// IsPersisting reports whether any copy on a node has written changes to disk in the last minute.
// If so, the node's disk works, even if it is slow.
func (m *Monitor) IsPersisting(node string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, b := range m.backlogs[node] {
		if time.Since(b.Advanced()) < backlog.StallTimeout {
			return true
		}
	}
	return false
}

// Stalls returns the evidence for all stalls that haven't ended.
func (m *Monitor) Stalls() backlog.Stalls {
	m.mu.Lock()
	defer m.mu.Unlock()
	stalls := backlog.Stalls{}
	for node, all := range m.backlogs {
		for _, bucket := range all.stalled() {
			if stalls[node] == nil {
				stalls[node] = map[string]backlog.Stall{}
			}
			stalls[node][bucket] = all[bucket].Stall()
		}
	}
	return stalls
}

// ResumeStalls carries on from the [Monitor.Stalls] of an earlier manager. Call it before the
// monitor runs.
func (m *Monitor) ResumeStalls(stalls backlog.Stalls) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for node, byBucket := range stalls {
		m.backlogs[node] = backlogs{}
		for bucket, stall := range byBucket {
			m.backlogs[node][bucket] = backlog.Resume(stall, time.Now())
		}
	}
}

func (m *Monitor) stalledBuckets(node string) []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.backlogs[node].stalled()
}

// endedStalls returns those of the stalled buckets for which the engine has no changes in memory
// alone, because it has written them or has restarted.
//
// Polls show that too, but a node isn't polled for a bucket in which it has been failed over. Its
// stall must last all the same. Otherwise the node would look healthy and be added back, and its
// return would then hang, waiting for its disk.
func endedStalls(ctx context.Context, connection Connection, stalled []string) ([]string, error) {
	usage, err := formerUsage(ctx, connection, stalled)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(stalled, func(bucket string) bool { return usage[bucket].Disk.Unwritten > 0 }), nil
}

// updateStalls forgets the stalls that have ended, and returns [Node].Stalled and
// [Node].stalledBuckets.
func (m *Monitor) updateStalls(node string, ended []string, now time.Time) (longest time.Duration, buckets string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	all := m.backlogs[node]
	maps.DeleteFunc(all, func(bucket string, b *backlog.Backlog) bool {
		return slices.Contains(ended, bucket) || (!b.HasStalled() && now.Sub(b.Polled()) > backlogLifetime)
	})
	stalled := all.stalled()
	for _, bucket := range stalled {
		if standstill := all[bucket].Standstill(); standstill >= backlog.StallTimeout {
			longest = max(longest, standstill)
		}
	}
	return longest, strings.Join(stalled, " ")
}

// WhyUnpersisted returns a warning if the oldest unpersisted change of a bucket is too old, or "".
func WhyUnpersisted(bucket string, age time.Duration) string {
	if age < unpersistedWarning {
		return ""
	}
	return fmt.Sprintf("some changes to bucket %q have waited for its disk for %d minutes, and a crash would lose them on this node",
		bucket, age/time.Minute)
}
