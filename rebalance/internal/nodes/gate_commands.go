package nodes

import (
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// A bucket is held while its nodes have, or may have, something newer than the store. Any command
// that the manager derives from such a store could destroy data. So this file doesn't rely on the
// sender of a command to ask for the right check. The kind of the command decides, and by default a
// command that changes a bucket is refused while the bucket is held. That also covers any kind of
// command that is added later. This file lists the exceptions.
//
// An operator can end a hold in two ways, and the exceptions below are enough for both. One way is
// an adoption, which only loads and reads the bucket until it has rewritten the store. The other is
// to correct a node's address or to remove the node, which only has to end replications.

// purposeOfChange returns the checks that a command needs if it changes a bucket.
func purposeOfChange(command any) Purpose {
	switch c := command.(type) {
	// The bucket must be loaded before its copies can be compared or adopted. But the command must
	// not carry the store's manifest, which would drop the collections that the store doesn't know.
	case enginecmd.Create:
		if !c.HasManifest {
			return whileHeld
		}
	// DeleteEmpty undoes such a Create, if the node turns out to have no copies.
	case enginecmd.DeleteEmpty:
		return whileHeld

	// These end replications, or the claim of an operation that has been stopped.
	case workercmd.EndReplications, workercmd.EndStreams, workercmd.Expel, workercmd.Release:
		return whileHeld
	case workercmd.SetStream:
		if c.Producer == "" {
			return whileHeld
		}

	// Prepare fences out an older operation, and Shut keeps clients out of a node before a
	// failover. Admit only undoes a Shut that this manager has sent. If Admit were refused, clients
	// would stay shut out for as long as the bucket is held.
	case workercmd.Prepare, enginecmd.Shut, enginecmd.Admit:
		return whileHeld

	// A bucket may need these commands before its copies can be compared with the store. For
	// example, it may need a higher quota to finish its warm-up. So they are allowed while the
	// store is merely unconfirmed, but refused as soon as there is a sign that it is outdated.
	case enginecmd.Erase, enginecmd.Unload, enginecmd.SetQuota, enginecmd.SetParam:
		return Configure
	}
	return Change
}
