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
	// Create loads a bucket on a node. It is allowed even while the store may be outdated, because
	// settling that question requires reading the bucket's copies, and an engine only reports the
	// copies of a loaded bucket. But the command must not include the store's collections manifest.
	// That manifest may be outdated too, and the engine would drop every collection that is missing
	// from it.
	case enginecmd.Create:
		if !c.HasManifest {
			return whileHeld
		}
	// DeleteEmpty is harmless. It only removes a bucket that was loaded to look for copies, and
	// only if the node has none.
	case enginecmd.DeleteEmpty:
		return whileHeld

	// These commands only end replications, or make an operation that has been stopped give up its
	// control of the bucket's streams.
	case workercmd.EndReplications, workercmd.EndStreams, workercmd.Expel, workercmd.Release:
		return whileHeld
	case workercmd.SetStream:
		if c.Producer == "" {
			return whileHeld
		}

	// These commands are harmless even with an outdated store. Prepare only fences out an older
	// operation, and Shut only keeps clients out of a node before a failover. Admit undoes such a
	// Shut. If it were refused, clients would stay locked out until the store is known to be up to
	// date.
	case workercmd.Prepare, enginecmd.Shut, enginecmd.Admit:
		return whileHeld

	// A bucket may need these commands before its copies can be compared with the store. For
	// example, it may need a higher quota to finish its warm-up. So they are allowed even if no
	// node has confirmed yet that the store is up to date. They are only refused once there is a
	// sign that the store is outdated.
	case enginecmd.Erase, enginecmd.Unload, enginecmd.SetQuota, enginecmd.SetParam:
		return Configure
	}
	return Change
}
