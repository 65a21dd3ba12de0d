package clocks

import (
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

const (
	// MaxReadingTime is how long a reading of an engine's clock may take. A reading is uncertain by
	// that time, which mustn't make a right clock wrong.
	MaxReadingTime = MaxError / 2
	// Tick is longer than the interval at which an engine updates the time that it reports.
	Tick = 1500 * time.Millisecond
)

// Engines compares the engines' clocks with each other. The manager's own clock has no vote,
// because it may be the wrong one. The zero value is ready to use.
type Engines struct {
	// readings keeps the last reading of a node that is down, which still says what the time is.
	readings map[string]reading
	wrong    map[string]time.Duration
	// corrected lists the nodes that are only in wrong because [Engines.Acquit] is outstanding.
	corrected []string
}

// reading is the time that an engine showed, and the manager's monotonic time of the question.
type reading struct{ shown, at time.Time }

// Read records the time that a node's engine has shown. It returns false, and ignores the reading,
// if the time is zero or the answer took too long.
func (e *Engines) Read(node string, shown, asked, answered time.Time) bool {
	if shown.IsZero() || answered.Sub(asked) > MaxReadingTime {
		return false
	}
	if e.readings == nil {
		e.readings = map[string]reading{}
	}
	e.readings[node] = reading{shown, asked}
	return true
}

// IsRead reports whether there is a reading of a node's clock.
func (e *Engines) IsRead(node string) bool { return !e.readings[node].at.IsZero() }

// Restarted forgets the reading of a wrong clock, because the engine may have restarted with the
// right time. Only a node that counts as healthy gets its buckets again, and it is checked once
// more before it gets actives.
func (e *Engines) Restarted(node string) {
	if e.wrong[node] != 0 {
		delete(e.readings, node)
	}
}

// Judge works out which of the members' clocks are wrong, and returns those that have newly gone
// wrong. If there are any, it only changes its verdicts if isConfirmed is set.
func (e *Engines) Judge(members []string, now time.Time, isConfirmed bool) (newlyWrong map[string]time.Duration) {
	maps.DeleteFunc(e.readings, func(node string, _ reading) bool { return !slices.Contains(members, node) })
	wrong := wrongClocks(e.timesAt(now))
	newlyWrong = maps.Clone(wrong)
	maps.DeleteFunc(newlyWrong, func(node string, _ time.Duration) bool { return e.wrong[node] != 0 })
	if len(newlyWrong) > 0 && !isConfirmed {
		return newlyWrong
	}
	e.corrected = nil
	for node, ahead := range e.wrong {
		if ahead < 0 && wrong[node] == 0 && slices.Contains(members, node) {
			wrong[node], e.corrected = ahead, append(e.corrected, node)
		}
	}
	e.wrong = wrong
	return newlyWrong
}

// Ahead returns how far a node's clock is ahead of the others if it counts as wrong, or else 0.
func (e *Engines) Ahead(node string) time.Duration { return e.wrong[node] }

// Wrong returns the nodes whose clocks count as wrong, sorted.
func (e *Engines) Wrong() []string { return slices.Sorted(maps.Keys(e.wrong)) }

// Slow returns the nodes whose clocks count as behind, and those of them that are right again.
func (e *Engines) Slow() (slow, corrected []string) {
	return lists.Keep(e.Wrong(), func(node string) bool { return e.wrong[node] < 0 }), e.corrected
}

// Acquit ends the verdict on a slow clock, if it is still right. Call it once the node's copies
// have been recorded as suspect after the correction.
func (e *Engines) Acquit(node string) {
	if slices.Contains(e.corrected, node) {
		e.corrected = lists.Exclude(e.corrected, node)
		delete(e.wrong, node)
	}
}

// Lead returns how far the clock that shows now is ahead of most engines' clocks, at least.
func (e *Engines) Lead(now time.Time) time.Duration {
	times := slices.SortedFunc(maps.Values(e.timesAt(now)), time.Time.Compare)
	if len(times) == 0 {
		return 0
	}
	return max(now.Sub(times[len(times)/2])-2*Tick, 0) // engines round down to a second, and lag by a tick
}

// timesAt returns what the clocks show at the given time.
func (e *Engines) timesAt(now time.Time) map[string]time.Time {
	times := make(map[string]time.Time, len(e.readings))
	for node, r := range e.readings {
		times[node] = r.shown.Add(now.Sub(r.at))
	}
	return times
}

// wrongClocks takes the times that the engines' clocks show at one moment. It returns the engines
// whose clocks are wrong, each with how far it is ahead. That is negative if it is behind.
//
// A clock is wrong if at least two others agree with each other, and not with it. They must also
// outnumber the clocks that agree with it, or two halves of a cluster would condemn each other.
func wrongClocks(times map[string]time.Time) map[string]time.Duration {
	all := slices.SortedFunc(maps.Values(times), time.Time.Compare)
	wrong := map[string]time.Duration{}
	for node, own := range times {
		far := slices.DeleteFunc(slices.Clone(all), func(t time.Time) bool { return t.Sub(own).Abs() <= MaxError })
		if witnesses := largestAgreeing(far); len(witnesses) > len(all)-len(far) {
			wrong[node] = own.Sub(witnesses[len(witnesses)/2])
		}
	}
	return wrong
}

// largestAgreeing returns the largest group of the sorted times that are all within
// [MaxError] of each other.
func largestAgreeing(sorted []time.Time) (group []time.Time) {
	first := 0
	for last, t := range sorted {
		for t.Sub(sorted[first]) > MaxError {
			first++
		}
		if last+1-first > len(group) {
			group = sorted[first : last+1]
		}
	}
	return group
}
