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
	// StoreTooNew means that no manager leads, because the installed release can't read the store.
	StoreTooNew bool
	// Command is a shell command, given by the operator, to run on each machine while its engine is
	// stopped. It may be empty.
	Command string
	// Reboot means that the whole machine is restarted, not just its engine. InPlace means that the
	// node stays in the vbucket maps during its restart, instead of being failed over gracefully
	// first.
	Reboot, InPlace bool
	// Abandon cancels unfinished work instead of continuing it: see [Planner.AbandonPlan].
	Abandon bool

	// Program is the path of this program. The plan uses it to talk to the managers, because the
	// machines may have an earlier release.
	Program string
	// Timeout limits each wait for the cluster or a machine. AddBackTimeout is how long to wait for
	// a restarted engine that makes no progress.
	Timeout, AddBackTimeout time.Duration
	// Leader is the name of the leading manager's host, if it is known.
	Leader string
	// Ailing are the hosts with problems that the work may cure. They go first, because the work on
	// other hosts would wait for those problems to go away.
	Ailing []string
	// Marks are the names of the marker files in the [layout.Progress] folder, as fetched by
	// [Planner.ProgressPlan].
	Marks []string
}

// repeatCommand returns the command that repeats the work.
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

// switches returns the flags of a restart that have no value.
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

// owns reports whether the marker file with the given name was written by this restart or upgrade,
// perhaps in an earlier run. It goes by the hash that [Rolling.mark] puts in the name, rather than
// by the command line, because different command lines can request the same work.
func (r *Rolling) owns(mark string) bool { return strings.HasSuffix(mark, r.mark("")) }

// unfinishedCommand returns the command line that continues an unfinished rolling restart or
// upgrade, or "" if the folder records none.
func unfinishedCommand(dir string) string {
	command, _ := os.ReadFile(filepath.Join(layout.Progress(dir), "command")) // 0.6 doesn't write the file
	return string(command)
}

// mayReplaceWork reports whether r may start although a different rolling restart or upgrade is
// unfinished, and so leave that earlier work half done. This is allowed if r has a command or a
// package, or abandons the work: an operator must be able to correct a mistyped command, roll back
// an upgrade, or give up. It is not allowed for a plain restart, which has no command.
func (r *Rolling) mayReplaceWork() bool { return r.Command != "" || r.Package != "" || r.Abandon }

// protectOtherWork makes the plan p fail if r is a plain restart, and running it would leave a
// different restart or upgrade half done: see [Rolling.mayReplaceWork]. It appends the check to the
// last step of p, which must be the step that fetches the progress markers from the machines.
func (r *Rolling) protectOtherWork(p *Plan) {
	if !r.mayReplaceWork() {
		p.Steps[len(p.Steps)-1].Run += "; refuse_to_drop_work " + advice.Word(r.repeatCommand())
	}
}

// begunMarker returns the name of the marker file that records that the restart of h has begun, so
// that its node may currently be failed over. Unlike the names from [Rolling.mark], this name
// doesn't depend on the package or command. So if the operator corrects a mistyped command, the new
// run still knows which host was interrupted.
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

// RollingPlan does the work on each machine that still needs it. The work on a machine only begins
// when the cluster has settled.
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
	if r.Package != "" && !r.StoreTooNew {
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
	// A forced upgrade may have installed a release that can't read the store, in which case no
	// manager leads. So skip the steps that need a leader: the final wait, and clearing the
	// manager's record of the restart.
	if !r.Force {
		// In this last wait, ignore problems that keep new clients from working. If the restart or
		// upgrade hasn't cured such a problem, the plan could otherwise never finish.
		r.settle("--ignore-clients")
		end = r.recordEnd() + "; " + end
	}
	r.add("Record that all machines are done", locally(end))
	return &r.Plan
}

// ProgressPlan returns a plan that finds out how far a rolling restart or upgrade has got. The plan
// checks that the operator's folder is up to date, and copies the machines' progress markers into
// the folder. It fails if the requested work is a plain restart that would leave a different
// restart or upgrade half done.
func (pl Planner) ProgressPlan(work Rolling) *Plan {
	p := pl.CheckPlan()
	p.Steps[0].Run += "; " + pl.fetchMarks().Run
	work.protectOtherWork(p)
	return p
}

// AbandonPlan returns a plan that gives up an unfinished rolling restart or upgrade. If a node's
// restart was interrupted, the plan starts its engine, adds the node back and rebalances. It then
// deletes the record of the progress. It undoes nothing on machines that were already restarted or
// upgraded.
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

// checkOrder adds a step that stops the plan if another run has changed the progress markers since
// the lists todo and done were computed. The plan might otherwise skip a machine that isn't done.
// Or it might wait for a node that the other run has left failed over, and that only a later step
// would add back.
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
	if !r.StoreTooNew {
		excuse := "--turn " + h.Name
		// A cluster normally only counts as settled if new clients can connect to every node. If
		// some nodes had problems before the upgrade began, leave that condition out. An upgrade
		// restarts no engine, so it can't make things worse for clients, and the condition could
		// block an upgrade that is meant to roll back a faulty release.
		if len(r.Ailing) > 0 {
			excuse += " --ignore-clients"
		}
		r.settle(excuse, r.lacks(done))
	}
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
	// A run that resumes this host's restart skips the wait above, because the node may be failed
	// over, and the cluster would then never settle. So the next step, which a resumed run doesn't
	// skip, checks the cluster again.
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
	// Add the node back even after a restart in place. The plan hasn't failed the node over then,
	// but the manager may have done so automatically while the engine was down.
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

// recordEnd returns the command that tells the manager that no rolling restart is in progress any
// more. An upgrade runs it too, because the upgrade may have superseded an unfinished restart.
//
// The command must run before the plan deletes the marker files that say which machines are done.
// In the opposite order, an interruption could leave the manager reporting an unfinished restart
// when the markers are already gone. Repeating the restart in order to finish it would then restart
// all machines again.
func (r *roller) recordEnd() string { return r.shearpin("machines record-restart") }

func (r *roller) addBack(h layout.Host) string {
	addBack := r.shearpin("add-back " + h.Name + " --while-loading --timeout " + r.AddBackTimeout.String())
	return r.wait("--idle --managers") + "; confirm_lock; " + addBack
}

func (r *roller) rebalanceWhenUp() string {
	return r.wait("--idle --up") + "; confirm_lock; " + r.shearpin("rebalance")
}

// settle adds a step that waits until the cluster has settled. The argument excuse holds additional
// flags for "shearpin wait", such as --ignore-clients, that say which problems not to wait for.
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

// forget returns the command that deletes the markers which say that h has been restarted or is
// done, whichever restart or upgrade wrote them. The work that is about to begin on h may undo the
// earlier work, as a rollback does, and those markers would then be wrong.
func (r *roller) forget(h layout.Host) string {
	return "rm -f " + r.path(h.Name+".done.*") + " " + r.path(h.Name+".restarted.*")
}

func (r *roller) lacks(mark string) Condition {
	return Condition{Command: locally("test ! -e", r.path(mark))}
}
