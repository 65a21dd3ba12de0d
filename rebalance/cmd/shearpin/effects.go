package main

import "slices"

// effect classifies a command by what it does, such as reading from the cluster or deleting data.
// Commands that can do more harm get stricter safety checks. For example, if it is unclear which
// cluster the user means, a command that makes changes fails, whereas one that reads prints a
// warning.
type effect int

const (
	// The value changes marks a command that alters a cluster or its machines. It is the default,
	// so that a newly added command gets all the safety checks.
	changes effect = iota
	// destroys is the effect of a command that changes the cluster, and may delete or overwrite
	// documents.
	destroys
	// handsOver marks a command that prepares this machine for a shutdown, by asking the manager to
	// move the node's actives away. Its exit status says whether the machine may be rebooted.
	handsOver
	// saves is the effect of a command that writes files on this machine. It may read from the
	// cluster, but doesn't change it.
	saves
	// rehearses is the effect of a dry run, which only shows what a change would do.
	rehearses
	// reads changes nothing.
	reads
	// serves is the effect of a command that runs as a service until it is stopped.
	serves
)

// effectIf is a conditional expression for commands whose effect depends on a flag. It returns the
// first effect if hasFlag is true, and otherwise the second.
func effectIf(hasFlag bool, then, usual effect) effect {
	if hasFlag {
		return then
	}
	return usual
}

func effectOf(chosen command) effect {
	switch c := chosen.(type) {
	case *statusCommand, *waitCommand, *explainCommand, *verifyCommand, *reportsCommand, *eventsCommand, *treeCommand, *collectCommand,
		*nodesListCommand, *bucketsListCommand, *bucketsMapCommand, *collectionsListCommand, *usersListCommand, *etcdListCommand,
		*retryShowCommand, *autoFailoverShowCommand, *maintenanceShowCommand,
		*getCommand, *backupListCommand, *backupCheckCommand, *backupShowCommand,
		*machinesSealCommand, *checkNodesCommand, *hadBackupsCommand, *inheritCommand,
		*demoCommand, *completionCommand, *manCommand:
		return reads
	case *throttleCommand:
		return effectIf(c.MovesPerNode == nil && c.BytesPerSecond == nil, reads, changes)
	case *planCommand:
		return effectIf(slices.Contains(c.typed, "--out"), saves, reads)
	case *initCommand, *certificatesCommand, *backupCreateCommand, *backupCreateClusterCommand, *storeBackupCommand:
		return saves

	case *kvnodeCommand:
		return serves
	case *serveCommand:
		return effectIf(c.Check, reads, serves)
	case *agentCommand:
		return effectIf(c.Check, reads, serves)
	case *engineCommand:
		return effectIf(c.HandOver, handsOver, effectIf(c.Wait, reads, serves))

	case *nodesRetireCommand:
		return effectIf(c.Check, rehearses, changes)
	case *etcdJoinCommand:
		return effectIf(c.Check, rehearses, changes)
	case *storeRecoverCommand:
		return effectIf(c.Check, rehearses, changes)
	case *failoverCommand:
		return effectIf(c.Check, rehearses, effectIf(c.AllowUnsafe, destroys, changes))
	case *addBackCommand:
		return effectIf(c.DiscardDiverged, destroys, changes)
	case *bucketsEditCommand:
		return effectIf(c.Check, rehearses, effectIf(c.MaxTTL != "", destroys, changes))
	case *backupRestoreCommand:
		return effectIf(c.DryRun, rehearses, destroys)
	case *backupRestoreClusterCommand:
		return effectIf(c.DryRun, rehearses, destroys)
	case *setCommand, *promoteCommand, confirming:
		return destroys
	}
	return changes
}
