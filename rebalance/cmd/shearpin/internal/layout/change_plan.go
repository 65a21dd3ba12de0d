package layout

import (
	"fmt"
	"slices"
	"strings"
)

// ChangePlan makes the machines match the description, after [Cluster.Alter]. Each step leaves a working cluster.
func (c *Cluster) ChangePlan(dir string) *Plan {
	change, p := c.Change, &Plan{command: c.changeCommand(), resumes: c.resumes}
	arriving := c.named(slices.Concat(change.Joining, change.Promoted))
	c.checks(p, dir, arriving)
	c.begin(p)
	c.recoverFirst(p, dir)
	if len(c.stayingManagers()) > 0 {
		c.moveTimers(p)
	}
	c.removeReplaced(p, dir)
	for _, h := range arriving {
		p.add("Start the engine and the agent of "+h.Name, withFiles(dir, h, "install_files; start shearpin-engine shearpin-agent"))
	}
	if len(c.stayingManagers()) == 0 {
		c.moveOnlyManager(p)
		c.moveTimers(p)
	}
	c.join(p, c.named(change.Joining))
	if old := leavingNames(c.withoutSuccessor()); old != "" && !change.allLost() {
		p.add("Take out "+old, onManager("shearpin nodes retire", old))
	}
	if c.Managers > 1 {
		c.changeEtcd(p, dir)
	}
	for _, l := range c.withoutSuccessor() {
		p.clearMachine(l)
	}
	c.changeManagers(p, dir)
	p.rebalance()
	if len(change.Leaving) > 0 {
		p.Notes = append(p.Notes, "A node that leaves hands over its data if it is up, and is failed over if it is down.")
	}
	if change.changesManagers() {
		p.add("Wait for all managers", onManager("shearpin wait --managers"))
		p.Notes = append(p.Notes, "The managers restart, so the cluster has no leader for a few seconds. Clients keep working.")
	}
	if change.Recovery != nil {
		c.concludeRecovery(p)
	}
	if managers := len(c.managers()); managers < c.Managers {
		p.Notes = append(p.Notes, fmt.Sprintf(
			"warning: only %d of %d managers are left, and losing any of their machines stops them all. The next machine that you add gets a manager.", managers, c.Managers))
	}
	p.Notes = append(p.Notes, c.backupNotes()...)
	if c.extends != "" {
		p.Notes = append(p.Notes, "This also finishes the change that was interrupted: "+c.extends)
	}
	c.conclude(p, "echo", change.ID, ">", privatePath(dir, finished)+";")
	return p
}

func (c *Cluster) checks(p *Plan, dir string, arriving []Host) {
	// The names and addresses in an earlier script may belong to other machines by now.
	p.require("Check that this is the latest change", locally("grep -q", c.Change.ID, privatePath(dir, description)),
		"The machines have been changed since this script was written. Run the latest script.")
	c.claim(p, dir, c.named(c.Change.Joining), c.Change.Leaving)
	for _, h := range c.presumedDown {
		p.require("Check that "+h.Name+" is down", locally("! is_up", h.Address, "|| exit 1"), h.Name+" is up, and "+unfinished(c.extends).Error(),
			Condition{Command: locally(`[ -n "$undoable" ]`)}) // once the change has begun, the machine may come back
	}
	staying := c.stayingManagers()
	if len(staying) == 0 {
		staying = c.managers()
	}
	if c.Change.changesManagers() {
		p.requireUp("the managers are about to change", staying...)
	}
	p.chooseManager("true", staying)
	var versions []Command
	for _, h := range staying {
		versions = append(versions, on(h, "member_version"))
	}
	for _, h := range arriving {
		c.checkPackages(p, h)
		if c.hasEtcd(h) && !c.Change.IntoEtcd { // etcd runs at the minor version of its oldest member, and nothing older can join
			p.check("Check that the etcd of "+h.Name+" is new enough to join", on(h, "require_etcd $(sort -V)").reading(versions...))
		}
		check := []string{"check_files"}
		for _, l := range c.Change.Leaving {
			if slices.Contains(c.successors(l), h) { // the retired host may still be installed on this machine
				check = append(check, l.Key)
			}
		}
		p.check("Check the configuration of "+h.Name, withFiles(dir, h, strings.Join(check, " ")+"; [ -e cluster.yaml ] || check_manager $files"))
	}
	for _, h := range c.managers() {
		p.check("Check the release on "+h.Name, on(h, `can_relist || fail "upgrade Shearpin first"`), isUp(h))
	}
	// A repeat isn't checked, because successors may have the old names by then. The release 6da424b9 has no such check.
	if c.unfinished && c.Change.Recovery == nil && len(c.Change.Leaving) > 0 && len(c.stayingManagers()) > 0 {
		old := leavingNames(c.Change.Leaving)
		p.check("Check that the cluster can take out "+old, onManager("! shearpin nodes retire --help | grep -q -e --check || shearpin nodes retire --check", old),
			Condition{Command: locally("is_first_attempt")})
	}
	if c.recovers() { // the forecast may have been made long ago
		c.requireGone(p, Condition{Command: c.untouched().Command})
	}
}

// removeReplaced removes the retired hosts whose name or address is reused. The steps are skipped once the successor has its files, or they would remove it.
func (c *Cluster) removeReplaced(p *Plan, dir string) {
	var later Plan
	for _, l := range c.Change.Leaving {
		var pending []Condition
		addresses := []string{l.Address}
		for _, h := range c.successors(l) {
			pending = append(pending, Condition{withFiles(dir, h, "! same agent.key"), "the new " + h.Name + " is not set up yet"})
			addresses = append(addresses, h.Address) // the old machine may have been given the new address
		}
		if len(pending) == 0 {
			continue
		}
		if !c.Change.allLost() {
			p.add("Mark the old "+l.Name+" to leave first", locally(`retiring="$retiring`, l.Name+`"`), pending...)
		}
		if l.Manager {
			later.add("Remove the old "+l.Name+" from etcd", removeMembers(l.host().peerURL()), pending...)
		}
		for _, l.Address = range slices.Compact(addresses) {
			later.clearMachine(l)
		}
	}
	if len(later.Steps) > 0 && !c.Change.allLost() { // nodes that are down have to be failed over together
		p.add("Take out the old nodes", locally(`on_manager "shearpin nodes retire $retiring`, leavingNames(c.withoutSuccessor())+`"`),
			Condition{locally(`[ -n "$retiring" ]`), "one is marked"})
	}
	p.Steps = append(p.Steps, later.Steps...)
}

func (l Leaving) name() string { return l.Name }

func (l Leaving) host() Host { return Host{Name: l.Name, Address: l.Address} }

// stillThere is true if the retired host is up, and no successor has taken its address.
func (l Leaving) stillThere() []Condition {
	return []Condition{{locally("up_or_gone", l.Address), "it is up"}, {on(l.host(), "has_key", l.Key), "still has the old " + l.Name}}
}

// isThere is like stillThere, but prints nothing, and isn't shown in the plan.
func (l Leaving) isThere() []Condition {
	return []Condition{{Command: locally("is_up", l.Address)}, {Command: on(l.host(), "has_key", l.Key)}}
}

func (p *Plan) clearMachine(l Leaving) {
	p.add("Stop the services on "+l.Address+" and set its files aside", on(l.host(), "clear_machine", l.Address), l.stillThere()...)
}

// retiredManagers returns the retired hosts that had a manager, and so may have had backup timers. It returns none once the change is finished.
func (c *Cluster) retiredManagers() []Leaving {
	return slices.DeleteFunc(slices.Clone(c.Change.Leaving), func(l Leaving) bool { return !l.Manager || !c.unfinished })
}

// moveTimers gives the backup timers of retired hosts to the first manager. A machine that is gone can't be asked, so it is assumed to have had the
// timer if the cluster has been backed up, but no other machine has one.
func (c *Cluster) moveTimers(p *Plan) {
	first := c.Hosts[0]
	var asked []string
	for _, l := range c.retiredManagers() {
		there := l.isThere()
		take := on(first, "take_timers").reading(on(l.host(), "pack_timers"))
		p.add("Move the backup timer of the old "+l.Name+" to "+first.Name, locally(take.shell()+";", on(l.host(), "stop $(timers)").shell()),
			append(there, Condition{on(l.host(), "has_timers"), "it has one"})...)
		asked = append(asked, allTrue(there))
	}
	if len(asked) == 0 {
		return
	}
	conditions := []Condition{{locally("! {", strings.Join(asked, " && ")+"; }"), "an old machine is gone"}}
	for _, h := range c.managers() {
		if h == first || slices.Contains(c.stayingManagers(), h) {
			conditions = append(conditions, Condition{Command: on(h, "! has_timers")})
		}
	}
	p.add("Enable the backup timer on "+first.Name, on(first, "start shearpin-backup.timer"),
		append(conditions, Condition{on(first, "had_backups"), "the cluster has had backups, but has no timer left"})...)
}

func (c *Cluster) backupNotes() (notes []string) {
	for _, l := range c.retiredManagers() {
		notes = append(notes, fmt.Sprintf("If the old %s made the nightly backups, %s takes over and needs room for them. "+
			"The old backups stay in /var/lib/shearpin*-backup on %s.", l.Name, c.Hosts[0].Name, l.Address))
	}
	return notes
}

// moveOnlyManager adds a single step, because no manager runs between its parts.
func (c *Cluster) moveOnlyManager(p *Plan) {
	const hasStore = "test -e /var/lib/shearpin/shearpin.db"
	var parts []string
	successor := c.Hosts[0]
	for _, l := range slices.Backward(c.Change.Leaving) { // the manager that was retired last has the newest store
		if l.Manager {
			pack := on(l.host(), "tar -c -f - cluster.yaml -C /var/lib/shearpin shearpin.db")
			stop := Step{Command: on(l.host(), "stop shearpin"), If: l.stillThere()}
			take := Step{Command: on(successor, "take_store", l.Name).reading(pack), If: append(l.stillThere(), Condition{Command: on(l.host(), hasStore)})}
			parts = append(parts, stop.guarded()+";", take.guarded()+";")
		}
	}
	start := on(successor, hasStore, `|| fail "`+successor.Address, `has no store. Restore it there: see the runbook \"The only manager is lost\"."; start shearpin`)
	p.add("Move the only manager and its store to "+successor.Name, locally(append(parts, start.shell())...))
}

func removeMembers(args ...string) Command {
	return onManager("lock; ! uses_etcd || shearpin etcd remove", strings.Join(args, " "))
}

// changeEtcd removes dead members before it adds new ones, and working members afterwards, to keep as many members working as possible.
func (c *Cluster) changeEtcd(p *Plan, dir string) {
	if c.Change.IntoEtcd { // until the store has moved, etcd is unused, and each attempt starts with an empty one
		inFile := Condition{on(c.Hosts[0], "! uses_etcd"), "the store is still in a file"}
		for _, h := range c.managers() {
			p.add("Prepare an empty etcd on "+h.Name, withFiles(dir, h, "stop shearpin-etcd; set_aside /var/lib/shearpin-etcd; mv $files/etcd* ."), inFile)
		}
		for _, h := range c.managers() {
			p.add("Start etcd on "+h.Name, on(h, "start shearpin-etcd"), inFile)
		}
		p.add("Move the store into etcd", withFiles(dir, c.Hosts[0], "move_store > /dev/null"), inFile)
	}
	var old []string
	for _, l := range c.withoutSuccessor() {
		if l.Manager {
			old = append(old, l.host().peerURL())
		}
	}
	if len(old) > 0 {
		p.add("Remove the old members of etcd that are down", removeMembers(append(old, "--down")...))
	}
	for _, h := range c.named(c.Change.Promoted) {
		p.add("Add "+h.Name+" to etcd as a learner", on(h, "shearpin etcd join"))
		p.add("Start etcd on "+h.Name, on(h, "start shearpin-etcd"))
		p.add("Give "+h.Name+" a vote in etcd", on(h, "shearpin etcd promote"))
	}
	if len(old) > 0 {
		p.add("Remove the other old members of etcd", removeMembers(old...))
	}
}

func (c *Cluster) changeManagers(p *Plan, dir string) {
	if !c.Change.changesManagers() {
		c.listNodes(p, dir, c.Change.nodes())
		return
	}
	for _, h := range c.managers() {
		p.add("Update the lists of nodes and managers on "+h.Name, withFiles(dir, h, "list_managers", strings.Join(c.Change.nodes(), " ")))
	}
	for _, h := range slices.Concat(c.named(c.Change.Promoted), c.stayingManagers()) { // new ones first, so that one can take over
		p.add("Restart the manager on "+h.Name, on(h, "systemctl --quiet enable shearpin; systemctl restart shearpin"))
	}
}

// named returns the hosts with these names, each once.
func (c *Cluster) named(wanted []string) (hosts []Host) {
	for i, name := range wanted {
		if at := slices.Index(Names(c.Hosts), name); at >= 0 && !slices.Contains(wanted[:i], name) {
			hosts = append(hosts, c.Hosts[at])
		}
	}
	return hosts
}

func (c *Cluster) withoutSuccessor() []Leaving {
	return slices.DeleteFunc(slices.Clone(c.Change.Leaving), func(l Leaving) bool { return len(c.successors(l)) > 0 })
}

func leavingNames(leaving []Leaving) string { return strings.Join(texts(leaving, Leaving.name), " ") }

// peerURL is quoted, because of the brackets of an IPv6 address.
func (h Host) peerURL() string { return `"https://` + h.at(peerPort) + `"` }
