package etcd

// attempt is the state of one commit to etcd, whose transaction may have to be sent several times
// before the outcome is known.
type attempt struct {
	// These are values of two etcd keys: "leader", and "head", which identifies the latest commit.
	// The transaction requires the values in the fields leader and last, and sets "head" to the
	// value in the field next.
	leader, last, next string
	// unanswered means that the transaction has been sent before, without a reply. So etcd may
	// already have applied it, or may still do so.
	unanswered bool
	// checking means that the transaction is now sent without its writes, merely to read back which
	// commit is the latest. That shows whether an earlier try was applied.
	checking bool
}

// answer is etcd's response to an attempt.
type answer struct {
	// held is true if the transaction's conditions were met, so that etcd has applied its writes.
	// Otherwise the other two fields hold the current values of the two keys in those conditions,
	// the leader key and the head key.
	held         bool
	leader, head string
	// refused, full and failed are flags that classify etcd's error, if there was one:
	//
	//   - refused: etcd has rejected the request, because it is too large or etcd is out of space.
	//   - full: etcd is out of space, in which case refused is set too. The write may still have
	//     been applied, because the write that uses up the last space succeeds but gets this error.
	//   - failed: any other error. It is unknown whether the write was applied.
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
