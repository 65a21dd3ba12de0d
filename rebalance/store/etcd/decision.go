package etcd

// attempt is a transaction that has been sent at least once.
type attempt struct {
	// leader is our value. last is what we loaded or put last as head, next is what this transaction puts.
	leader, last, next string
	// unanswered means that an earlier try had no answer, so it may have been done, or be done yet.
	unanswered bool
	// looking means that we only asked whether the conditions still hold, and wrote nothing.
	looking bool
}

// answer is what etcd says to it.
type answer struct {
	// held means that the conditions held, so all was written. Otherwise leader and head are what is there.
	held         bool
	leader, head string
	// refused means that the request is too large, or that etcd is full; failed that it is not known whether anything was written. Nor is
	// that known if etcd is full: it checks its space before it applies a write, and reports the result afterwards.
	refused, full, failed bool
}

type verdict string

const (
	written  verdict = "written"  // now, or by an earlier try
	rejected verdict = "rejected" // this write fails, later ones may succeed
	replaced verdict = "replaced" // another manager leads, or nobody
	altered  verdict = "altered"  // somebody has restored or edited etcd
	again    verdict = "again"    // unknown: send the same once more
	look     verdict = "look"     // unknown: see whether an earlier try has arrived
)

func (t attempt) decide(a answer) verdict {
	switch {
	case a.failed:
		return again
	case a.refused && (t.unanswered || a.full):
		return look
	case a.refused, a.held && t.looking:
		return rejected
	case a.held:
		return written
	case a.leader != t.leader:
		return replaced
	case a.head == t.next:
		return written
	}
	return altered
}
