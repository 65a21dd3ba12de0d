package dcp

import "time"

// This file reopens the streams of a producer whose copies were dead. A fence sets all of a node's
// actives to dead, and may be lifted without anybody telling the consumers.
//
// Engines log every refused request, so only one vbucket per producer keeps trying at short
// intervals. Its success ends the backoff of the others.

// unavailableRetry is the longest pause before that vbucket's next attempt.
const unavailableRetry = 2 * time.Second

// handleUnavailable is called when a stream has been postponed because of NOT_MY_VBUCKET.
func (m *managerMachine) handleUnavailable(r *replica, now time.Time) {
	r.unavailable = true
	for _, other := range m.lost {
		if other.unavailable && other.desired == r.desired && other.vb < r.vb {
			return
		}
	}
	if soon := now.Add(unavailableRetry); soon.Before(r.notBefore) {
		r.notBefore = soon
	}
}

// handleAvailable is called when a stream has opened after a refusal with NOT_MY_VBUCKET.
func (m *managerMachine) handleAvailable(r *replica, now time.Time) {
	r.unavailable = false
	for _, other := range m.lost {
		if other.unavailable && other.desired == r.desired {
			other.unavailable, other.notBefore = false, now
		}
	}
}
