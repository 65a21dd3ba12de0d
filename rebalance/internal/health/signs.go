package health

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// A node can answer every health check and still be of no use to clients. The only sign of that is
// in the engine's counters, so this file compares the counters from one check to the next.

const (
	// failureWindow is how long a failed read or write counts as a problem. It can be short,
	// because engines keep retrying failed writes, so a lasting fault keeps producing new failures.
	failureWindow = 10 * time.Second
	// diskHangTimeout is how long a disk operation may take before it counts as hanging. A hanging
	// disk reports no errors.
	diskHangTimeout = 10 * time.Second
	// trafficTimeout is how long a bucket may have its traffic disabled before that is reported as
	// a problem. Shorter periods are normal: the manager itself disables traffic for a moment in a
	// flush or a failover, and a restarted engine has to wait for the janitor to enable it.
	trafficTimeout = 15 * time.Second
)

// failureCounters holds a bucket's latest usage statistics. It also records when they last showed a
// failed disk write, a failed disk read, or that all writes were refused for lack of memory.
type failureCounters struct {
	Usage
	writeFailed, readFailed, refusedAll time.Time
	// refusingSince is when a check first found the bucket's traffic disabled, provided that every
	// check since has found the same.
	refusingSince time.Time
	// staysAbove means that the bucket has been above its memory limit at the last two checks, and
	// has accepted no write in between.
	staysAbove bool
	// checked is the time of the last check, and rate the operations per second since
	// the one before.
	checked time.Time
	rate    float64
}

// after returns a copy of c, updated with the usage u from a new check.
func (c failureCounters) after(u Usage, now time.Time) failureCounters {
	if u.Disk.Failures > c.Disk.Failures {
		c.writeFailed = now
	}
	if u.Disk.FailedReads > c.Disk.FailedReads {
		c.readFailed = now
	}
	if !c.RefusesTraffic {
		c.refusingSince = now
	}
	memory, was := u.Memory, c.Memory
	accepted := memory.Accepted != was.Accepted
	attempted := memory.Attempted == nil || was.Attempted == nil || *memory.Attempted != *was.Attempted
	if accepted { // refusing some writes is ordinary back pressure
		c.refusedAll = time.Time{}
	} else if attempted && memory.Refused > was.Refused {
		c.refusedAll = now
	}
	c.staysAbove = memory.aboveLimit() && was.aboveLimit() && !accepted
	if took := now.Sub(c.checked); took > 0 {
		c.rate = float64(u.Operations-min(u.Operations, c.Operations)) / took.Seconds()
	}
	c.Usage, c.checked = u, now
	return c
}

func (m Memory) aboveLimit() bool { return m.Full > 0 && m.Used > m.Full }

// isOutOfMemory reports whether the bucket has no memory for writes.
//
// If the bucket can eject data, being above its memory limit isn't enough, because that often
// happens briefly, even under a read-only load. Such a bucket must also have stayed above the limit
// without accepting a write, or have more unejectable data than the limit allows.
func (c failureCounters) isOutOfMemory() bool {
	return c.staysAbove || (c.Memory.aboveLimit() && (c.Memory.Ejects == EjectsNothing || c.Memory.Documents > c.Memory.Full))
}

// diskFailure returns why the bucket's disk takes no more data, or "".
func (c failureCounters) diskFailure() string {
	switch {
	case c.Disk.Error != "":
		return "its disk accepts no writes: " + c.Disk.Error
	case c.checked.Sub(c.writeFailed) < failureWindow:
		return "writes to its disk fail"
	case c.Disk.PendingWrite >= diskHangTimeout:
		return "a write to its disk hangs"
	}
	return ""
}

func (c failureCounters) refusesWrites() bool { return c.checked.Sub(c.refusedAll) < failureWindow }

// outOfMemory returns the buckets that lack memory, separated by spaces, for [Node].FullBuckets.
// That field is only for nodes whose sole problem is memory, so the result is empty if any bucket
// has a disk failure.
func outOfMemory(all map[string]failureCounters) string {
	var buckets []string
	for _, bucket := range slices.Sorted(maps.Keys(all)) {
		switch c := all[bucket]; {
		case c.diskFailure() != "":
			return ""
		case c.isOutOfMemory() || c.refusesWrites():
			buckets = append(buckets, bucket)
		}
	}
	return strings.Join(buckets, " ")
}

// withoutTraffic returns [Node].withoutTraffic.
func withoutTraffic(all map[string]failureCounters) string {
	var buckets []string
	for bucket, c := range all {
		if c.RefusesTraffic && c.checked.Sub(c.refusingSince) >= trafficTimeout {
			buckets = append(buckets, bucket)
		}
	}
	slices.Sort(buckets)
	return strings.Join(buckets, " ")
}

// readSigns evaluates the usage of all buckets. It returns their updated failure counters, why the
// node takes no more data, and why the node can't read its disk.
func readSigns(
	before map[string]failureCounters, usage map[string]Usage, now time.Time,
) (all map[string]failureCounters, full, unreadable string) {
	all = map[string]failureCounters{}
	var reasons []string
	for _, bucket := range slices.Sorted(maps.Keys(usage)) {
		counters := failureCounters{Usage: usage[bucket], checked: now, refusingSince: now}
		if was, known := before[bucket]; known {
			counters = was.after(usage[bucket], now)
		}
		all[bucket] = counters
		if counters.isOutOfMemory() {
			reasons = append(reasons, fmt.Sprintf("bucket %q has used up its memory", bucket))
		}
		if reason := counters.diskFailure(); reason != "" {
			reasons = append(reasons, reason)
		} else if counters.refusesWrites() {
			reasons = append(reasons, fmt.Sprintf("bucket %q refuses all writes for lack of memory", bucket))
		}
		if now.Sub(counters.readFailed) < failureWindow {
			unreadable = "reads from its disk fail"
		} else if counters.Disk.PendingRead >= diskHangTimeout {
			unreadable = "a read from its disk hangs"
		}
	}
	slices.Sort(reasons)
	return all, strings.Join(slices.Compact(reasons), "; "), unreadable
}

// writesFail reports whether any bucket has lately failed to write to its disk.
func writesFail(all map[string]failureCounters, now time.Time) bool {
	for _, c := range all {
		if c.Disk.Error != "" || now.Sub(c.writeFailed) < failureWindow {
			return true
		}
	}
	return false
}

// activity returns whether a disk has failed at the last check, and the operations per second in
// all buckets.
func activity(all map[string]failureCounters) (diskFails bool, opsPerSecond uint64) {
	var rate float64
	for _, c := range all {
		diskFails = diskFails || c.Disk.Error != "" || c.writeFailed.Equal(c.checked) || c.readFailed.Equal(c.checked)
		rate += c.rate
	}
	return diskFails, uint64(math.Round(rate))
}

// A node is flapping after FlapOutages outages within FlapWindow. It is trusted again after twice
// the longest interval between those outages.
const (
	FlapOutages = 3
	FlapWindow  = 10 * time.Minute
	minFlapping = 30 * time.Second // the minimum time for which a node counts as flapping
)

// outages are the last times at which a node went down, oldest first.
type outages [FlapOutages]time.Time

func (o *outages) add(at time.Time) { *o = outages{o[1], o[2], at} }

// dropCurrent forgets the outage that began at the given time, because it turned out to be a
// deliberate stop of the engine. Deliberate stops don't count towards flapping.
func (o *outages) dropCurrent(since time.Time) {
	if !o[2].Before(since) {
		*o = outages{{}, o[0], o[1]}
	}
}

// whyFlapping returns why the node can't be trusted yet, or "".
func (o *outages) whyFlapping(now time.Time) string {
	if o[0].IsZero() || o[2].Sub(o[0]) > FlapWindow {
		return ""
	}
	until := o[2].Add(max(minFlapping, 2*o[1].Sub(o[0]), 2*o[2].Sub(o[1])))
	if !now.Before(until) {
		return ""
	}
	return fmt.Sprintf("it has gone down three times since %s, and counts as stable again if it stays up until %s",
		formatTime(o[0]), formatTime(until))
}

// whyNotPersisting returns the reason for cluster.NodeNotPersisting, or "".
//
// A guardrail counts too, because an agent may have timed a stall while no manager was leading.
func whyNotPersisting(stalledBuckets string, all map[string]failureCounters) string {
	stalled := lists.Union(strings.Fields(stalledBuckets), guarded(all))
	if len(stalled) == 0 {
		return ""
	}
	return "it has written none of its latest changes to disk for over a minute, in " + describeBuckets(stalled) + guardrailNote(all)
}

// guardrailNote returns an addition to the reason for a disk's problem if the node refuses writes
// because of it, or "".
func guardrailNote(all map[string]failureCounters) string {
	buckets := guarded(all)
	if len(buckets) == 0 {
		return ""
	}
	return "; it refuses writes to " + describeBuckets(buckets) + ", because no replica can store them either"
}

// guarded returns the buckets whose guardrail is in place.
func guarded(all map[string]failureCounters) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(all)), func(bucket string) bool { return !all[bucket].Disk.HasGuardrail })
}

func describeBuckets(buckets []string) string {
	if len(buckets) > 1 {
		return fmt.Sprintf("%d buckets", len(buckets))
	}
	return fmt.Sprintf("bucket %q", buckets[0])
}
