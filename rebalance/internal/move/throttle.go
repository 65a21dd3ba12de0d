package move

import (
	"time"
)

// byteLimit throttles the traffic of moves, by delaying the start of backfills.
//
// It is a token bucket that may go into debt, because the size of a vbucket is not known
// beforehand, and a move in progress is not slowed down. It reserves the bytes that the running
// backfills are still expected to transfer. That expectation is based on the backfills that have
// ended, so backfills run one at a time until the first has ended.
type byteLimit struct {
	rate int64 // in bytes per second, 0 if there is no limit
	// credit is the number of bytes that may be transferred now. It accumulates up to one second's
	// worth of traffic, and is negative after the moves have exceeded the rate.
	credit   float64
	reserved float64
	at       time.Time

	// The field carried is the total traffic so far, in bytes.
	carried       uint64
	done, running int // number of backfills that have ended, and that are running
}

// set changes the rate. If the token bucket is in debt, the debt remains, and is paid off at the
// new rate.
func (l *byteLimit) set(rate int64, now time.Time) {
	if l.rate == 0 {
		l.credit, l.reserved = float64(rate), 0
	}
	l.credit = min(l.credit, float64(rate))
	l.rate, l.at = rate, now
}

func (l *byteLimit) recordTraffic(carried uint64, now time.Time) {
	grown := float64(max(carried, l.carried) - l.carried)
	l.carried = max(carried, l.carried)
	if l.rate == 0 {
		return
	}
	l.credit = min(l.credit+float64(l.rate)*max(now.Sub(l.at), 0).Seconds(), float64(l.rate)) - grown
	l.reserved = max(l.reserved-grown, 0)
	l.at = now
}

// size returns how many bytes a backfill is expected to transfer. The size is unknown until the
// first backfill has ended.
func (l *byteLimit) size() (bytes float64, known bool) {
	if l.done == 0 {
		return 0, false
	}
	return float64(l.carried) / float64(l.done), true
}

// allows reports whether the throttle lets another backfill start now.
func (l *byteLimit) allows() bool {
	if l.rate == 0 {
		return true
	}
	if _, known := l.size(); !known && l.running > 0 {
		return false
	}
	return l.credit-l.reserved > 0
}

func (l *byteLimit) begins() {
	l.running++
	if size, known := l.size(); known {
		l.reserved += size
	}
}

func (l *byteLimit) ends() {
	l.running--
	l.done++
	if l.running == 0 {
		l.reserved = 0
	}
}

const (
	shortestPause = 50 * time.Millisecond
	longestPause  = time.Second
)

// pause is roughly how long it takes until a backfill may start.
func (l *byteLimit) pause() time.Duration {
	missing := time.Duration((l.reserved - l.credit) / float64(l.rate) * float64(time.Second))
	return min(max(missing, shortestPause), longestPause)
}
