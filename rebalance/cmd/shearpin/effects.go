package main

import "slices"

// effect says what a command line does. It decides whether flags may be empty, what happens if the
// output can't be written, and what happens if SHEARPIN_CONTROL may refer to a different cluster
// than the command's files.
type effect int

const (
	// changes is the effect of a command that alters a cluster or its machines. It is the default,
	// so that a newly added command gets all the safety checks.
	changes effect = iota
	// destroys is a change that may delete or overwrite documents.
	destroys
	// handsOver is the effect of a command that asks whether this machine's engine may stop. The
	// command's exit status decides whether the machine reboots.
	handsOver
	// saves writes files on this machine, and at most reads the cluster.
	saves
	// rehearses shows what a change would do.
	rehearses
	// reads changes nothing.
	reads
	// serves runs until it is stopped.
	serves
)

// effectIf picks one of two effects: the first if the command was given the relevant flag, and
// otherwise the second.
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
