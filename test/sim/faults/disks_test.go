package faults

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/needs"
	"github.com/shearpin/shearpin/test/race"
)

// This file judges the rule that a write is only acknowledged if some disk can store it, and that
// no write is refused for the sake of a disk that works.

const (
	// refusalTime is from the manual: how soon writes are refused once it is known that no copy can
	// store them.
	refusalTime = 20 * time.Second
	// liftTime is how long a guardrail may outlast its cause.
	liftTime = 10 * time.Second
)

// guardWrites tries a plain write to every vbucket of the persistent buckets once a second, and
// judges the answers.
func (w *world) guardWrites(d time.Duration) {
	c, began := w.newClient(), time.Now()
	defer c.close()
	var unstorable, refused, failed int
	for time.Since(began) < d {
		next := time.Now().Add(time.Second)
		for _, at := range w.allVBuckets() {
			if w.bucket(at.bucket).Kind == rebalance.Ephemeral {
				continue
			}
			active, overdue := w.machines[w.activeOf(at)], w.refusalIsOverdue(at)
			switch err := c.write(at, 0); {
			case err == nil:
				if !w.unstorableSince(at).IsZero() {
					unstorable++
				}
				if overdue && w.isGuarded(active) && !w.t.Failed() {
					w.accusef("%s has acknowledged a write to %v, which no disk could store since %s",
						active.name, at, w.unstorableSince(at).Format(time.TimeOnly))
				}
			case errors.Is(err, mcbp.StatusBucketDiskSpaceTooLow):
				refused++
				w.counts.claims.add("a refusal of writes has a cause")
				if w.isGuarded(active) && time.Since(began) > liftTime && !w.mayRefuse(active, at.bucket) && !w.t.Failed() {
					w.accusef("%s refuses a write to %v, although a disk can store each of its actives", active.name, at)
				}
			default:
				failed++
			}
		}
		elapse(max(0, time.Until(next)))
	}
	w.t.Logf("disks: %d writes were acknowledged that no disk could store, %d were refused, and %d failed otherwise",
		unstorable, refused, failed)
}

// isGuarded reports whether the process that controls a machine's guardrail is running.
func (w *world) isGuarded(m *machine) bool {
	if w.agents {
		return m.agent != nil
	}
	return w.manager != nil
}

// uselessSince returns since when a machine has been unable to store anything, or zero, and how
// long it takes to know that.
func (m *machine) uselessSince() (since time.Time, noticed time.Duration) {
	switch {
	case m.engine == nil:
		return m.changed, noticeTime
	case !m.stall.until.Equal(endOfTime):
		return time.Time{}, 0
	case m.diskFails:
		return latestOf(m.stall.from, m.started), 2 * pollTime
	}
	return latestOf(m.stall.from, m.started), stallTimeout + pollTime
}

func latestOf(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }

// unstorableSince returns since when no copy of a vbucket has been able to store a write, or zero.
func (w *world) unstorableSince(at vbucket) (latest time.Time) {
	for _, node := range w.chainOf(at).Members() {
		since, _ := w.machines[node].uselessSince()
		if since.IsZero() {
			return since
		}
		latest = latestOf(latest, since)
	}
	return latest
}

func (w *world) refusalIsOverdue(at vbucket) bool {
	return !slices.ContainsFunc(w.chainOf(at).Members(), func(node string) bool {
		since, noticed := w.machines[node].uselessSince()
		return since.IsZero() || time.Since(since) < noticed+refusalTime
	})
}

// mayRefuse reports whether a machine's own disk has lately been of no use, and also every replica
// of one of its actives.
func (w *world) mayRefuse(m *machine, bucket string) bool {
	isSound := func(node string) bool {
		other := w.machines[node]
		return time.Since(other.stall.until) > liftTime && other.condition == working && time.Since(other.changed) > settleTime
	}
	return time.Since(m.stall.until) <= liftTime && slices.ContainsFunc(vbucketsOf(bucket), func(at vbucket) bool {
		chain := w.chainOf(at)
		return chain.Active() == m.name && !slices.ContainsFunc(chain.Members(), isSound)
	})
}

func TestRandomDisks(t *testing.T) {
	long.Only(t)
	race.Slow(t)
	needs.That(t, *program == "", "embedded nodes, whose disks can be stalled")
	t.Parallel()
	tellRandom(t, randomDisks)
}

// randomDisks fills, stalls or slows some of the disks, disturbs the cluster while that lasts, and
// then repairs the disks one by one.
func randomDisks(rng *rand.Rand) (s shape, story []string, single bool) {
	pick := func(texts ...string) string { return oneOf(rng, texts...) }
	s = shape{nodes: 3 + rng.IntN(2), replicas: oneOf(rng, 1, 1, 2), agents: rng.IntN(4) > 0}
	s.declared = oneOf(rng, []string{firstBucket}, []string{firstBucket, "carts:ephemeral"}, []string{firstBucket, "carts"})
	var faults, cures []string
	for _, i := range rng.Perm(s.nodes)[:oneOf(rng, 1, 2, s.nodes, s.nodes)] {
		node := fmt.Sprint("n", i)
		switch fault := pick("fail-disk", "fail-disk", "disk-rate -1", "disk-rate -1", "disk-rate 10000"); fault {
		case "fail-disk":
			faults, cures = append(faults, fault+" "+node), append(cures, "mend-disk "+node)
		default:
			faults, cures = append(faults, fault+" "+node), append(cures, "disk-rate 0 "+node)
		}
	}
	second := []string{"guard 1s", "stop-manager, guard 15s, start-manager"}
	if s.agents {
		node := fmt.Sprint("n", rng.IntN(s.nodes))
		second = append(second, "kill-agent "+node+", guard 15s, start-agent "+node)
	}
	steps := strings.Join(faults, ", ") + ", guard 100s, " + pick(second...) + ", guard 30s, "
	if s.agents && rng.IntN(2) == 0 { // agents need no leader to set or lift a guardrail
		steps = "stop-manager, " + strings.Join(faults, ", ") + ", guard 100s, "
	}
	steps += strings.Join(cures, ", guard 25s, ") + ", guard 25s, start-manager"
	return s, strings.Split(steps, ", "), false
}
