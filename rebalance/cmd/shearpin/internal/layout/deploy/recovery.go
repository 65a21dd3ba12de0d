package deploy

import (
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

const etcdData = "/var/lib/shearpin-etcd"

func (pl Planner) recoverStore(args string) string {
	if backup := pl.Change.Recovery.Backup; backup != "" {
		args += " --backup=" + advice.Word(backup)
	}
	return "shearpin store recover " + args + " " + strings.Join(layout.Names(pl.Survivors()), " ")
}

// ForecastPlan returns a read-only plan that previews a recovery from the loss of etcd's quorum. It
// checks that a recovery is necessary and possible, and prints which data would be lost.
//
// Run it before folder.Write, which gives the operator's folder a new engine password that the
// machines don't have yet.
func (pl Planner) ForecastPlan() *Plan {
	p, manager := &Plan{}, pl.Hosts[0]
	p.add(compareFolder, pl.compare("", pl.Named(pl.Change.Joining), pl.Change.Leaving))
	pl.requireGone(p)
	for _, h := range pl.Named(pl.Change.Joining) {
		pl.checkPackages(p, h)
		p.check("Check that "+h.Name+" is unused",
			on(h, `[ ! -e agent.key ] || fail "it has been set up before: reinstall it, or name it as lost"`))
	}
	for _, h := range pl.Survivors() {
		p.check("Check the survivor "+h.Name, on(h, "require_node; check_password"))
	}
	p.check("Find out what is left", on(manager, pl.recoverStore("--check "+etcdData)))
	return p
}

// requireGone adds checks that stop the plan if a machine that the operator has declared lost still
// responds. The checks only run if the given conditions hold.
func (pl Planner) requireGone(p *Plan, conditions ...Condition) {
	remedy := "Start its services to keep its data, or else turn it off."
	if pl.startsOver() {
		remedy = "The same recovery has already finished, and this is its new machine: leave it running."
	}
	for _, l := range pl.Change.Leaving {
		p.require("Check that the old "+l.Name+" is gone", on(l.Host(), "! has_key", l.Key),
			l.Name+" is not lost: its machine answers. "+remedy,
			append(slices.Clip(conditions), Condition{locally("is_up", l.Address), "it is up"})...)
	}
}

// oldEtcd returns the directory, on the surviving manager's machine, to which the recovery r moves
// the old etcd data before it starts a new etcd.
func oldEtcd(r *layout.Recovery) string { return etcdData + "/.lost." + r.ID }

func (pl Planner) untouchedCondition() Condition {
	return Condition{on(pl.Hosts[0], "test ! -e", oldEtcd(pl.Change.Recovery)), "that is still to do"}
}

// recoverFirst adds the steps that give the cluster a leader again, if the change is an unfinished
// recovery.
func (pl Planner) recoverFirst(p *Plan) {
	if !pl.IsRecovering() {
		return
	}
	manager, old := pl.Hosts[0], oldEtcd(pl.Change.Recovery)
	// Recover the store only once, even if the plan is run again. That step includes a failover of
	// the lost nodes, and by a later run their names may belong to their replacements.
	pending := Condition{on(manager, "test ! -e", old+"/recovered"), "the store is not recovered yet"}
	p.add("Stop the manager and etcd on "+manager.Name+", and set etcd's data aside", on(manager,
		"stop shearpin shearpin-etcd; mkdir -p", old+".new; cd", etcdData+
			"; [ ! -e member ] || mv member", old+".new; mv", old+".new", old+"; sync"),
		pl.untouchedCondition())
	for _, h := range pl.Survivors() {
		p.add("Give the engine of "+h.Name+" a new password", withFiles(pl.dir, h,
			"replace shearpin-agent password; restart_outdated shearpin-agent; "+
				"await_engine; [ ! -e second.password ] || drop_second_password"), pending)
	}
	p.add("Give etcd on "+manager.Name+" a new CA", withFiles(pl.dir, manager, `replace "" etcd-ca.pem etcd.pem etcd.key`), pending)
	p.add("Start a new etcd on "+manager.Name+" alone", on(manager,
		"list_members; start shearpin-etcd; await_etcd").with(privatePath(pl.dir, layout.SoleMember)), pending)
	p.add("Recover the store, and fail the lost nodes over", on(manager, pl.recoverStore(old)+"; touch", old+"/recovered; sync"), pending)
	p.add("Start the manager on "+manager.Name, on(manager, "start shearpin; shearpin wait --idle > /dev/null"))
	p.add("Record that the cluster has a leader again", locally("touch", privatePath(pl.dir, layout.SoleMember+"/"+layout.Finished)))
}

// concludeRecovery adds a step that shows what was lost, and replaces the plan's usual notes with
// those for a recovery.
func (pl Planner) concludeRecovery(p *Plan) {
	p.add("Show what was lost", onManager("shearpin status"))
	p.Notes = []string{
		"By going on, you confirm that these machines are off, and that you will erase their disks before they start again: " +
			leavingNames(pl.Change.Leaving) + ".",
		"Their data can't be brought back afterwards. The recovered cluster refuses them, " +
			"but can't stop them: two of them can form the old cluster",
		"again, and serve clients that reach them. Those clients' writes are lost. " +
			"For 30 days, status reports a lost machine that answers.",
	}
	if len(pl.Hosts) == 1 {
		p.Notes = append(p.Notes, "warning: with one node, durable writes to buckets with replicas fail until you add a machine.")
	}
}
