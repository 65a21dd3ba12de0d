package etcd

// attempt is a transaction that has been sent at least once.
type attempt struct {
	// leader is our value of the leader key. last is the value of the head key that we last loaded
	// or wrote, and next is the value that this transaction writes.
	leader, last, next string
	// unanswered means that an earlier try had no answer, so it may have been applied,
	// or may still be.
	unanswered bool
	// checking means that further tries leave out the writes. They only evaluate the conditions, to
	// find out whether an earlier try was applied.
	checking bool
}

// answer is etcd's response to an attempt.
type answer struct {
	// The field held is true if the transaction's conditions were met, so that etcd has applied all
	// its writes. If they weren't met, the fields leader and head have the values that the leader
	// key and the head key now have in etcd.
	held         bool
	leader, head string
	// refused means that etcd has rejected the request, because the request is too large or because
	// etcd is out of space. In the second case, full is set too, and the write may have been
	// applied anyway: the write that exhausts etcd's space is applied, but still gets the error.
	// failed stands for any other error, after which the outcome is unknown.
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
