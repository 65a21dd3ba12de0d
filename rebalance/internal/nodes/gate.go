package nodes

import (
	"errors"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/mirror"
)

// This file is the only place that decides whether the manager may use a node. There are five
// reasons to leave a node alone:
//
//   - It is down.
//   - Its KV engine belongs to another cluster.
//   - It has a newer map than the store, or its agent has records that the store disputes.
//   - It still has the documents of a bucket that was flushed or deleted.
//   - It has served another bucket of the same name.
//
// Which of these reasons matter depends on what the node is to be used for, so each caller names
// its [Purpose]. A command that changes a bucket must also pass the checks in gate_commands.go,
// whatever purpose its sender has named.

// Purpose lists the checks that must pass before the manager acts on a node or a bucket. Each kind
// of action, such as reading a node's state or erasing its documents, has its own Purpose.
//
// testdata/gate lists the results of the checks for every Purpose.
type Purpose struct {
	// up means that the node must not be down.
	up bool
	// engine says how sure we must be that the engine belongs to this cluster.
	engine engineRule
	// twoNames allows the action even if two members' addresses reach the same engine.
	twoNames bool
	// store says how sure we must be that the store is up to date before we act.
	store storeRule
	// left says whether to refuse the action, or to erase first, if the node has documents left
	// over from a flush or deletion that it has missed.
	left leftRule
	// The field stranger requires that the node hasn't served a different bucket with the same name
	// while it was disconnected. See [Staleness.RefuseStrangers].
	stranger bool
}

var (
	// Look reads a node's state.
	Look = Purpose{engine: unlessForeign}
	// Survey holds the checks for reading the state of a node that must be up.
	Survey = Purpose{engine: unlessForeign, up: true}
	// Adopt is the [Purpose] for reading a node's state while the manager takes the node over.
	// Nothing is checked, because the node may still belong to another cluster.
	Adopt = Purpose{}
	// Publish is the [Purpose] for sending maps and other client configurations to nodes. Nothing
	// is checked, because the publisher has already checked each node: see [Guard.ForPublisher].
	Publish = Purpose{}
	// Compact holds the checks for making an engine compact its files, or delete obsolete ones.
	Compact = Purpose{engine: unlessForeign}
	// Adjust holds the checks for changing a cache bucket's threshold for freeing memory. They are
	// those of [Erase], because a cache frees memory by deleting documents.
	Adjust = Erase
	// await holds the checks for waiting until a node is fully in service.
	await = Purpose{engine: ifStillOurs}
	// Change holds the checks for changing a bucket's copies or collections.
	Change = Purpose{store: ifConfirmed}
	// create lists the checks that must pass before a bucket is created on a node.
	create = Purpose{engine: ifStillOurs, left: erasedUnderLock}
	// lookForOld holds the checks for finding out whether a node has copies from before a flush or
	// deletion.
	lookForOld = Purpose{engine: ifOurs}
	// Erase holds the checks for unloading a bucket, and for deleting the documents of a flushed or
	// deleted bucket.
	Erase = Purpose{engine: ifOurs, store: unlessNewer}
	// demote holds the checks for setting a node's active copies to dead, during or after its
	// failover.
	demote = Purpose{engine: ifOurs, store: ifConfirmed}
	// demoteBeside holds the checks for having a node's agent set active copies to dead. Unlike
	// [demote], it needs no answer from the engine, because the agent keeps trying while the engine
	// hangs.
	demoteBeside = Purpose{engine: unlessForeign, store: ifConfirmed}
	// quiesce holds the checks for stopping writes on a node that is about to be failed over.
	quiesce = Purpose{engine: ifOurs}
	// TakeOver holds the checks for taking over the buckets that a node has been serving without a
	// manager.
	TakeOver = Purpose{engine: ifOurs}
	// Leave holds the checks for removing this cluster's identity from a former member's engine.
	Leave = Purpose{engine: unlessForeign}

	// Configure holds the checks for changing a bucket's settings, in the store or on a node.
	Configure = Purpose{store: unlessNewer}
	// whileHeld is the [Purpose] for the few commands that are allowed even if the store may be
	// outdated. See gate_commands.go.
	whileHeld = Purpose{}

	startAgent = Purpose{engine: unlessForeign}
	beginEpoch = Purpose{engine: ifOurs, left: erasedFirst}
	// changeCopies holds the checks for all commands to a bucket worker except Prepare and
	// EndReplications. They don't include the engine's identity, because every operation begins
	// with Prepare, which checks that.
	changeCopies    = Purpose{left: unlessLeft}
	endReplications = Purpose{}
	publishMap      = Purpose{engine: unlessForeign, twoNames: true, store: ifConfirmed, stranger: true}
	// publishElse lists the checks that must pass before the publisher reads a node's collections
	// manifest, or sends the node a bucket's map. A map must also pass [publishMap].
	publishElse = Purpose{engine: unlessForeign, twoNames: true}
)

type engineRule int

const (
	anyEngine engineRule = iota
	// unlessForeign allows an action unless the engine is known to belong to another cluster, or to
	// answer at the addresses of two members. An engine that hasn't been identified yet passes.
	unlessForeign
	// ifOurs requires that the engine belongs to this cluster. An engine that has not been
	// identified yet is asked.
	ifOurs
	// ifStillOurs is like [ifOurs], but asks the engine for its identity each time, because it may
	// have restarted.
	ifStillOurs
)

type storeRule int

const (
	anyStore storeRule = iota
	// unlessNewer allows an action on a bucket unless there is a sign that the store is outdated,
	// such as a node whose map is newer than the stored one.
	unlessNewer
	// ifConfirmed allows an action on a bucket only after the nodes' maps or vbucket copies have
	// shown that the store is up to date.
	ifConfirmed
)

type leftRule int

const (
	anyLeft leftRule = iota
	// unlessLeft allows an action unless the node has copies left over from a flush or deletion of
	// the bucket that it has missed.
	unlessLeft
	// erasedFirst erases such copies first.
	erasedFirst
	// erasedUnderLock is like erasedFirst, for callers that already hold the bucket's
	// lock for the node.
	erasedUnderLock
)

// nodeFacts is what the manager knows about a node, and about one bucket on that node.
type nodeFacts struct {
	// down is set if the node is down, and says why.
	down error
	// Each of these facts may make [gate] forbid an action on the node:
	//
	//   - engine: the KV engine may belong to another cluster or member.
	//   - store: the store may be outdated, so that acting on it could destroy data.
	//   - left: the node has documents left over from a flush or deletion of the bucket.
	//   - stranger: the node has served a different bucket with the same name.
	engine, store, left, stranger fact
}

// fact is the result of one check on a node, such as whether its engine belongs to this cluster. If
// the check has found a reason not to use the node, err is that reason. Otherwise err is nil.
type fact struct {
	err error
	// asked is false if the node may still have to be queried before err can be trusted.
	asked bool
}

// errNotIdentified means that a member's engine has not answered since the manager started.
var errNotIdentified = errors.New("the node's KV engine has not yet reported which cluster it belongs to")

// step is something that the caller must do before [gate] can decide whether a node may be used.
type step int

const (
	decided step = iota
	askEngine
	askNodes
	eraseFirst
	lookForStranger
)

// gate decides whether a node may be used for a purpose. It returns a nil error if so, and
// otherwise the reason why the node must be left alone.
//
// The known facts may not be enough to decide. In that case the first result is a step other than
// [decided]. The caller must take that step, such as querying the engine, and then call gate again.
func gate(p Purpose, facts nodeFacts) (next step, err error) {
	if p.up && facts.down != nil {
		return decided, facts.down
	}
	switch err := facts.engine.err; {
	case p.engine == anyEngine:
	case !facts.engine.asked && (p.engine == ifStillOurs || (p.engine == ifOurs && errors.Is(err, errNotIdentified))):
		return askEngine, nil
	case err != nil && (p.engine != unlessForeign || isForeign(err, p.twoNames)):
		return decided, err
	}
	switch err := facts.store.err; {
	case p.store == anyStore:
	case err == nil && !facts.store.asked:
		return askNodes, nil
	case err != nil && (p.store == ifConfirmed || newer(err)):
		return decided, err
	}
	switch err := facts.left.err; {
	case p.left == anyLeft, err == nil:
	case p.left == unlessLeft, facts.left.asked:
		return decided, err
	default:
		return eraseFirst, nil
	}
	switch {
	case !p.stranger:
		return decided, nil
	case !facts.stranger.asked:
		return lookForStranger, nil
	}
	return decided, facts.stranger.err
}

// isForeign reports whether err says that an engine belongs to another cluster. If twoNames is
// false, it also reports true if err says that the addresses of two members lead to the same
// engine.
func isForeign(err error, twoNames bool) bool {
	var taken *cluster.NodeTakenError
	var names *cluster.TwoNamesError
	return errors.As(err, &taken) || (!twoNames && errors.As(err, &names))
}

// IsHold reports whether err says that a bucket is on hold: the manager must not change the bucket,
// because the store is outdated or hasn't been confirmed as up to date.
func IsHold(err error) bool {
	return newer(err) || errors.Is(err, ErrNotCompared) || errors.Is(err, ErrNobodyAnswered)
}

// newer reports whether err says that a bucket's nodes have, or may have, more recent state than
// the store, or that their addresses have been swapped.
func newer(err error) bool {
	var older *cluster.StoreOlderError
	var unconfirmed *cluster.StoreUnconfirmedError
	var exchanged *cluster.ExchangedNodesError
	return errors.As(err, &older) || errors.As(err, &unconfirmed) || errors.As(err, &exchanged) ||
		errors.As(err, new(*mirror.DisputeError))
}
