package progress

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

const (
	// rateWindow is the period over which rates and estimates are computed. The period is extended
	// if necessary to cover the last rateMoves moves.
	rateWindow = 2 * time.Minute
	rateMoves  = 20
	// minSpan is how long the moves must have run before there is a rate.
	minSpan = time.Second
	// longestEstimate caps the estimates that are shown.
	longestEstimate = 1000 * time.Hour

	sampleInterval = 2 * time.Second
	maxSamples     = 256
)

// progressSample is the current bucket's progress at one moment.
type progressSample struct {
	at            time.Time
	planned, done int
	// The field work measures progress in moves: an ended move counts as 1, and a half-finished one
	// as 0.5. The field worked is when that number last grew.
	work   float64
	worked time.Time
	items  itemCount
	// carried is the traffic of the moves, in bytes.
	carried uint64
}

// rateSamples is a series of snapshots of a bucket's progress over the last few minutes, oldest
// first. It is used to compute the speed of the moves.
type rateSamples []progressSample

// add appends a sample, unless the previous one is less than sampleInterval old. It drops old
// samples that are no longer needed to cover the last rateWindow of time and the last rateMoves
// moves.
func (rs *rateSamples) add(latest progressSample) {
	s := *rs
	if len(s) > 0 && latest.at.Sub(s[len(s)-1].at) < sampleInterval {
		return
	}
	for len(s) > 1 && latest.at.Sub(s[1].at) >= rateWindow && latest.work-s[1].work >= rateMoves {
		s = slices.Delete(s, 0, 1)
	}
	if len(s) >= maxSamples {
		s = slices.Delete(s, maxSamples/4, maxSamples/4+1)
	}
	*rs = append(s, latest)
}

// estimate returns the rate from the oldest sample until now, and how long the rest of the bucket
// takes at that rate. It estimates the remaining time twice, from the moves that are left and from
// the documents that are left, and returns the longer time.
func (rs rateSamples) estimate(now progressSample) (rate cluster.Rate, remaining time.Duration, known bool) {
	if len(rs) == 0 || now.at.Sub(rs[0].at) < minSpan {
		return cluster.Rate{}, 0, false
	}
	from := rs[0]
	span := now.at.Sub(from.at).Seconds()
	rate = cluster.Rate{
		Moves: float64(now.done-from.done) / span,
		Items: float64(now.items.done-from.items.done) / span,
		Bytes: float64(now.carried-from.carried) / span,
	}
	work, planned := now.work-from.work, float64(now.planned)
	if work <= 0 || work < min(1, planned/100) {
		return rate, 0, false // too little data for an estimate
	}
	// The time since the last progress went into unfinished moves, so leave it out of the average
	// per move, and count it as work already done. The second term takes over in a long stall, and
	// makes the estimate grow.
	left, idle := planned-now.work, now.at.Sub(now.worked).Seconds()
	seconds := max(left*(span-idle)/work-idle, min(left, 1)*idle)
	if items := now.items.amount(); items.Known == cluster.Counted && rate.Items > 0 {
		seconds = max(seconds, float64(items.Left())/rate.Items)
	}
	return rate, time.Duration(min(seconds, longestEstimate.Seconds()) * float64(time.Second)), true
}
