package deploy

import (
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

const etcdData = "/var/lib/shearpin-etcd"

func (c Planner) recoverStore(args string) string {
	if backup := c.Change.Recovery.Backup; backup != "" {
		args += " --backup=" + advice.Word(backup)
	}
	return "shearpin store recover " + args + " " + strings.Join(layout.Names(c.Survivors()), " ")
}

// ForecastPlan checks that a recovery is necessary and possible, and prints what it would lose. It changes nothing, and comes before folder.Write.
func (c Planner) ForecastPlan() *Plan {
	p, manager := &Plan{}, c.Hosts[0]
	p.add(compareFolder, c.compare("", c.Named(c.Change.Joining), c.Change.Leaving))
	c.requireGone(p)
	for _, h := range c.Named(c.Change.Joining) {
		c.checkPackages(p, h)
		p.check("Check that "+h.Name+" is unused", on(h, `[ ! -e agent.key ] || fail "it has been set up before: reinstall it, or name it as lost"`))
	}
	for _, h := range c.Survivors() {
		p.check("Check the survivor "+h.Name, on(h, "require_node; check_password"))
	}
	p.check("Find out what is left", on(manager,
		`shearpin store recover --help > /dev/null 2>&1 || fail "install the new package of Shearpin there first";`, c.recoverStore("--check "+etcdData)))
	return p
}

// requireGone stops the plan if a machine that was declared lost answers.
func (c Planner) requireGone(p *Plan, conditions ...Condition) {
	for _, l := range c.Change.Leaving {
		p.require("Check that the old "+l.Name+" is gone", on(l.Host(), "! has_key", l.Key),
			l.Name+" is not lost: its machine answers. Start its services to keep its data, or else turn it off.",
			append(slices.Clip(conditions), Condition{locally("is_up", l.Address), "it is up"})...)
	}
}

// oldEtcd is the folder in which the survivor's etcd data is set aside.
func oldEtcd(r *layout.Recovery) string { return etcdData + "/.lost." + r.ID }

func (c Planner) untouched() Condition {
	return Condition{on(c.Hosts[0], "test ! -e", oldEtcd(c.Change.Recovery)), "that is still to do"}
}

// recoverFirst adds the steps that give the cluster a leader again, if the change is an unfinished recovery.
func (c Planner) recoverFirst(p *Plan) {
	if !c.IsRecovering() {
		return
	}
	manager, old := c.Hosts[0], oldEtcd(c.Change.Recovery)
	// New nodes may have the names of the lost ones, so the store must never be recovered a second time.
	pending := Condition{on(manager, "test ! -e", old+"/recovered"), "the store is not recovered yet"}
	p.add("Stop the manager and etcd on "+manager.Name+", and set etcd's data aside", on(manager,
		"stop shearpin shearpin-etcd; mkdir -p", old+".new; cd", etcdData+"; [ ! -e member ] || mv member", old+".new; mv", old+".new", old+"; sync"),
		c.untouched())
	for _, h := range c.Survivors() {
		p.add("Give the engine of "+h.Name+" a new password", withFiles(c.dir, h,
			"replace shearpin-agent password; restart_outdated shearpin-agent; await_engine; [ ! -e second.password ] || drop_second_password"), pending)
	}
	p.add("Give etcd on "+manager.Name+" a new CA", withFiles(c.dir, manager, `replace "" etcd-ca.pem etcd.pem etcd.key`), pending)
	p.add("Start a new etcd on "+manager.Name+" alone", on(manager,
		"list_members; start shearpin-etcd; await_etcd").with(privatePath(c.dir, layout.SoleMember)), pending)
	p.add("Recover the store, and fail the lost nodes over", on(manager, c.recoverStore(old)+"; touch", old+"/recovered; sync"), pending)
	p.add("Start the manager on "+manager.Name, on(manager, "start shearpin; shearpin wait --idle > /dev/null"))
	p.add("Record that the cluster has a leader again", locally("touch", privatePath(c.dir, layout.SoleMember+"/"+layout.Finished)))
}

// concludeRecovery replaces the notes of an ordinary replacement, and shows the loss at the end.
func (c Planner) concludeRecovery(p *Plan) {
	p.add("Show what was lost", onManager("shearpin status"))
	p.Notes = []string{
		"By going on, you confirm that these machines are off, and that you will erase their disks before they start again: " + leavingNames(c.Change.Leaving) + ".",
		"Their data can't be brought back afterwards. The recovered cluster refuses them, but can't stop them: two of them can form the old cluster",
		"again, and serve clients that reach them. Those clients' writes are lost. For 30 days, status reports a lost machine that answers.",
	}
	if len(c.Hosts) == 1 {
		p.Notes = append(p.Notes, "warning: with one node, durable writes to buckets with replicas fail until you add a machine.")
	}
}
