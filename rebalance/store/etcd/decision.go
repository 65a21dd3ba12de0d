package etcd

// attempt is a transaction that has been sent at least once.
type attempt struct {
	// leader is our value of the leader key. last is the value of the head key that we last loaded
	// or wrote, and next is the value that this transaction writes.
	leader, last, next string
	// unanswered means that an earlier try had no answer, so it may have been applied,
	// or may still be.
	unanswered bool
	// checking marks a read-only attempt, which only checks whether the conditions still hold.
	checking bool
}

// answer is etcd's response to an attempt.
type answer struct {
	// held means that the conditions held, so everything was written. Otherwise leader and head are
	// the current values in etcd.
	held         bool
	leader, head string
	// refused means that the request is too large, or that etcd is full. failed means that the
	// outcome is unknown. The outcome is also unknown if etcd is full, because it checks its space
	// before it applies a write, and reports the result afterwards.
	refused, full, failed bool
}

type verdict string

const (
	written  verdict = "written"  // now, or by an earlier try
	rejected verdict = "rejected" // this write fails, later ones may succeed
	replaced verdict = "replaced" // another manager leads, or nobody
	altered  verdict = "altered"  // somebody has restored or edited etcd
	again    verdict = "again"    // outcome unknown: repeat the request
	check    verdict = "check"    // outcome unknown: check whether an earlier try was applied
)

func (at attempt) decide(a answer) verdict {
	switch {
	case a.failed:
		return again
	case a.refused && (at.unanswered || a.full):
		return check
	case a.refused, a.held && at.checking:
		return rejected
	case a.held:
		return written
	case a.leader != at.leader:
		return replaced
	case a.head == at.next:
		return written
	}
	return altered
}
