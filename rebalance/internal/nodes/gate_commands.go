package nodes

import (
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// A bucket is held while its nodes have, or may have, something newer than the store. Anything that
// the manager derives from such a store could destroy data. So the check of the store doesn't
// depend on the purpose that a sender names: it follows from the command, and a new kind of command
// gets it by default. This file lists the exceptions.
//
// Two things end a hold, and neither needs an exception of its own. An adoption only reads and
// loads the bucket until it has rewritten the store. An operator can also correct a node's address,
// or remove the node, which only ends replications.

// purposeOfChange returns the checks that a command needs if it changes a bucket.
func purposeOfChange(command any) Purpose {
	switch c := command.(type) {
	// The copies can only be compared or adopted once the bucket is loaded. A manifest would drop
	// the collections that the store doesn't know.
	case enginecmd.Create:
		if !c.HasManifest {
			return whileHeld
		}
	case enginecmd.DeleteEmpty: // it undoes that, if the node had no copies
		return whileHeld

	// These end replications, or the claim of an operation that has been stopped.
	case workercmd.EndReplications, workercmd.EndStreams, workercmd.Expel, workercmd.Release:
		return whileHeld
	case workercmd.SetStream:
		if c.Producer == "" {
			return whileHeld
		}

	// These fence out an older operation, or a node's clients before a failover. Admit only undoes
	// such a pause of our own, which would otherwise last as long as the hold.
	case workercmd.Prepare, enginecmd.Shut, enginecmd.Admit:
		return whileHeld

	// A bucket may need these before its copies can be compared with the store, for example a
	// higher quota to finish its warm-up. They are refused as soon as there is a sign of an
	// outdated store.
	case enginecmd.Erase, enginecmd.Unload, enginecmd.SetQuota, enginecmd.SetParam:
		return Configure
	}
	return Change
}
