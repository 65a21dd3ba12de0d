package health

import (
	"slices"
	"time"
)

// maxClockError is how far an engine's clock may be from the others before it counts as wrong.
const maxClockError = time.Minute

// wrongClocks takes the times that the engines' clocks show at one moment. It returns the engines
// whose clocks are wrong, each with how far it is ahead. That is negative if it is behind.
//
// A clock is wrong if at least two others agree with each other, and not with it. They must also
// outnumber the clocks that agree with it, or two halves of a cluster would condemn each other.
func wrongClocks(times map[string]time.Time) map[string]time.Duration {
	var all []time.Time
	for _, t := range times {
		all = append(all, t)
	}
	slices.SortFunc(all, time.Time.Compare)
	wrong := map[string]time.Duration{}
	for node, own := range times {
		far := slices.DeleteFunc(slices.Clone(all), func(t time.Time) bool { return t.Sub(own).Abs() <= maxClockError })
		if witnesses := largestAgreeing(far); len(witnesses) > len(all)-len(far) {
			wrong[node] = own.Sub(witnesses[len(witnesses)/2])
		}
	}
	return wrong
}

// largestAgreeing returns the largest group of the sorted times that are all within
// [maxClockError] of each other.
func largestAgreeing(sorted []time.Time) (group []time.Time) {
	first := 0
	for last, t := range sorted {
		for t.Sub(sorted[first]) > maxClockError {
			first++
		}
		if last+1-first > len(group) {
			group = sorted[first : last+1]
		}
	}
	return group
}
