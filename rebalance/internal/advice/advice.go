// Package advice defines every command that the product recommends, with one function for each
// situation. The command must work in that situation, and must not cause any loss that the advice
// does not mention.
package advice

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Advice is something that an operator can do.
type Advice struct {
	// Text describes the action, without a full stop.
	Text string
	// Command is ready to be pasted into a shell. Words in capitals are placeholders that only the
	// reader can fill in.
	Command string
}

// String puts the command last, so that it is easy to select and copy.
func (a Advice) String() string {
	if a.Command == "" {
		return a.Text
	}
	return a.Text + ":  " + a.Command
}

// Nodes that do not answer.

// NodesDown is for nodes whose vbuckets have copies elsewhere.
func NodesDown(nodes []string) Advice {
	return Advice{"Start " + And(nodes) + " again. If that takes too long, fail over to the replicas", failover(nodes)}
}

// NeededNodesDown is for nodes that may have the only copy of some data, which a
// failover would lose.
func NeededNodesDown(nodes []string, losses string) Advice {
	return Advice{Text: fmt.Sprintf("Start %s: %s", And(nodes), losses)}
}

// NeededNodesLost is the advice for nodes that can't be started again, but may have the only copy
// of some data. It recommends checking what a failover would lose. See also [NeededNodesDown].
func NeededNodesLost(nodes []string) Advice {
	return Advice{
		"If you have to go on without " + And(nodes) + ", check what may be lost. To accept the loss, repeat the command without --check",
		failover(nodes) + " --allow-unsafe --check",
	}
}

// Silent is the advice for nodes that don't respond, if the manager needs to hear from them before
// it can decide what to do with a vbucket.
func Silent(nodes []string) Advice {
	return Advice{Text: "Start " + And(nodes) + ", or fix the connection"}
}

// AgentDown is for a node whose engine works, but whose agent has ended or hangs. A failover would
// be refused, because that engine still serves clients.
func AgentDown(node string) Advice {
	return Advice{Text: "Restart the agent of " + node + "; for a cluster that init made, with `systemctl restart shearpin-agent` " +
		"on its machine. If it still doesn't answer, check the manager's connection to it"}
}

// Lagging is for replicas that stay behind their actives, although both nodes are up.
func Lagging(replica, active string) Advice {
	return Advice{
		Text: fmt.Sprintf("If the replicas on %s don't catch up with %s, check the network between these nodes and to the manager, "+
			"and the memory and disk of %[1]s", replica, active),
	}
}

// StalledTakeover is for a move that waits in its takeover, although both nodes are up. Stopping
// the rebalance wouldn't end the takeover.
func StalledTakeover(from, to string) Advice {
	return Advice{Text: fmt.Sprintf("A takeover from %s to %s has stalled: check the network between these nodes and to the manager. "+
		"If the takeover times out, the rebalance fails and the janitor repairs the vbucket", from, to)}
}

func failover(nodes []string) string { return command("failover", nodes...) }

// Automatic failover.

// NodesDownWatched is the advice for nodes that are down, if automatic failover is on and is
// expected to fail them over. It is used instead of [NodesDown].
func NodesDownWatched(nodes []string) Advice {
	return Advice{
		"Start " + And(nodes) +
			" again, or wait for automatic failover. If you can't wait, fail over by hand, and then rebalance by hand too", failover(nodes),
	}
}

// Refused returns the advice for nodes whose automatic failover was refused, for example because it
// might lose data.
func Refused(nodes []string) Advice {
	return Advice{"Start " + And(nodes) + ". If you can't, find out what a failover would lose", failover(nodes) + " --check"}
}

// NoFailoversLeft is for a cluster that has reached its limit of automatic failovers.
func NoFailoversLeft() Advice {
	return Advice{"Allow more automatic failovers", command("auto-failover reset")}
}

// Healed is the advice after an automatic failover. The argument lists the nodes that are still
// failed over, having been neither added back nor removed.
func Healed(nodes []string) Advice {
	if len(nodes) == 0 {
		return Advice{"Run a rebalance, which also resets the automatic failover count", command("rebalance")}
	}
	return Advice{
		"Repair " + And(nodes) + " and add it back, or remove it. Then rebalance, which also resets the automatic failover count",
		command("rebalance"),
	}
}

// Awaited returns the advice for failed-over nodes that the manager will add back automatically
// once they are healthy.
func Awaited(nodes []string) Advice {
	return Advice{Text: "Start or repair " + And(nodes) + ". The rest happens automatically"}
}

// Copies of a vbucket.

// Conflict is the advice for a vbucket whose copies contradict each other. It recommends keeping
// the copy on the node named by kept. Callers offer one such Advice for each copy, and the operator
// chooses.
func Conflict(bucket string, vb uint16, kept string, seqno uint64) Advice {
	return Advice{
		fmt.Sprintf("Keep the copy on %s, at seqno %d, and lose the changes that only other copies have", kept, seqno),
		command("promote", bucket, fmt.Sprint(vb), kept),
	}
}

// Incomplete is the advice for a vbucket whose copies may all lack documents, because none is known
// to have received a complete DCP snapshot.
func Incomplete(bucket string, vb uint16, node string) Advice {
	return Advice{
		"Unless you can start a node with the files of a complete copy, go on with the copy on " + node + ", which may lack any document",
		command("promote", bucket, fmt.Sprint(vb), node),
	}
}

// Diverged advises discarding a node's diverged copies. These copies are no longer needed by any
// chain, but contain changes that their actives lack.
func Diverged(node string) Advice {
	return Advice{"Let the next rebalance delete the diverged copy", With(command("add-back", node), "--discard-diverged")}
}

// Saved advises how to view the changes that were saved to the given folder from diverged vbucket
// copies.
func Saved(folder string) Advice {
	return Advice{"To see the saved changes, run this on that machine", command("backup show", folder)}
}

// DivergedHasMore advises promoting a node's diverged vbucket copies rather than discarding them.
// Callers offer this advice if, since they diverged, one of the copies has received more changes
// than its active.
func DivergedHasMore(bucket, node string) Advice {
	return Advice{
		"Promote the copies on " + node + " that have more changes than their actives; this asks for confirmation",
		command("promote-kept", bucket, node),
	}
}

// DivergedVBucket advises promoting a node's diverged copy of one vbucket, instead of discarding it
// as [Diverged] does.
func DivergedVBucket(bucket string, vb uint16, node string) Advice {
	return Advice{
		"Make this copy active; clients lose the changes that only the current active has",
		With(command("promote-kept", bucket, node), Flag("--vbuckets", fmt.Sprint(vb))),
	}
}

// Lost is for a vbucket that has no data left, if a failed-over node may still have that data.
func Lost(failedOver string) Advice {
	return Advice{"Add back a node that was failed over and may have the lost data", command("add-back", failedOver)}
}

// GiveUp advises accepting that some vbuckets have lost all their data, so that they can be
// recreated empty. The alternative is [Lost], which advises getting the data back from a
// failed-over node.
func GiveUp() Advice {
	return Advice{"Or accept the loss, and recreate the lost vbuckets empty", With(command("rebalance"), "--allow-loss")}
}

// LostReturned advises a rebalance to recover lost vbuckets. It applies once the failed-over nodes
// that may still hold their data have been added back.
func LostReturned() Advice {
	return Advice{"Recover the lost vbuckets from the nodes that were added back", command("rebalance")}
}

// ReturnedIsDown replaces [LostReturned] if a node that was added back is down again.
func ReturnedIsDown(node string) Advice {
	return Advice{
		"Start " + node + " again, because it may have the lost vbuckets. If it is gone for good, give its data up",
		command("nodes remove --allow-loss", node),
	}
}

// LostForGood is for a vbucket whose data cannot be on any node.
func LostForGood() Advice {
	return Advice{"Accept the loss, and recreate the lost vbuckets empty", With(command("rebalance"), "--allow-loss")}
}

// Emptied advises restoring from a backup the vbuckets that were recreated empty after a data loss.
// The vbuckets are given as ranges of IDs, such as "0-15".
func Emptied(bucket string, ranges []string) Advice {
	return Advice{
		"Restore their documents from the last backup before the loss; this overwrites and deletes nothing",
		With(command("backup restore", "FOLDER", bucket), Flag("--vbuckets", strings.Join(ranges, ",")), "--before-loss"),
	}
}

// Restoring advises repeating a "backup restore-cluster" command that hasn't finished. The
// arguments are that command's backup folder and the UUID given as --cluster. If the folder is
// unknown, pass "" to get a placeholder.
func Restoring(folder, uuid string) Advice {
	return Advice{
		"Unless it is still running, repeat it on the machine that has the backups",
		With(command("backup restore-cluster", cmp.Or(folder, "FOLDER")), Flag("--cluster", uuid)),
	}
}

// QuotaForRestore is for a bucket whose saved documents don't fit its quota.
func QuotaForRestore(bucket string, bytes int64) Advice {
	return Advice{
		"Add nodes and rebalance, or raise the quota, and then repeat the restore",
		With(command("buckets edit", bucket), Flag("--quota", fmt.Sprintf("%dMiB", bytes>>20))),
	}
}

// OtherDirectory is the advice for a bucket whose data directory on some engines differs from the
// directory that the manager's store records.
func OtherDirectory(bucket string) Advice {
	return Advice{
		"Don't restart any engine. Adopt the directory that most nodes use, and replace any node that still differs",
		command("buckets adopt", bucket),
	}
}

// Wrong returns the advice for a problem that the janitor will repair without the operator's help.
func Wrong() Advice {
	return Advice{"The janitor will repair this automatically. To run it now", command("janitor")}
}

// WrongInMaintenance is for problems that the janitor would repair outside a maintenance window.
func WrongInMaintenance() []Advice {
	return []Advice{
		{"Nothing is repaired automatically during the maintenance window. End the window", command("maintenance off")},
		{"Or run the janitor once", command("janitor")},
	}
}

// TooFewReplicas is for a replica that no rebalance has built yet.
func TooFewReplicas() Advice { return Advice{"Build the missing replicas", command("rebalance")} }

// UnfinishedReplacement is the advice for a cluster in which a command has begun to replace or
// retire machines, but has not recorded that it has finished.
func UnfinishedReplacement() Advice {
	return Advice{
		"Machines are being replaced, so none gets permission to reboot. If that command was interrupted, repeat it. " +
			"If nothing is left to replace, clear its record",
		command("machines record-replacement --finished"),
	}
}

// UnfinishedRestart advises continuing a rolling restart by repeating its command with the original
// flags. The parameter out names the node that the restart has taken out of service, if any.
func UnfinishedRestart(out string, flags ...string) Advice {
	text := "A rolling restart is unfinished"
	if out != "" {
		text += ", and has taken " + out + " out"
	}
	// We can't print the full command line, because we don't know the argument of --run. A plain
	// "machines restart" looks it up on the machines, and prints the line.
	if slices.Contains(flags, "--run") {
		text += ". It uses --run; if it was interrupted, this shows the command that continues it"
		return Advice{text, command("machines restart")}
	}
	return Advice{text + ". If it was interrupted, continue it", With(command("machines restart"), flags...)}
}

// RebuildFirst advises rebuilding missing replicas on the surviving nodes, before a new node that
// replaces a lost one gets any data. It is shown ahead of [TooFewReplicas] while durable writes are
// failing.
//
// An ordinary rebalance would build all of those replicas on the new node, so a single disk would
// have to write them. Spreading the work over the surviving nodes brings durable writes back
// sooner.
func RebuildFirst() Advice {
	return Advice{
		"To get durable writes back sooner, rebuild the replicas on the surviving nodes before a new node gets data",
		command("rebalance --rebuild-only"),
	}
}

// TooFewNodes is for a bucket with more replicas than the nodes can hold.
func TooFewNodes(failedOver []string) Advice {
	if len(failedOver) > 0 {
		return Advice{"Add back a node that was failed over, and rebalance", command("add-back", failedOver[0])}
	}
	return Advice{"Add a node for the missing replicas, and rebalance", command("nodes add") + " NAME=HOST:PORT"}
}

// Rebalances.

// NotBalanced returns the advice for a cluster that isn't balanced: preview a rebalance, and then
// start it.
func NotBalanced() []Advice {
	return []Advice{{"See what it would move", command("plan")}, {"Start it", command("rebalance")}}
}

// Moving advises how to abort the move of one vbucket without stopping the rebalance.
func Moving(bucket string, vb uint16) Advice {
	return Advice{"To skip this vbucket and let the other moves continue", command("abort-move", bucket, fmt.Sprint(vb))}
}

// Paused is for a paused rebalance.
func Paused() Advice { return Advice{"Resume the rebalance", command("resume")} }

// PendingRetry is for a failed rebalance that the manager will retry.
func PendingRetry() Advice { return Advice{"To cancel the retry", command("retry cancel")} }

// Unfinished is for a rebalance that ended early.
func Unfinished() Advice { return Advice{"Continue the rebalance", command("rebalance")} }

// Leaving advises repeating a rebalance that failed before it had removed the given nodes. If keep
// isn't nil, the suggested command uses --keep instead of --remove. An empty list of buckets means
// all buckets.
func Leaving(nodes, keep, buckets []string) Advice {
	flag := Flag("--remove", strings.Join(nodes, ","))
	if keep != nil {
		flag = Flag("--keep", strings.Join(keep, ","))
	}
	line := With(command("rebalance"), flag)
	if len(buckets) > 0 {
		line = With(line, Flag("--bucket", strings.Join(buckets, ",")))
	}
	return Advice{"Finish taking " + And(nodes) + " out; any other rebalance cancels the removal", line}
}

// LeavingDown is like [Leaving], for a removal of failed-over nodes of which some are down. It
// needs consent, because their diverged changes can't be saved.
func LeavingDown(nodes, down, buckets []string) Advice {
	way := Leaving(nodes, nil, buckets)
	return Advice{way.Text + ". That gives up any changes that are only on " + And(down), With(way.Command, "--allow-loss")}
}

// FullDiskHandover advises a graceful failover for a node that is about to stop and has a full
// disk, if there is no room for the file with which the node asks for a handover.
//
// The text also says where to run the command, because the node's own machine may have no access to
// the managers.
func FullDiskHandover(node string) Advice {
	return Advice{
		"Once all other machines are up, take the node out. Enter this where you manage the cluster, beside the folder that init wrote",
		command("failover --graceful", node),
	}
}

// FullDiskReboot follows [FullDiskHandover].
func FullDiskReboot() Advice {
	return Advice{
		"If that succeeds, kill the engine on this machine and reboot. A clean stop would hang, because it can't write",
		"systemctl kill --signal KILL shearpin-engine; reboot",
	}
}

// FullDiskReturn follows [FullDiskReboot].
func FullDiskReturn(node string) Advice {
	return Advice{
		"When the disk has room again, go back to where you manage the cluster",
		command("add-back", node) + " && " + command("rebalance"),
	}
}

// StoppedFailover is the advice for nodes whose graceful failover was stopped to let a handover
// run. A handover moves a node's actives away because its engine is about to stop.
func StoppedFailover(nodes []string) Advice {
	text := "A handover has stopped the graceful failover of " + And(nodes) + ". Cancel it with a rebalance, or continue it"
	return Advice{text, command("failover --graceful", nodes...)}
}

// UnfinishedFailover is for a graceful failover that has ended early.
func UnfinishedFailover(nodes []string) Advice {
	return Advice{"Continue the graceful failover of " + And(nodes) + ", or cancel it with a rebalance", StoppedFailover(nodes).Command}
}

// NotEmptied is for a node that should be empty but isn't, after a rebalance of some buckets only.
func NotEmptied(node string) Advice {
	return Advice{"To move that data too", With(command("rebalance"), Flag("--remove", node))}
}

// The following advice is for a manager whose store is outdated or lost.

// StoreOlder is for a bucket whose nodes have newer state than the store.
func StoreOlder(bucket string) Advice {
	return Advice{"Recover the newest map from the nodes", command("buckets adopt", bucket)}
}

// StoreUnconfirmed returns the advice for a bucket whose stored map can't be confirmed as the
// newest, because the given nodes don't answer. It recommends going on without them if they are
// gone for good.
func StoreUnconfirmed(bucket string, nodes []string) Advice {
	return Advice{
		"Or continue without those nodes, if they are gone for good",
		With(command("buckets adopt", bucket), Flag("--without", strings.Join(nodes, ","))),
	}
}

// Exchanged is the advice for nodes whose KV engines have swapped addresses with each other. It
// recommends correcting the addresses, which is enough: the maps needn't be recovered with "buckets
// adopt".
//
// The argument gives each node's current address by name. An empty address becomes a placeholder in
// the command.
func Exchanged(addrs map[string]string) Advice {
	var edits []string
	for _, name := range slices.Sorted(maps.Keys(addrs)) {
		addr := "HOST:PORT"
		if addrs[name] != "" {
			addr = argument(addrs[name])
		}
		edits = append(edits, argument(name)+"="+addr)
	}
	return Advice{"Enter the current addresses of the nodes", typed("nodes edit", edits...)}
}

// NodeTaken is the advice for a node that says it belongs to another cluster. That may be true, or
// this manager may have lost its store, and with it the cluster's identity.
func NodeTaken() Advice {
	return Advice{"If this manager has lost its store, recover the maps from the nodes", command("buckets adopt") + " BUCKET"}
}

// BucketTaken returns the advice for a bucket that can't be created because a node already has a
// bucket of that name.
func BucketTaken(bucket string) Advice {
	return Advice{
		"If this manager has lost its store, recover the map from the nodes",
		With(command("buckets adopt", bucket), "--standalone"),
	}
}

// Replaced is the advice for a manager that has stopped because the nodes' agents take their
// commands from another manager.
func Replaced() Advice {
	return Advice{
		"If no other manager is running, this store is out of date. Recover the maps from the nodes",
		command("buckets adopt") + " BUCKET --standalone",
	}
}

// Members.

// UnknownAddr is the advice for a vbucket map, recovered from the nodes, that contains an address
// which belongs to none of the cluster's members.
func UnknownAddr(addr string) Advice {
	return Advice{"Add the node to the configuration, or run", command("nodes add") + " NAME=" + Word(addr)}
}

// NotMember returns the advice for a node that is listed in the configuration but isn't a member of
// the cluster. Only the name and address are required; the other arguments may be zero.
func NotMember(name, addr, group, agent, external string, systemPort int) Advice {
	if group != "" {
		addr += "," + group
	}
	line := typed("nodes add", argument(name)+"="+argument(addr))
	if agent != "" {
		line = With(line, Flag("--agent", agent))
	}
	if external != "" {
		line = With(line, Flag("--external", external))
	}
	if systemPort != 0 {
		line = With(line, Flag("--system-port", fmt.Sprint(systemPort)))
	}
	return Advice{"Remove the node from the configuration, or add it to the cluster", line}
}

// SettingDiffers is for a setting of a node or bucket that differs from the configuration. kind is
// "nodes" or "buckets".
func SettingDiffers(kind, name, key, configured string) Advice {
	flag := "--" + strings.ReplaceAll(key, "_", "-")
	return Advice{
		"Edit the configuration to match the cluster, or apply the configured value",
		With(command(kind+" edit", name), Flag(flag, configured)),
	}
}

// KeepQuota returns the advice for an engine that runs with a higher quota than the bucket's
// settings specify, and has too much data for the quota to be lowered.
func KeepQuota(bucket string, bytes uint64) Advice {
	return Advice{
		"Delete documents, or keep the higher quota before the engine restarts",
		With(command("buckets edit", bucket), Flag("--quota", fmt.Sprint((bytes-1)>>20+1, "MiB"))),
	}
}

// ChooseSetting advises choosing a value for a bucket setting that the manager's store doesn't
// record yet. The operator has to choose if the engines report different values, or if some report
// none.
func ChooseSetting(bucket, key, example string) Advice {
	return Advice{"Choose the value before an engine restarts, for example", SettingDiffers("buckets", bucket, key, example).Command}
}

// FailedOver is for a node that was failed over, and is running again or being added again.
func FailedOver(node string) Advice {
	return Advice{"Bring " + node + " back, then rebalance", command("add-back", node)}
}

// Full is the advice for a node that holds vbuckets, but can't accept more data because it has run
// out of memory, or its disk is full or failing.
func Full(node string) Advice {
	return Advice{Text: "Make room on " + node + ": free up or repair its disk, or raise the quota of a bucket that has used up its memory"}
}

// BadDisk is for a node that was failed over, and whose disk is still full or failing.
func BadDisk(node string) Advice {
	return Advice{Text: "Free up space on the disk of " + node + ", or repair or replace the disk. Don't add the node back before that"}
}

// WrongClock is for a node whose engine's clock is wrong.
func WrongClock(node string) Advice {
	return Advice{Text: "Correct the clock of the machine of " + node + ", and keep it synchronised"}
}

// PartlyFailedOver is for a node that still has vbuckets, because its failover was
// refused for them.
func PartlyFailedOver(node string) Advice {
	return Advice{
		"The failover of " + node + " is incomplete. Repeat it, and then rebalance, because durable writes may fail until then",
		failover([]string{node}),
	}
}

// Added advises a rebalance, to move vbuckets to a node that has just joined the cluster.
func Added() Advice { return Advice{"Move vbuckets to it", command("rebalance")} }

// TwoNames is for a KV engine that is a member under several names. spare is a name
// that can be removed.
func TwoNames(spare string) Advice {
	return Advice{"Remove one of the names", command("nodes remove", spare)}
}

// EtcdFull is for an etcd that has reached its quota.
func EtcdFull() Advice {
	return Advice{Text: "To make room in etcd, run this in /etc/shearpin on a manager's machine", Command: "shearpin etcd compact"}
}

// EtcdUnlisted is the advice for an etcd that has more members than the manager's setting
// etcd.endpoints lists.
func EtcdUnlisted() Advice {
	return Advice{
		"Unless a machine is being replaced, list the others, or remove them in /etc/shearpin on a manager's machine",
		command("etcd remove") + " URL",
	}
}

// ScriptNotRun says how to undo a command that was run with --script. Such a command changes the
// cluster folder at once, but leaves the machines to the script. The advice only applies as long as
// the script hasn't changed any machine.
func ScriptNotRun(folder string) Advice {
	return Advice{
		"The folder was prepared for a script that has not changed a machine yet. To undo that",
		With(command("machines cancel"), Flag("--folder", folder)),
	}
}

// OutdatedFolder advises updating the folder that "shearpin init" wrote, when its list of the
// managers' addresses is out of date.
func OutdatedFolder(folder string) Advice {
	return Advice{
		"The managers have changed since this folder was written. Update it",
		With(command("machines update"), Flag("--folder", folder)),
	}
}

// ManagerDown is the advice for a machine whose manager or member of etcd isn't running. host is
// the machine's address, or empty if that isn't known. The recommended command starts both
// services, and has no effect on one that is already running.
func ManagerDown(host string) Advice {
	return Advice{
		"Start the manager and etcd on " + cmp.Or(host, "the missing manager's machine") +
			". If they exit again, their journal says why. For a cluster that init made, enter this there",
		"systemctl start shearpin-etcd shearpin",
	}
}

// MachineLeaving replaces [ManagerDown] and [MachineLost] for a machine that is being retired or
// replaced, and whose services may therefore have been stopped on purpose.
func MachineLeaving(host string) Advice {
	machine := cmp.Or(host, "the missing manager's machine")
	return Advice{Text: "If " + machine + " is being retired or replaced, leave its services stopped. " +
		"Finish the retirement: wait for that command, or repeat it if it was interrupted"}
}

// MachineLost is for a machine whose manager or member of etcd is gone. node is its name, empty if
// that isn't known.
func MachineLost(node string) Advice {
	machine, name := "the missing manager's machine", "NAME"
	if node != "" {
		machine, name = "the machine of "+node, node
	}
	return Advice{
		"If " + machine + " is lost for good, replace it. For a cluster that init made",
		command("machines replace", name) + " NAME=ADDRESS",
	}
}

// MajorityLost advises how to recover when etcd has lost its quorum. The arguments name the lost
// machines; pass "NAME" for one whose name is unknown.
func MajorityLost(names ...string) Advice {
	return Advice{
		"If two of the three managers' machines are lost for good, recover from the third; this shows the loss, and asks first",
		command("machines recover", strings.Join(names, ",")),
	}
}

// TooFewManagers advises adding a third manager. It is for an etcd with only two members, which
// stops if either one is lost.
func TooFewManagers() Advice {
	return Advice{"Add a third manager. For a cluster that init made", command("machines add") + " NAME=ADDRESS"}
}

// Programs.

// RolledBack is for a cluster that has gone back to an older release.
func RolledBack() Advice {
	return Advice{"After a rollback, let all replicas count for durable writes again, as soon as all nodes answer", command("janitor")}
}

// NoManager is for a cluster without a running manager.
func NoManager() Advice { return Advice{"Start a manager", command("serve")} }

// NoConfiguration is for a manager whose configuration file is missing.
func NoConfiguration() Advice { return Advice{"Write an initial configuration", command("init")} }

// Configured is for a configuration file that has just been written.
func Configured(file string) Advice {
	return Advice{"Start the nodes listed in the file, then the manager", With(command("serve"), Flag("--config", file))}
}

// Started is for a cluster whose services have just been started.
func Started() Advice {
	return Advice{"Wait until the cluster works", With(command("wait"), "--healthy")}
}

// NoCertificates is for managers and agents that lack the certificates to authenticate each other.
func NoCertificates() Advice {
	return Advice{"Make them", command("certificates") + " FOLDER --manager NAME --agent NODE"}
}

// And joins the names in nodes for use in a sentence.
func And(nodes []string) string {
	if len(nodes) < 2 {
		return strings.Join(nodes, "")
	}
	return strings.Join(nodes[:len(nodes)-1], ", ") + " and " + nodes[len(nodes)-1]
}

// Once merges texts that differ only in the node's name into one line, which lists the other nodes
// at its end.
func Once(nodes, texts []string) (lines []string) {
	var output []string
	at, others := map[string]int{}, map[string][]string{}
	for i, text := range texts {
		current := strings.ReplaceAll(text, nodes[i], "\x00")
		switch _, known := at[current]; {
		case slices.Contains(output, text): // it names all nodes
		case known:
			others[current] = append(others[current], nodes[i])
		default:
			at[current] = len(lines)
			lines = append(lines, text)
		}
		output = append(output, text)
	}
	for current, nodes := range others {
		lines[at[current]] += "; the same for " + And(nodes)
	}
	return lines
}
