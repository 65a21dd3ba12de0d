package health

import (
	"fmt"
	"time"
)

// An automatic failover waits until a node has been down for some time. An engine that crashes soon
// after each start is never down for that long, so it would never be failed over. This file
// recognises such a crash loop, so that the time before the failover can be counted from the first
// crash.
//
// Only the exit of the engine's process counts as a crash. It usually shows as a refused
// connection. If the engine restarts too quickly for that, the next connection finds that the
// engine has to load its buckets again. An unreliable network has neither effect: it only makes
// connections time out or break.

const (
	// loopCrashes is the number of early crashes in a row that make a crash loop. A crash is early
	// if it happens within stableUptime of the engine's start.
	loopCrashes = 3
	// stableUptime is how long an engine must run before its crash no longer counts as early.
	stableUptime = time.Minute
)

// crashLoop counts the early crashes of an engine. The zero value has seen none.
type crashLoop struct {
	// isStopped means that the engine has refused a connection, and hasn't accepted one since.
	isStopped bool
	// started is when the engine accepted a connection after it had been stopped. It is zero if the
	// engine is stopped, or if its start wasn't seen.
	started time.Time
	// count is the number of early crashes in a row. first is when the first of them happened.
	count int
	first time.Time
}

// handleExit records that the engine has stopped, which usually shows as a refused connection.
// isClean means that it was told to stop, and so hasn't crashed.
func (l *crashLoop) handleExit(isClean bool, now time.Time) {
	wasEarly := !l.started.IsZero() && now.Sub(l.started) < stableUptime
	switch {
	case isClean:
		*l = crashLoop{isStopped: true}
	case l.isStopped: // this crash has been counted
	case !wasEarly:
		*l = crashLoop{isStopped: true}
	case l.count == 0:
		*l = crashLoop{isStopped: true, count: 1, first: now}
	default:
		*l = crashLoop{isStopped: true, count: l.count + 1, first: l.first}
	}
}

// handleStart records that the engine accepts a connection.
func (l *crashLoop) handleStart(now time.Time) {
	if l.isStopped {
		l.isStopped, l.started = false, now
	}
}

// handleCleanStop resets the count if one of the supposed crashes turns out to have been a clean
// stop, because only consecutive crashes make a loop. The node's agent may not report a clean stop
// until the engine is back.
func (l *crashLoop) handleCleanStop(at time.Time) {
	if l.count > 0 && at.After(l.first) {
		l.count = 0
	}
}

// since returns the time of the first crash if the engine is in a crash loop, and otherwise zero.
func (l *crashLoop) since(now time.Time) time.Time {
	isStable := !l.isStopped && now.Sub(l.started) >= stableUptime
	if l.count < loopCrashes || isStable {
		return time.Time{}
	}
	return l.first
}

func (l *crashLoop) describe() string {
	return fmt.Sprintf("its engine has crashed %d times since %s, each time within a minute of its start; its log says why",
		l.count, formatTime(l.first))
}

// restartDetector recognises very quick restarts of an engine. A restart normally shows as a
// refused connection, but a quick one can fall between two attempts to connect. The detector
// notices instead that the engine is loading its buckets again.
type restartDetector struct {
	// unready is the result of the latest check of the buckets. It has an entry for each bucket
	// that the engine didn't serve, which is true if the engine was loading that bucket. isKnown is
	// false before the first check.
	unready map[string]bool
	isKnown bool
	// hasReconnected means that the connection was lost after the latest check of the buckets, and
	// that the engine didn't refuse any attempt to reconnect.
	hasReconnected bool
}

// observe records the result of a check of the buckets, and reports whether it reveals that the
// engine has restarted without refusing a connection. While an engine runs, each bucket's state
// only advances: from missing to loading, and from loading to served. A bucket that is back in an
// earlier state therefore implies a restart.
func (d *restartDetector) observe(unready map[string]bool) (hasRestarted bool) {
	before := *d
	*d = restartDetector{unready: unready, isKnown: true}
	if !before.isKnown || !before.hasReconnected {
		return false
	}
	for bucket, isLoading := range unready {
		if wasLoading, wasUnready := before.unready[bucket]; !wasUnready || (wasLoading && !isLoading) {
			return true
		}
	}
	return false
}
