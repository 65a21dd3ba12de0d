package vbmap

import (
	"errors"
	"fmt"
	"slices"
)

// Errors that [Validate] wraps. Test for them with errors.Is.
var (
	// ErrVBuckets means that the map has a different number of vbuckets than the bucket.
	ErrVBuckets = errors.New("wrong number of vbuckets")
	// ErrLength means that a chain's length differs from the bucket's number of copies.
	ErrLength = errors.New("wrong chain length")
	// ErrTwice means that a node appears twice in a chain.
	ErrTwice = errors.New("the same node appears twice in a chain")
	// ErrGap means that a chain has an empty slot ([Undefined]) before a node. Empty slots must
	// come last.
	ErrGap = errors.New("the chain has an empty slot before an assigned node")
	// ErrUnknownNode means that a member is not a known node.
	ErrUnknownNode = errors.New("unknown node in a chain")
	// ErrUndefined means that a chain has an empty slot ([Undefined]), although there are enough
	// nodes to fill it.
	ErrUndefined = errors.New("the chain has an empty slot, although there are enough nodes to fill it")
)

// ChainError describes any problem with the chain of a vbucket.
type ChainError struct {
	VB    int
	Chain Chain
	// Position is the index of the invalid member; -1 means the whole chain.
	Position int
	// Err is ErrLength, ErrTwice, ErrGap, ErrUnknownNode or ErrUndefined.
	Err error
}

func (e *ChainError) Error() string {
	if e.Position < 0 {
		return fmt.Sprintf("vb %d %v: %v: %d members", e.VB, e.Chain, e.Err, len(e.Chain))
	}
	if e.Chain[e.Position] == Undefined {
		return fmt.Sprintf("vb %d %v: %v: position %d", e.VB, e.Chain, e.Err, e.Position)
	}
	return fmt.Sprintf("vb %d %v: %v: %q at position %d", e.VB, e.Chain, e.Err, e.Chain[e.Position], e.Position)
}

func (e *ChainError) Unwrap() error { return e.Err }

// Rules are additional requirements for a map. The zero value has none.
type Rules struct {
	// VBuckets is the required number of chains; 0 accepts any.
	VBuckets int
	// Copies is the required length of every chain, the number of replicas plus 1; 0 accepts any,
	// even different ones.
	Copies int
	// Nodes are the allowed members; nil accepts all.
	Nodes []string
	// Complete forbids empty slots in chains. The exception is a chain that already contains every
	// node in Nodes, so that none is left to fill the slot.
	Complete bool
}

// Validate checks that the map meets the given rules, that no node appears twice in a chain, and
// that empty slots only come at the end of a chain.
//
// If chains are invalid, the error joins one *[ChainError] for each of them, up to 16. Each
// describes the first problem in its chain.
func Validate(m Map, rules Rules) error {
	var errs []error
	if rules.VBuckets != 0 && len(m) != rules.VBuckets {
		errs = append(errs, fmt.Errorf("%w: %d, not %d", ErrVBuckets, len(m), rules.VBuckets))
	}
	known := rules.nodeSet()
	const reported = 16
	for vb, chain := range m {
		err := rules.check(vb, chain, known)
		if err == nil {
			continue
		}
		if len(errs) == reported {
			break
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// ValidateChain is [Validate] for the chain of one vbucket. Its error is a *[ChainError].
func ValidateChain(vb int, chain Chain, rules Rules) error {
	return rules.check(vb, chain, rules.nodeSet())
}

// nodeSet returns the nodes as a set; nil if all are accepted.
func (r Rules) nodeSet() map[string]bool {
	if r.Nodes == nil {
		return nil
	}
	known := make(map[string]bool, len(r.Nodes))
	for _, node := range r.Nodes {
		known[node] = true
	}
	return known
}

func (r Rules) check(vb int, chain Chain, known map[string]bool) error {
	position, err := checkChain(chain, r, known)
	if err != nil {
		return &ChainError{VB: vb, Chain: chain, Position: position, Err: err}
	}
	return nil
}

// checkChain finds the first error in a chain and its position.
func checkChain(chain Chain, rules Rules, known map[string]bool) (position int, err error) {
	if rules.Copies != 0 && len(chain) != rules.Copies {
		return -1, ErrLength
	}
	gap := -1
	for i, node := range chain {
		switch {
		case node == Undefined:
			if gap < 0 {
				gap = i
			}
			continue
		case gap >= 0:
			return gap, ErrGap
		case slices.Contains(chain[:i], node):
			return i, ErrTwice
		case known != nil && !known[node]:
			return i, ErrUnknownNode
		}
	}
	if rules.Complete && gap >= 0 && gap < len(rules.Nodes) {
		return gap, ErrUndefined
	}
	return -1, nil
}
