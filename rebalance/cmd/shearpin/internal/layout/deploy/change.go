package deploy

import (
	"fmt"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
)

// ChangePlan returns the plan that makes the machines match the cluster's description after
// [layout.Cluster.Alter]. Each step leaves a working cluster.
func (pl Planner) ChangePlan() *Plan {
	change, p := pl.Change, &Plan{command: pl.ChangeCommand(), resumes: pl.Request.Resumes}
	arriving := pl.Named(slices.Concat(change.Joining, change.Promoted))
	pl.checks(p, arriving)
	pl.begin(p)
	pl.recoverFirst(p)
	if len(pl.StayingManagers()) > 0 {
		p.recordReplacement()
		pl.moveTimers(p)
	}
	pl.removeReplaced(p)
	for _, h := range arriving {
		p.add("Start the engine and the agent of "+h.Name, withInherited(h, "install_files; start shearpin-engine shearpin-agent"))
	}
	if len(pl.StayingManagers()) == 0 {
		pl.moveOnlyManager(p)
		p.recordReplacement()
		pl.moveTimers(p)
	}
	pl.join(p, pl.Named(change.Joining))
	if old := leavingNames(pl.WithoutSuccessor()); old != "" && !change.AllLost() {
		p.add("Take out "+old, onManager("retire_nodes", old))
	}
	if pl.Managers > 1 {
		pl.changeEtcd(p)
	}
	for _, l := range pl.WithoutSuccessor() {
		p.clearMachine(l)
	}
	pl.changeManagers(p)
	if change.Recovery == nil {
		p.rebalance()
	} else { // the operator has accepted the forecast of the losses
		p.add("Wait for a leader, and for all nodes", onManager(awaitAgents))
		p.add("Rebalance", onManager("shearpin rebalance --allow-loss"))
	}
	if len(change.Leaving) > 0 {
		p.Notes = append(p.Notes, "A node that leaves is rebalanced out if it is up, and failed over if it is down.",
			"If it is down, the changes that only it has are lost.")
	}
	if change.ChangesManagers() {
		p.add("Wait for all managers", onManager("shearpin wait --managers"))
		p.Notes = append(p.Notes, "The managers restart, so the cluster has no leader for a few seconds. Clients keep working.")
	}
	if change.Recovery != nil {
		pl.concludeRecovery(p)
	}
	if managers := len(pl.ManagerHosts()); managers < pl.Managers {
		p.Notes = append(p.Notes, fmt.Sprintf(
			"warning: only %d of %d managers are left, and losing any of their machines stops them all. "+
				"The next machine that you add gets a manager.", managers, pl.Managers))
	}
	p.Notes = append(p.Notes, pl.backupNotes()...)
	if pl.Request.Extends != "" {
		p.Notes = append(p.Notes, "This also finishes the change that was interrupted: "+pl.Request.Extends)
	}
	if pl.startsOver() {
		p.Notes = append(p.Notes, "warning: the same command has already finished. This plan replaces the machines a second time.")
	}
	p.add("Let machines get permission to reboot again", onManager("shearpin machines record-replacement --finished"))
	pl.conclude(p, "echo", change.ID, ">", privatePath(pl.dir, layout.Finished)+";")
	return p
}

// recordReplacement adds a step that tells the managers that machines are being replaced. Until the
// replacement ends, the managers deny any machine's request for permission to reboot.
//
// If the step fails, the plan only prints a warning, because the managers may be unable to write to
// their store until the machines have been replaced.
func (p *Plan) recordReplacement() {
	p.add("Keep other machines from getting permission to reboot", onManager("shearpin machines record-replacement 2> /dev/null ||",
		`echo "warning: the managers could not record the change. Patch no machine until it is finished." >&2`))
}

// startsOver reports whether the operator has repeated a finished replacement, and would thereby
// replace the new machines too. That can happen if the new machines took the names of the old ones.
//
// The plan warns about this, because the operator may believe that the first run was interrupted,
// and only want to resume it.
func (pl Planner) startsOver() bool { return pl.Request.Follows == pl.ChangeCommand() }

func (pl Planner) checks(p *Plan, arriving []layout.Host) {
	// Refuse to run a script that was generated for an earlier change, because its host names and
	// addresses may refer to other machines by now.
	p.require("Check that this is the latest change", locally("grep -q", pl.Change.ID, privatePath(pl.dir, layout.Description)),
		"The machines have been changed since this script was written. Run the latest script.")
	pl.claim(p, pl.Named(pl.Change.Joining), pl.Change.Leaving)
	for _, h := range pl.Request.PresumedDown {
		p.require("Check that "+h.Name+" is down", locally("! is_up", h.Address,
			"|| exit 1"), h.Name+" is up, and "+layout.FinishFirst(pl.Request.Extends).Error(),
			Condition{Command: locally(`[ -n "$undoable" ]`)}) // once the change has begun, the machine may come back
	}
	staying := pl.StayingManagers()
	if len(staying) == 0 {
		staying = pl.ManagerHosts()
	}
	if pl.Change.ChangesManagers() {
		p.requireUp("the managers are about to change", staying...)
	}
	p.chooseManager("true", staying)
	pl.chooseDonor(p, arriving)
	var versions []Command
	for _, h := range staying {
		versions = append(versions, on(h, "member_version"))
	}
	for _, h := range arriving {
		pl.checkPackages(p, h)
		if pl.HasEtcd(h) && !pl.Change.IntoEtcd { // etcd runs at the minor version of its oldest member, and nothing older can join
			p.check("Check that the etcd of "+h.Name+" is new enough to join",
				on(h, `require_etcd "$(sort -V | head -n 1)"`).reading(versions...))
		}
		check := []string{"check_files"}
		for _, l := range pl.Change.Leaving {
			if slices.Contains(pl.Successors(l), h) { // the retired host may still be installed on this machine
				check = append(check, l.Key)
			}
		}
		p.check("Check the configuration of "+h.Name,
			withInherited(h, strings.Join(check, " ")+`; [ -e cluster.yaml ] || check_manager "$files"`))
	}
	// Do a dry run of retiring the nodes, so that the plan fails early if the manager would refuse.
	// Only the first attempt at the change can do that, because later the retired nodes' names may
	// already belong to their replacements.
	if pl.IsUnfinished() && pl.Change.Recovery == nil && len(pl.Change.Leaving) > 0 && len(pl.StayingManagers()) > 0 {
		old := leavingNames(pl.Change.Leaving)
		p.check("Check that the cluster can take out "+old,
			onManager("retire_nodes --check", old),
			Condition{Command: locally("is_first_attempt")})
	}
	// A recovery requires that the lost machines stay down. [Planner.ForecastPlan] has checked
	// that, but possibly long ago, so check again.
	if pl.IsRecovering() {
		pl.requireGone(p, Condition{Command: pl.untouchedCondition().Command})
	}
}

// removeReplaced adds the steps that remove those retired hosts whose name or address is being
// given to a new host.
//
// The steps are skipped if an earlier run has already set up the new host. By then the name or
// address refers to the new host, so they would remove the wrong one.
func (pl Planner) removeReplaced(p *Plan) {
	var later Plan
	for _, l := range pl.Change.Leaving {
		var pending []Condition
		addresses := []string{l.Address}
		for _, h := range pl.Successors(l) {
			pending = append(pending, Condition{withFiles(pl.dir, h, "! same agent.key"), "the new " + h.Name + " is not set up yet"})
			addresses = append(addresses, h.Address) // the old machine may have been given the new address
		}
		if len(pending) == 0 {
			continue
		}
		if !pl.Change.AllLost() {
			p.add("Mark the old "+l.Name+" to leave first", locally(`retiring="$retiring`, l.Name+`"`), pending...)
		}
		if l.Manager {
			later.add("Remove the old "+l.Name+" from etcd", removeMembers(peerURL(l.Host())), pending...)
		}
		for _, l.Address = range slices.Compact(addresses) {
			later.clearMachine(l)
		}
	}
	if len(later.Steps) > 0 && !pl.Change.AllLost() { // nodes that are down have to be failed over together
		p.add("Take out the old nodes", locally(`on_manager "retire_nodes $retiring`, leavingNames(pl.WithoutSuccessor())+`"`),
			Condition{locally(`[ -n "$retiring" ]`), "one is marked"})
	}
	p.Steps = append(p.Steps, later.Steps...)
}

// stillThere returns the conditions for a step that runs on a retired host's machine: the machine
// must be up, and must still have that host's agent key. The second condition protects a new host
// that has since been set up at the same address.
func stillThere(l layout.Leaving) []Condition {
	return []Condition{{locally("up_or_gone", l.Address), "it is up"}, {on(l.Host(), "has_key", l.Key), "still has the old " + l.Name}}
}

// isThere returns conditions that hold if a retired host is up and still has its agent key. Unlike
// those from [stillThere], they don't appear in the list of steps, and don't warn that a machine
// was skipped.
func isThere(l layout.Leaving) []Condition {
	return []Condition{{Command: locally("is_up", l.Address)}, {Command: on(l.Host(), "has_key", l.Key)}}
}

func (p *Plan) clearMachine(l layout.Leaving) {
	p.add("Stop the services on "+l.Address+" and set its files aside", on(l.Host(), "clear_machine", l.Address), stillThere(l)...)
}

// retiredManagers returns the managers' hosts that the current change is retiring, or nothing if
// that change has finished. Only managers' hosts can have a systemd timer for backups.
func (pl Planner) retiredManagers() []layout.Leaving {
	return slices.DeleteFunc(slices.Clone(pl.Change.Leaving), func(l layout.Leaving) bool { return !l.Manager || !pl.IsUnfinished() })
}

// moveTimers adds steps that keep scheduled backups running when a manager's host is retired. They
// move that host's systemd backup timer to the first manager's host.
//
// If the retired machine is unreachable, there is no way to see whether it had a timer. The plan
// then enables the timer if the cluster has been backed up before, and no remaining machine has
// one.
func (pl Planner) moveTimers(p *Plan) {
	first := pl.Hosts[0]
	var asked []string
	for _, l := range pl.retiredManagers() {
		present := isThere(l)
		take := on(first, "take_timers").reading(on(l.Host(), "pack_timers"))
		p.add("Move the backup timer of the old "+l.Name+" to "+first.Name,
			locally(take.shell()+";", on(l.Host(), "for_timers stop").shell()),
			append(present, Condition{on(l.Host(), "has_timers"), "it has one"})...)
		asked = append(asked, allTrue(present))
	}
	if len(asked) == 0 {
		return
	}
	conditions := []Condition{{locally("! {", strings.Join(asked, " && ")+"; }"), "an old machine is gone"}}
	for _, h := range pl.ManagerHosts() {
		if h == first || slices.Contains(pl.StayingManagers(), h) {
			conditions = append(conditions, Condition{Command: on(h, "! has_timers")})
		}
	}
	p.add("Enable the backup timer on "+first.Name, on(first, "start shearpin-backup.timer"),
		append(conditions, Condition{
			locally("says_yes had_backups", first.Address), "the cluster has had backups, but has no timer left",
		})...)
}

func (pl Planner) backupNotes() (notes []string) {
	for _, l := range pl.retiredManagers() {
		notes = append(notes, fmt.Sprintf("If the old %s made the nightly backups, %s takes over and needs room for them. "+
			"The old backups stay in /var/lib/shearpin*-backup on %s.", l.Name, pl.Hosts[0].Name, l.Address))
	}
	return notes
}

// moveOnlyManager adds the step that moves the cluster's only manager, with its store, to another
// host. Stopping the old manager, copying the store and starting the new manager are all one step,
// because the cluster has no manager in between, and every step must leave a working cluster.
func (pl Planner) moveOnlyManager(p *Plan) {
	const hasStore = "test -e /var/lib/shearpin/shearpin.db"
	var parts []string
	successor := pl.Hosts[0]
	for _, l := range slices.Backward(pl.Change.Leaving) { // the manager that was retired last has the newest store
		if l.Manager {
			pack := on(l.Host(), "tar -c -f - cluster.yaml -C /var/lib/shearpin shearpin.db")
			stop := Step{Command: on(l.Host(), "stop shearpin"), If: stillThere(l)}
			take := Step{
				Command: on(successor, "take_store", l.Name).reading(pack),
				If:      append(stillThere(l), Condition{Command: on(l.Host(), hasStore)}),
			}
			parts = append(parts, stop.guardedShell()+";", take.guardedShell()+";")
		}
	}
	// Start the manager on the new host. If the store couldn't be copied there, fail and point the
	// operator to the runbook. Before failing, wait for the host's engine to start, because the
	// runbook's commands need it.
	start := on(successor, hasStore, `|| { await_engine || true; fail "`+successor.Address,
		`has no store. Restore it there: see the runbook \"The only manager is lost\"."; }; start shearpin`)
	p.add("Move the only manager and its store to "+successor.Name, locally(append(parts, start.shell())...))
}

func removeMembers(args ...string) Command {
	return onManager("lock; ! uses_etcd || shearpin etcd remove", strings.Join(args, " "))
}

// changeEtcd adds the steps that change etcd's membership. To keep as many members working as
// possible, they run in this order:
//
//  1. Remove the retired members that are down.
//  2. Add the new members.
//  3. Remove the retired members that are still up.
func (pl Planner) changeEtcd(p *Plan) {
	if pl.Change.IntoEtcd { // until the store has moved, etcd is unused, and each attempt starts with an empty one
		inFile := Condition{on(pl.Hosts[0], "! uses_etcd"), "the store is still in a file"}
		for _, h := range pl.ManagerHosts() {
			p.add("Prepare an empty etcd on "+h.Name,
				withFiles(pl.dir, h, `stop shearpin-etcd; set_aside /var/lib/shearpin-etcd; mv "$files"/etcd* .`), inFile)
		}
		for _, h := range pl.ManagerHosts() {
			p.add("Start etcd on "+h.Name, on(h, "start shearpin-etcd"), inFile)
		}
		p.add("Move the store into etcd", withFiles(pl.dir, pl.Hosts[0], "move_store > /dev/null"), inFile)
	}
	var old []string
	for _, l := range pl.WithoutSuccessor() {
		if l.Manager {
			old = append(old, peerURL(l.Host()))
		}
	}
	if len(old) > 0 {
		p.add("Remove the old members of etcd that are down", removeMembers(append(old, "--down")...))
	}
	for _, h := range pl.Named(pl.Change.Promoted) {
		p.add("Add "+h.Name+" to etcd as a learner", on(h, "shearpin etcd join"))
		p.add("Start etcd on "+h.Name, on(h, "start shearpin-etcd"))
		p.add("Give "+h.Name+" a vote in etcd", on(h, "shearpin etcd promote"))
	}
	if len(old) > 0 {
		p.add("Remove the other old members of etcd", removeMembers(old...))
	}
}

func (pl Planner) changeManagers(p *Plan) {
	if !pl.Change.ChangesManagers() {
		pl.listNodes(p, pl.Change.Nodes())
		return
	}
	for _, h := range pl.ManagerHosts() {
		if pl.HasEtcd(h) {
			p.add("Tell "+h.Name+" which managers are retired", on(h, "retire_managers").reading(locally("retired_certificates")))
		}
		p.add("Update the lists of nodes and managers on "+h.Name,
			withFiles(pl.dir, h, "list_managers", strings.Join(pl.Change.Nodes(), " ")))
	}
	for _, h := range slices.Concat(pl.Named(pl.Change.Promoted), pl.StayingManagers()) { // new ones first, so that one can take over
		p.add("Restart the manager on "+h.Name, on(h, "systemctl --quiet enable shearpin; systemctl restart shearpin"))
	}
}

func leavingNames(leaving []layout.Leaving) string {
	return strings.Join(layout.Texts(leaving, func(l layout.Leaving) string { return l.Name }), " ")
}

// peerURL returns the etcd peer URL of h. It is quoted for the shell, because an IPv6 address
// contains brackets.
func peerURL(h layout.Host) string { return `"https://` + h.At(layout.PeerPort) + `"` }
