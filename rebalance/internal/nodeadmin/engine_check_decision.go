package nodeadmin

import (
	"cmp"
	"errors"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

// addressFacts are the inputs for checking that a node's edited addresses still lead to the node's
// own engine.
type addressFacts struct {
	from, to cluster.Node
	// oldID is the last known ID of the node's engine, and newID that of the engine that was found.
	// Either is empty if it is unknown. An engine loses its ID when it restarts, so different IDs
	// may still belong to the same engine.
	oldID, newID string
	// oldAnswers is true if the node's engine can still be reached with the address or agent that
	// the edit replaces.
	oldAnswers bool
	// exchanged is true if the edit passes an address from one node to another, and this node is
	// one of the two.
	exchanged bool
	// usedAsMember means that the engine at the node's new address has served as a cluster member
	// since it started.
	usedAsMember bool
	// taken is set if the engine at the node's new address belongs to another cluster. sameAsMember
	// is set if that engine belongs to another member, and that member is keeping its address.
	taken        *cluster.NodeTakenError
	sameAsMember error
	// mismatch and unreachable come from [Admin.checkPorts]. They describe a port of the node
	// that leads to a different engine, and the ports that don't respond.
	mismatch    string
	unreachable map[string]error
	// probed means that the manager has checked whether the node has left an engine running at its
	// old address. oldRuns means that it has.
	probed, oldRuns bool
}

// addressVerdict is the result of [addressFacts.decide].
type addressVerdict int

const (
	// refuseAddress rejects the node's new address. This verdict comes with an error that says why.
	refuseAddress addressVerdict = iota
	// sameEngine accepts the new address, because the engine there has the same ID as the node's
	// engine.
	sameEngine
	// probeOldAddress means that the verdict depends on whether the node's old engine still runs at
	// the old address. The caller must check that, record the result in the fields probed and
	// oldRuns, and call decide again. The check is slow, so it is only requested when it matters.
	probeOldAddress
	// compareCopies means that the engine may be the node's own after a restart. To find out, the
	// caller has to compare the engine's vbucket copies with those that the node should have.
	compareCopies
)

func (f *addressFacts) decide() (addressVerdict, error) {
	another := func(why string) (addressVerdict, error) {
		return refuseAddress, &cluster.AnotherEngineError{Node: f.from.Name, Addr: f.to.Addr, Why: why}
	}
	moved := f.from.Addr != f.to.Addr
	switch unreachable := f.newPortError(); {
	case unreachable != nil:
		return refuseAddress, unreachableError(f.from.Name, unreachable)
	case f.mismatch != "":
		return another(f.mismatch)
	case f.taken != nil:
		return refuseAddress, f.taken
	case f.sameAsMember != nil:
		return refuseAddress, f.sameAsMember
	case f.newID != "" && f.newID == f.oldID && !f.exchanged:
		return sameEngine, nil
	case moved && (f.oldAnswers || f.oldRuns):
		return another("the node still answers at " + f.from.Addr)
	case moved && !f.probed && !f.exchanged && f.from.Agent != "" && f.oldID != "":
		// The old engine hasn't answered, but it may still be running: perhaps only its agent is
		// down, or is cut off from the manager.
		return probeOldAddress, nil
	case f.oldAnswers && f.oldID != "" && f.to.Agent == "" && f.to.SystemPort != f.from.SystemPort:
		return another("a different KV engine answers at " + f.to.SystemAddr())
	case f.oldAnswers && f.oldID != "":
		return another("its agent is connected to a different KV engine")
	case f.usedAsMember && !f.exchanged && f.newID != "" && f.oldID != "":
		return another("it is another KV engine")
	}
	return compareCopies, nil
}

// newPortError returns an error if the edit gives the node a new address or system port that can't
// be reached. Ports that the edit doesn't change are allowed to be unreachable, for example because
// applications have used up their connections.
func (f *addressFacts) newPortError() error {
	var addr, system error
	if f.to.Addr != f.from.Addr {
		addr = f.unreachable[f.to.Addr]
	}
	if f.to.SystemAddr() != f.from.SystemAddr() && f.to.SystemAddr() != f.to.Addr {
		system = f.unreachable[f.to.SystemAddr()]
	}
	return cmp.Or(addr, system)
}

// unreachableError returns why a node can't be reached at an address. The error names the node, not
// the temporary name under which the address was tried.
func unreachableError(node string, err error) error {
	if found, ok := errors.AsType[*kv.ConnectError](err); ok {
		renamed := *found
		renamed.Node = node
		return &renamed
	}
	if found, ok := errors.AsType[*cluster.AgentError](err); ok {
		renamed := *found
		renamed.Node = node
		return &renamed
	}
	return &cluster.NodeError{Node: node, Err: err}
}
