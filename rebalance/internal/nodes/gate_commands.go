package nodes

import (
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// While a bucket's nodes may have newer state than the store, commands that are based on the store
// could destroy data. So by default, every command that changes such a bucket is refused. This file
// lists the exceptions.
//
// The exceptions let an operator resolve the situation. Rebuilding the store from the nodes
// requires loading and reading the bucket. If a node is at fault instead, removing it or correcting
// its address requires ending its replications.

// purposeOfChange returns the [Purpose] whose checks a bucket-changing command has to pass.
func purposeOfChange(command any) Purpose {
	switch c := command.(type) {
	// Allow Create even if the store may be outdated: checking the store requires reading the
	// bucket's copies, and an engine only reports the copies of a loaded bucket.
	//
	// Don't allow it to carry a collections manifest, though. The engine would drop every
	// collection that an outdated manifest lacks.
	case enginecmd.Create:
		if !c.HasManifest {
			return whileHeld
		}
	// Allow DeleteEmpty even if the store may be outdated. It can't destroy data, because it only
	// deletes a bucket that has no vbucket copies on the node.
	case enginecmd.DeleteEmpty:
		return whileHeld

	// These commands only end replication streams, or give up control of them, so they are safe
	// even with an outdated store.
	case workercmd.EndReplications, workercmd.EndStreams, workercmd.Expel, workercmd.Release:
		return whileHeld
	case workercmd.SetStream:
		if c.Producer == "" {
			return whileHeld
		}

	// These commands are safe even with an outdated store. Prepare fences out an older operation,
	// and Shut locks clients out of a node before a failover. Admit and Revive must be allowed too,
	// or nothing could undo a Shut or a Drain.
	case workercmd.Prepare, enginecmd.Shut, enginecmd.Admit, enginecmd.Revive:
		return whileHeld

	// Unlike other changes, these don't have to wait until the store is confirmed as up to date,
	// because the confirmation may depend on them. For example, a bucket may need a higher quota to
	// finish its warm-up. They are still refused if the store appears to be outdated.
	case enginecmd.Erase, enginecmd.Unload, enginecmd.SetQuota, enginecmd.SetParam:
		return Configure
	}
	return Change
}
