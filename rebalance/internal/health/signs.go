package health

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"
)

// A node can answer every health check and still be of no use to clients. Engines only show that in counters, so these are compared from one
// check to the next.

const (
	// failureWindow is how long a failed read or write counts as a problem. Engines retry writes constantly.
	failureWindow = 10 * time.Second
	// diskHangTimeout is how long a disk operation may take before it counts as hanging. A hanging disk reports no errors.
	diskHangTimeout = 10 * time.Second
)

// signs are the counters of one bucket, and when each last showed a failure.
type signs struct {
	Usage
	writeFailed, readFailed, refusedAll time.Time
	// staysAbove means that the bucket has been above its memory limit at the last two checks, and has accepted no write in between.
	staysAbove bool
	// checked is the time of the last check, and rate the operations per second since the one before.
	checked time.Time
	rate    float64
}

// after returns the signs, updated with the result of a new check.
func (s signs) after(u Usage, now time.Time) signs {
	if u.Disk.Failures > s.Disk.Failures {
		s.writeFailed = now
	}
	if u.Disk.FailedReads > s.Disk.FailedReads {
		s.readFailed = now
	}
	is, was := u.Memory, s.Memory
	accepted := is.Accepted != was.Accepted
	attempted := is.Attempted == nil || was.Attempted == nil || *is.Attempted != *was.Attempted
	if accepted { // refusing some writes is ordinary back pressure
		s.refusedAll = time.Time{}
	} else if attempted && is.Refused > was.Refused {
		s.refusedAll = now
	}
	s.staysAbove = is.aboveLimit() && was.aboveLimit() && !accepted
	if took := now.Sub(s.checked); took > 0 {
		s.rate = float64(u.Operations-min(u.Operations, s.Operations)) / took.Seconds()
	}
	s.Usage, s.checked = u, now
	return s
}

func (m Memory) aboveLimit() bool { return m.Full > 0 && m.Used > m.Full }

// usedUp reports whether the bucket has no memory for writes. One that ejects documents often exceeds its limit for a moment, even under reads alone.
func (s signs) usedUp() bool {
	return s.staysAbove || s.Memory.aboveLimit() && (s.Memory.Ejects == EjectsNothing || s.Memory.Documents > s.Memory.Full)
}

// diskFailure returns why the bucket's disk takes no more data, or "".
func (s signs) diskFailure() string {
	switch {
	case s.Disk.Error != "":
		return "its disk accepts no writes: " + s.Disk.Error
	case s.checked.Sub(s.writeFailed) < failureWindow:
		return "writes to its disk fail"
	case s.Disk.PendingWrite >= diskHangTimeout:
		return "a write to its disk hangs"
	}
	return ""
}

func (s signs) refusesWrites() bool { return s.checked.Sub(s.refusedAll) < failureWindow }

// outOfMemory returns [Node].FullBuckets, which is empty if a disk fails.
func outOfMemory(all map[string]signs) string {
	var buckets []string
	for _, bucket := range slices.Sorted(maps.Keys(all)) {
		switch s := all[bucket]; {
		case s.diskFailure() != "":
			return ""
		case s.usedUp() || s.refusesWrites():
			buckets = append(buckets, bucket)
		}
	}
	return strings.Join(buckets, " ")
}

// readSigns evaluates the usage of all buckets. It returns their updated signs, why the node takes no more data, and why it can't read its disk.
func readSigns(before map[string]signs, usage map[string]Usage, now time.Time) (all map[string]signs, full, unreadable string) {
	all = map[string]signs{}
	var reasons []string
	for _, bucket := range slices.Sorted(maps.Keys(usage)) {
		is := signs{Usage: usage[bucket], checked: now}
		if was, known := before[bucket]; known {
			is = was.after(usage[bucket], now)
		}
		all[bucket] = is
		if is.usedUp() {
			reasons = append(reasons, fmt.Sprintf("bucket %q has used up its memory", bucket))
		}
		if reason := is.diskFailure(); reason != "" {
			reasons = append(reasons, reason)
		} else if is.refusesWrites() {
			reasons = append(reasons, fmt.Sprintf("bucket %q refuses all writes for lack of memory", bucket))
		}
		if now.Sub(is.readFailed) < failureWindow {
			unreadable = "reads from its disk fail"
		} else if is.Disk.PendingRead >= diskHangTimeout {
			unreadable = "a read from its disk hangs"
		}
	}
	slices.Sort(reasons)
	return all, strings.Join(slices.Compact(reasons), "; "), unreadable
}

// writesFail reports whether any bucket has lately failed to write to its disk.
func writesFail(all map[string]signs, now time.Time) bool {
	for _, s := range all {
		if s.Disk.Error != "" || now.Sub(s.writeFailed) < failureWindow {
			return true
		}
	}
	return false
}

// activity returns whether a disk has failed at the last check, and the operations per second in all buckets.
func activity(all map[string]signs) (diskFails bool, opsPerSecond uint64) {
	var rate float64
	for _, s := range all {
		diskFails = diskFails || s.Disk.Error != "" || s.writeFailed.Equal(s.checked) || s.readFailed.Equal(s.checked)
		rate += s.rate
	}
	return diskFails, uint64(math.Round(rate))
}

// A node is flapping after its third outage within flapWindow. It is trusted again after twice the longest interval between those outages.
const (
	flapWindow  = 10 * time.Minute
	minFlapping = 30 * time.Second // the minimum time for which a node counts as flapping
)

// outages are the last times at which a node went down, oldest first.
type outages [3]time.Time

func (o *outages) add(at time.Time) { *o = outages{o[1], o[2], at} }

// dropCurrent drops the current outage, which began at since, because the engine was stopped on purpose. It takes another crash for the node to
// be flapping again.
func (o *outages) dropCurrent(since time.Time) {
	if !o[2].Before(since) {
		*o = outages{{}, o[0], o[1]}
	}
}

// flapping returns why the node can't be trusted yet, or "".
func (o *outages) flapping(now time.Time) string {
	if o[0].IsZero() || o[2].Sub(o[0]) > flapWindow {
		return ""
	}
	until := o[2].Add(max(minFlapping, 2*o[1].Sub(o[0]), 2*o[2].Sub(o[1])))
	if !now.Before(until) {
		return ""
	}
	return fmt.Sprintf("it has gone down three times since %s, and counts as stable again if it stays up until %s", clock(o[0]), clock(until))
}
