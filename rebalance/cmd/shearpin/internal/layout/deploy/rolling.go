package deploy

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// Rolling is work that is done on one machine at a time: an upgrade of Shearpin if Package is set,
// or else a restart of the engines.
type Rolling struct {
	// Package is the path of a Debian package, and Digest a hash of its contents.
	Package, Digest string
	// Force installs the package even if its release may be unable to read the store.
	Force bool
	// Command is an optional shell command from the operator. It runs on each machine while that
	// machine's engine is stopped.
	Command string
	// Reboot means that the whole machine is restarted, not just its engine. InPlace means that the
	// node stays in the vbucket maps during its restart, instead of being failed over gracefully
	// first.
	Reboot, InPlace bool
	// Abandon cancels unfinished work instead of continuing it: see [Planner.AbandonPlan].
	Abandon bool

	// Program is the path of the shearpin executable on the operator's machine. The plan runs it to
	// talk to the managers, because the executables on the cluster's machines may be from the
	// previous release.
	Program string
	// Timeout limits each wait for the cluster or a machine. AddBackTimeout limits the wait for a
	// restarted engine before its node is added back. That wait is extended for as long as the
	// engine makes progress in loading its data.
	Timeout, AddBackTimeout time.Duration
	// Leader is the name of the leading manager's host, if it is known.
	Leader string
	// Ailing names the hosts with problems that a restart or upgrade may cure. The plan handles
	// these hosts first. Otherwise it would get stuck, because it waits for the rest of the cluster
	// to be healthy before it touches a host.
	Ailing []string
	// Marks are the names of the marker files in the [layout.Progress] folder, as fetched by
	// [Planner.ProgressPlan].
	Marks []string
}

// repeatCommand returns the command line with which the operator can run this restart or upgrade
// again.
func (r *Rolling) repeatCommand() string {
	if r.Force {
		return layout.CommandLine("upgrade --force", shellPath(r.Package))
	}
	if r.Package != "" {
		return layout.CommandLine("upgrade", shellPath(r.Package))
	}
	var flags []string
	if r.Command != "" {
		flags = append(flags, "--run", advice.Word(r.Command))
	}
	return layout.CommandLine("restart", append(flags, r.switches()...)...)
}

// switches returns the boolean flags of "shearpin machines restart" that correspond to r.
func (r *Rolling) switches() (flags []string) {
	if r.Reboot {
		flags = append(flags, "--reboot")
	}
	if r.InPlace {
		flags = append(flags, "--in-place")
	}
	return flags
}

// mark returns the name of the marker file that records that a stage of this restart or upgrade,
// such as "n1.done", has been reached. The name ends with a hash of the package, the operator's
// command and the Reboot flag. If any of those changes, the old markers no longer count, so the
// work starts over on all machines.
func (r *Rolling) mark(what string) string {
	return fmt.Sprintf("%s.%.4x", what, sha256.Sum256(fmt.Appendf(nil, "%q %q %t", r.Digest, r.Command, r.Reboot)))
}

// owns reports whether a progress marker file belongs to this restart or upgrade, including any
// earlier run of it. It checks the hash that [Rolling.mark] appends to the file's name. Comparing
// command lines wouldn't work, because different command lines can request the same work.
func (r *Rolling) owns(mark string) bool { return strings.HasSuffix(mark, r.mark("")) }

// unfinishedCommand returns the command line that continues an unfinished rolling restart or
// upgrade, or "" if the folder records none.
func unfinishedCommand(dir string) string {
	command, _ := os.ReadFile(filepath.Join(layout.Progress(dir), "command")) // it is missing unless work is unfinished
	return string(command)
}

// mayReplaceWork reports whether r may supersede a different rolling restart or upgrade that is
// still unfinished, leaving it half done. This is allowed in three cases:
//
//   - r has a Command, so that the operator can correct a mistyped command.
//   - r has a Package, so that the operator can roll back an upgrade.
//   - r has Abandon set, so that the operator can give up.
func (r *Rolling) mayReplaceWork() bool { return r.Command != "" || r.Package != "" || r.Abandon }

// protectOtherWork makes the plan fail if a different rolling restart or upgrade is unfinished, and
// r wouldn't complete its work. It does nothing if r may supersede that work: see
// [Rolling.mayReplaceWork].
//
// The plan's last step must be the one that fetches the progress markers, because the check is
// appended to that step and reads them.
func (r *Rolling) protectOtherWork(p *Plan) {
	if !r.mayReplaceWork() {
		p.Steps[len(p.Steps)-1].Run += "; refuse_to_drop_work " + advice.Word(r.repeatCommand())
	}
}

// begunMarker returns the name of the marker file that exists while a host is being restarted.
//
// Unlike the names from [Rolling.mark], this name doesn't depend on what the operator asked to run
// or install. A run with a corrected command can therefore still tell which host was interrupted.
func begunMarker(h layout.Host) string { return h.Name + ".begun" }

// remaining splits hosts into those that still need the restart or upgrade, and those that are
// done. It sorts todo in this order:
//
//  1. The host on which an earlier run was interrupted.
//  2. The hosts with problems, which are listed in [Rolling].Ailing.
//  3. The other hosts. Among these, the leader's host comes last, so that the leader changes only
//     once.
func (r *Rolling) remaining(hosts []layout.Host) (todo, done []layout.Host) {
	var first, last []layout.Host
	for _, h := range hosts {
		switch {
		case slices.Contains(r.Marks, r.mark(h.Name+".done")):
			done = append(done, h)
		case slices.Contains(r.Marks, begunMarker(h)):
			first = append(first, h)
		case h.Name == r.Leader:
			last = append(last, h)
		default:
			todo = append(todo, h)
		}
	}
	var ailing, others []layout.Host
	for _, h := range slices.Concat(todo, last) {
		if slices.Contains(r.Ailing, h.Name) {
			ailing = append(ailing, h)
		} else {
			others = append(others, h)
		}
	}
	return slices.Concat(first, ailing, others), done
}

// roller builds the plan for a rolling restart or upgrade.
type roller struct {
	Plan
	Rolling

	dir string
}

// RollingPlan returns the plan for a rolling restart or upgrade. The plan handles one machine at a
// time, and skips those that an earlier run has finished. Before each machine, it waits until the
// cluster is healthy and balanced.
func (pl Planner) RollingPlan(work Rolling) *Plan {
	r := &roller{Rolling: work, dir: pl.dir}
	pl.claim(&r.Plan, nil, nil)
	r.Steps[0].Run = "repeat=" + advice.Word(r.repeatCommand()) + "; " + r.Steps[0].Run // for mark in operator/rolling.sh
	todo, done := r.remaining(pl.Hosts)
	r.add("Ask the machines for unfinished work", pl.fetchMarks())
	r.protectOtherWork(&r.Plan)
	r.checkOrder(todo, done)
	if other := unfinishedCommand(pl.dir); other != "" && r.mayReplaceWork() && other != r.repeatCommand() &&
		!slices.ContainsFunc(r.Marks, r.owns) {
		r.Notes = append(r.Notes, "warning: other work is unfinished, and this plan drops it half done. To finish it instead, run: "+
			printable.Text(other))
	}
	if len(done) > 0 {
		r.Notes = append(r.Notes, fmt.Sprintf("An earlier run has finished %s. To begin again instead, first run: %s",
			advice.And(layout.Names(done)), layout.CommandLine("restart --abandon")))
	}
	for _, h := range slices.Concat(todo, done) {
		if !slices.Contains(r.Marks, begunMarker(h)) { // a host that was interrupted may still be rebooting
			r.requireUp("every machine has to take its turn", h)
		}
	}
	if r.Package != "" {
		r.checkInstalled(done)
		r.checkNeighbours(pl.Hosts)
		r.checkRelease(pl.Hosts[0])
		mark := r.mark("store") // a later attempt would back up a store that the new release has changed
		backup := r.shearpin("store backup " + privatePath(pl.dir, "store.\"$(date +%Y%m%d-%H%M%S)\".backup"))
		r.add("Back up the store", locally(r.wait("--idle")+";", backup+"; copy_mark", mark), r.lacks(mark))
	}
	for _, h := range todo {
		if r.Package != "" {
			r.upgrade(h)
		} else {
			r.restart(h)
		}
	}
	end := pl.clearMarks() + "; echo All machines are done."
	// The final wait needs a leading manager, and so does telling the manager that the rolling
	// restart is over. Skip both after a forced upgrade, because the new release may be unable to
	// read the store, and then no manager can lead.
	if !r.Force {
		// Wait for the cluster to be healthy, but ignore problems that keep new clients from
		// working. The restart or upgrade may not have cured those, and waiting for them could take
		// forever.
		r.settle("--ignore-clients")
		end = r.recordEnd() + "; " + end
	}
	r.add("Record that all machines are done", locally(end))
	return &r.Plan
}

// ProgressPlan returns a plan that asks the machines how far an earlier rolling restart or upgrade
// has got, and saves their answers locally.
//
// The plan fails if the operator's files are out of date, or if [Rolling.protectOtherWork] finds
// unfinished work that must not be superseded.
func (pl Planner) ProgressPlan(work Rolling) *Plan {
	p := pl.CheckPlan()
	p.Steps[0].Run += "; " + pl.fetchMarks().Run
	work.protectOtherWork(p)
	return p
}

// AbandonPlan returns a plan that cancels an unfinished rolling restart or upgrade, by deleting its
// progress markers. Machines that were already restarted or upgraded stay as they are.
//
// If a node was in the middle of its restart, the plan first returns it to service: it starts the
// engine, adds the node back, and rebalances.
func (pl Planner) AbandonPlan(work Rolling) *Plan {
	r := &roller{Rolling: work, dir: pl.dir}
	pl.claim(&r.Plan, nil, nil)
	r.add("Ask the machines for unfinished work", pl.fetchMarks())
	for _, h := range pl.Hosts {
		start := on(h, "systemctl start shearpin-engine").shell()
		r.add(h.Name+": start the engine, add it back, and rebalance", locally(start+";", r.addBack(h)+";", r.rebalanceWhenUp()),
			Condition{locally("test -e", r.path(begunMarker(h))), "its restart was interrupted"}, isUp(h))
	}
	r.add("Clear the record of which machines are done", locally(r.recordEnd()+";", pl.clearMarks()))
	return &r.Plan
}

func (pl Planner) fetchMarks() Command {
	fetches := layout.Texts(pl.Hosts, func(h layout.Host) string { return "fetch_marks " + h.Name + " " + h.Address + ";" })
	return locally(slices.Concat(fetches, []string{"tidy_marks"}, layout.Names(pl.Hosts))...)
}

func (pl Planner) clearMarks() string {
	return "clear_marks " + strings.Join(layout.Texts(pl.Hosts, func(h layout.Host) string { return h.Address }), " ")
}

// checkOrder adds a step that stops the plan if another run has made progress on the machines since
// this plan was built.
//
// The plan's order of hosts, and its list of finished hosts, would then be out of date. It might
// skip a machine that isn't done. Or it might hang, waiting for a node that the other run has left
// failed over, and that this plan only adds back in a later step.
func (r *roller) checkOrder(todo, done []layout.Host) {
	isDone := func(h layout.Host) string { return "test -e " + r.path(r.mark(h.Name+".done")) }
	tests := layout.Texts(done, isDone)
	for i, h := range todo {
		if i > 0 && !slices.Contains(r.Marks, begunMarker(h)) {
			tests = append(tests, r.lacks(begunMarker(h)).Run+" || "+isDone(todo[i-1]))
		}
	}
	if len(tests) > 0 {
		r.require("Check that the plan matches the machines' progress", locally(strings.Join(tests, "; ")),
			"Another run has worked on the machines. Make a new plan, with: "+r.repeatCommand())
	}
}

func (r *roller) upgrade(h layout.Host) {
	done := r.mark(h.Name + ".done")
	excuse := "--turn " + h.Name
	// If some hosts already have problems, don't wait until new clients can connect, because
	// the package being installed may be the cure. Clients aren't harmed, since an upgrade
	// restarts no engine.
	if len(r.Ailing) > 0 {
		excuse += " --ignore-clients"
	}
	r.settle(excuse, r.lacks(done))
	command := "upgrade"
	if r.Force {
		command += " --force"
	}
	install := on(h, command).reading(locally("cat", shellPath(r.Package)))
	r.add(h.Name+": install the package, and restart Shearpin",
		locally(r.forget(h)+";", install.shell()+";", r.set(h, done)), r.lacks(done))
}

func (r *roller) restart(h layout.Host) {
	restarted, done := r.mark(h.Name+".restarted"), r.mark(h.Name+".done")
	before, after := r.lacks(restarted), r.lacks(done)
	begin := r.forget(h) + "; " + r.set(h, begunMarker(h)) + "; " + r.recordRestart(h)
	r.settle("--turn "+h.Name, before, r.lacks(begunMarker(h)))
	// A resumed restart skips the wait above, which would never end if the node is already failed
	// over. So the next step has its own check of the cluster's health.
	if r.InPlace {
		r.add(h.Name+": check the cluster again", locally(r.wait("--healthy --managers --turn "+h.Name)+";", begin),
			before, Condition{Command: on(h, "systemctl --quiet is-active shearpin-engine")})
	} else {
		r.add(h.Name+": fail over gracefully",
			locally(begin+"; confirm_lock;", r.shearpin("machines hand-over "+h.Name+" --timeout "+r.Timeout.String())),
			before)
	}
	if r.Command != "" {
		r.require(h.Name+": stop the engine, and run the command",
			locally("run_command", h.Name, h.Address, r.mark(h.Name+".attempt"), advice.Word(r.Command)),
			"The engine of "+h.Name+" stays stopped until you continue, with this command or a corrected one.", before)
	}
	if r.Reboot {
		r.add(h.Name+": reboot", locally(r.set(h, restarted), "reboot_soon"), before)
		r.add(h.Name+": wait until it has booted", locally("await_boot", h.Address, fmt.Sprintf("%.0f", r.Timeout.Seconds())), after)
	} else {
		r.add(h.Name+": restart the engine", locally(r.set(h, restarted), "'skip_handover; systemctl restart shearpin-engine'"), before)
	}
	// Always add the node back. With InPlace, the plan itself hasn't failed the node over, but
	// automatic failover may have done so while the engine was down.
	r.add(h.Name+": add it back", locally(r.addBack(h)), after)
	r.add(h.Name+": rebalance", locally(r.rebalanceWhenUp()+"; rm -f", r.path(begunMarker(h))+";", r.set(h, done)), after)
}

// recordRestart returns the command that tells the manager that a rolling restart is in progress,
// so that the cluster's status shows it. The manager is told whether the operator has given a
// command to run on each machine, but not the text of that command.
func (r *roller) recordRestart(h layout.Host) string {
	words := []string{"machines record-restart --unfinished"}
	if r.Command != "" {
		words = append(words, "--run")
	}
	if !r.InPlace {
		words = append(words, "--node", h.Name)
	}
	return r.shearpin(strings.Join(append(words, r.switches()...), " "))
}

// recordEnd returns the command that tells the manager that the rolling restart is over. Upgrades
// run it too, because an upgrade may have superseded an unfinished restart.
//
// Run it before deleting the marker files that say which machines are done. Otherwise an
// interruption between the two steps would leave the manager reporting an unfinished restart, with
// no markers left. The operator would repeat the restart to finish it, and that would restart every
// machine again.
func (r *roller) recordEnd() string { return r.shearpin("machines record-restart") }

func (r *roller) addBack(h layout.Host) string {
	addBack := r.shearpin("add-back " + h.Name + " --while-loading --timeout " + r.AddBackTimeout.String())
	return r.wait("--idle --managers") + "; confirm_lock; " + addBack
}

func (r *roller) rebalanceWhenUp() string {
	return r.wait("--idle --up") + "; confirm_lock; " + r.shearpin("rebalance")
}

// settle adds a step to the plan that waits until it is safe to take a machine out of service. The
// step runs "shearpin wait --settled" with the given extra flags, such as --ignore-clients.
func (r *roller) settle(excuse string, conditions ...Condition) {
	flags := "--settled"
	if r.Package != "" {
		flags += " --ignore-full-caches"
	}
	flags += " " + excuse
	r.add("Wait until all nodes are in the map, all replicas in sync, and all managers up", locally(r.wait(flags)), conditions...)
}

func (r *roller) shearpin(args string) string {
	return fmt.Sprintf("%s %s --config %s", advice.Word(r.Program), args, shellPath(r.dir))
}

func (r *roller) wait(flags string) string {
	return r.shearpin("wait "+flags+" --timeout "+r.Timeout.String()) + " > /dev/null"
}

func (r *roller) path(mark string) string { return privatePath(r.dir, layout.ProgressFolder+"/"+mark) }

func (r *roller) set(h layout.Host, mark string) string {
	return "mark " + h.Name + " " + h.Address + " " + mark
}

// forget returns the command that deletes a host's "restarted" and "done" markers, including those
// of other restarts and upgrades. It runs when new work begins on the host. That work may undo what
// the markers record, for example by rolling back an upgrade.
func (r *roller) forget(h layout.Host) string {
	return "rm -f " + r.path(h.Name+".done.*") + " " + r.path(h.Name+".restarted.*")
}

func (r *roller) lacks(mark string) Condition {
	return Condition{Command: locally("test ! -e", r.path(mark))}
}
