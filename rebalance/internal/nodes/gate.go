package nodes

import (
	"errors"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// This file is the only place that decides whether the manager may use a node. There are five
// reasons to leave a node alone:
//
//   - It is down.
//   - Its KV engine belongs to another cluster.
//   - It has a newer map than the store.
//   - It still has the documents of a bucket that was flushed or deleted.
//   - It has served another bucket of the same name.
//
// Which of these reasons matter depends on what the node is to be used for, so each caller names
// its [Purpose]. A command that changes a bucket must also pass the checks in gate_commands.go,
// whatever purpose its sender has named.

// Purpose is a reason to use a node, or all nodes of a bucket, together with the checks that must
// pass first. testdata/gate lists the results for every purpose.
type Purpose struct {
	// up means that the node must not be down.
	up bool
	// engine says how sure we must be that the engine belongs to this cluster.
	engine engineRule
	// twoNames allows the use of an engine even if the addresses of two members lead to it.
	twoNames bool
	// store says how sure we must be that the store is up to date.
	store storeRule
	// left is the rule for a node that has missed a flush or deletion of the bucket, and so still
	// has the old documents.
	left leftRule
	// stranger enables one more check: the node is refused if, while it was disconnected, it has
	// served a different bucket with the same name. See [Staleness.RefuseStrangers].
	stranger bool
}

var (
	// Look reads a node's state.
	Look = Purpose{engine: unlessForeign}
	// Survey is the purpose of reading the state of a node that is up. Unlike Look, it refuses a
	// node that is down.
	Survey = Purpose{engine: unlessForeign, up: true}
	// Adopt is the purpose of reading a node's state during an adoption. It has no checks, because
	// the node may still belong to another cluster.
	Adopt = Purpose{}
	// Publish is the purpose of sending maps and other client configurations to nodes. It has no
	// checks, because the publisher has already checked each node by then: see
	// [Guard.ForPublisher].
	Publish = Purpose{}
	// Compact makes an engine compact its files, or delete those that it no longer needs.
	Compact = Purpose{engine: unlessForeign}
	// Adjust is the purpose of changing a cache bucket's threshold for freeing memory. A cache
	// frees memory by deleting documents, so this needs the same checks as Erase.
	Adjust = Erase
	// await is the purpose of waiting until a node is fully in service.
	await = Purpose{engine: ifStillOurs}
	// Change is the purpose of changing a bucket's copies or collections.
	Change = Purpose{store: ifConfirmed}
	// create is the purpose of creating a bucket on a node.
	create = Purpose{engine: ifStillOurs, left: erasedUnderLock}
	// Erase deletes the documents of a flushed or deleted bucket, or unloads a bucket.
	Erase = Purpose{engine: ifOurs, store: unlessNewer}
	// demote is the purpose of setting a node's active copies to the dead state, after other nodes
	// have become active for those vbuckets.
	demote = Purpose{engine: ifOurs, store: ifConfirmed}
	// demoteBeside is like demote, but for a command that goes through the node's agent. The agent
	// keeps trying while the engine does not answer.
	demoteBeside = Purpose{engine: unlessForeign, store: ifConfirmed}
	// quiesce is the purpose of stopping the writes on a node that is about to be failed over.
	quiesce = Purpose{engine: ifOurs}
	// TakeOver is the purpose of bringing under the manager's control the buckets that a node has
	// so far served on its own.
	TakeOver = Purpose{engine: ifOurs}
	// Leave is the purpose of removing this cluster's identity from the engine of a former member.
	Leave = Purpose{engine: unlessForeign}

	// Configure is the purpose of changing a bucket's settings, in the store or on a node.
	Configure = Purpose{store: unlessNewer}
	// whileHeld has no checks. It is the purpose of the few commands that are allowed even while a
	// bucket is on hold because the store may be outdated. See gate_commands.go.
	whileHeld = Purpose{}

	startAgent = Purpose{engine: unlessForeign}
	beginEpoch = Purpose{engine: ifOurs, left: erasedFirst}
	// changeCopies is the purpose of all commands to a bucket worker except Prepare and
	// EndReplications. It skips the check that the engine belongs to this cluster, because every
	// operation begins with a Prepare command, which has already passed that check.
	changeCopies    = Purpose{left: unlessLeft}
	endReplications = Purpose{}
	publishMap      = Purpose{engine: unlessForeign, twoNames: true, store: ifConfirmed, stranger: true}
	// publishElse is the purpose of anything that the publisher does on a node besides sending a
	// bucket's map. An example is reading the node's collections manifest.
	publishElse = Purpose{engine: unlessForeign, twoNames: true}
)

type engineRule int

const (
	anyEngine engineRule = iota
	// unlessForeign refuses an engine that is known to belong to another cluster, or to a second
	// member. It accepts an engine that hasn't been identified yet.
	unlessForeign
	// ifOurs requires that the engine belongs to this cluster. An engine that has not been
	// identified yet is asked.
	ifOurs
	// ifStillOurs is like ifOurs, but always asks the engine again, because it may have restarted.
	ifStillOurs
)

type storeRule int

const (
	anyStore storeRule = iota
	// unlessNewer refuses a bucket if there is a sign that the store is outdated, such as a newer
	// map on a node.
	unlessNewer
	// ifConfirmed refuses a bucket until a node has confirmed that the store is up to date.
	ifConfirmed
)

type leftRule int

const (
	anyLeft leftRule = iota
	// unlessLeft refuses a node that has missed a flush or deletion of the bucket, and so still has
	// copies that must be erased.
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
	// Each of these facts is a possible reason to refuse the node:
	//
	//   - engine: the KV engine is not exclusively ours.
	//   - store: the store may be outdated.
	//   - left: the node has yet to carry out a flush or deletion of the bucket.
	//   - stranger: the node has served a different bucket with the same name.
	engine, store, left, stranger fact
}

// fact is the result of one check on a node, such as whether its engine belongs to this cluster. If
// the check has found a reason not to use the node, err is that reason. Otherwise err is nil.
type fact struct {
	err error
	// asked is true if the result is final, because the node has already been queried or needn't
	// be. If it is false, the node has to be queried first.
	asked bool
}

// errNotIdentified means that a member's engine has not answered since the manager started.
var errNotIdentified = errors.New("the node's KV engine has not yet reported which cluster it belongs to")

// step is an action that must be taken before gate can decide.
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

// newer reports whether a bucket's nodes have, or may have, something newer than the store.
func newer(err error) bool {
	var older *cluster.StoreOlderError
	var unconfirmed *cluster.StoreUnconfirmedError
	var exchanged *cluster.ExchangedNodesError
	return errors.As(err, &older) || errors.As(err, &unconfirmed) || errors.As(err, &exchanged)
}
