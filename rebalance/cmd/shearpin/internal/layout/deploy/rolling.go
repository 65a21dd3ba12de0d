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
	// Command is the operator's command, which runs while the engine is stopped.
	Command string
	// Reboot restarts the whole machine. InPlace keeps the node in the map meanwhile.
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

// mark returns the name of a progress marker file. The name includes a hash of the work, so that a
// different package or command starts over with all machines.
func (r *Rolling) mark(what string) string {
	return fmt.Sprintf("%s.%.4x", what, sha256.Sum256(fmt.Appendf(nil, "%q %q %t", r.Digest, r.Command, r.Reboot)))
}

// owns reports whether a progress marker belongs to this work. It compares the hash in the marker's
// name, because the same work may have been requested with a different command line.
func (r *Rolling) owns(mark string) bool { return strings.HasSuffix(mark, r.mark("")) }

// unfinishedCommand returns the command that continues the unfinished rolling work, or "".
func unfinishedCommand(dir string) string {
	command, _ := os.ReadFile(filepath.Join(layout.Progress(dir), "command")) // 0.6 doesn't write the file
	return string(command)
}

// mayReplaceWork reports whether this work may take the place of other work that is unfinished. An
// operator must be able to correct a command, roll back an upgrade, or abandon the work. A plain
// restart may not replace anything.
func (r *Rolling) mayReplaceWork() bool { return r.Command != "" || r.Package != "" || r.Abandon }

// protectOtherWork keeps a plain restart from discarding other work that is unfinished. It adds
// that check to the last step of p, which must be the step that fetches the progress markers.
func (r *Rolling) protectOtherWork(p *Plan) {
	if !r.mayReplaceWork() {
		p.Steps[len(p.Steps)-1].Run += "; refuse_to_drop_work " + advice.Word(r.repeatCommand())
	}
}

// begunMarker returns the name of the file that marks h as possibly out of the map. The name
// doesn't depend on the package or command, so that a mistyped command can be corrected.
func begunMarker(h layout.Host) string { return h.Name + ".begun" }

// remaining splits hosts into those that still need the work and those that are done. In todo, the
// host whose work was interrupted comes first, and the hosts in [Rolling].Ailing come next. The
// leader's host comes last, unless one of those rules applies to it, so that the leader changes
// only once.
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

// roller builds the plan for rolling work.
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
	// After a forced install, there may be no leader to wait for or to report to.
	if !r.Force {
		// Ignore client problems in this last wait. Otherwise a problem that the work didn't cure
		// would keep the plan from ever finishing.
		r.settle("--ignore-clients")
		end = r.recordEnd() + "; " + end
	}
	r.add("Record that all machines are done", locally(end))
	return &r.Plan
}

// ProgressPlan checks that the folder is up to date, and copies the machines' progress
// markers into it. It fails if other work must be finished first.
func (pl Planner) ProgressPlan(work Rolling) *Plan {
	p := pl.CheckPlan()
	p.Steps[0].Run += "; " + pl.fetchMarks().Run
	work.protectOtherWork(p)
	return p
}

// AbandonPlan brings back the node that unfinished rolling work has taken out of the map, and
// discards the record of that work. It undoes nothing on the machines that are done.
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

// checkOrder stops a plan that was built from outdated progress markers. Such a plan would skip a
// machine, or wait for a node that only a later step brings back.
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
		// Ignore existing client problems. An upgrade restarts no engine, so it can't make things
		// worse for those clients. If the plan waited for such a problem to go away, the problem
		// could also prevent a rollback.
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
	// A resumed run doesn't wait for the cluster to settle, because this node may be out of the
	// map. So the next step checks the cluster again.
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
	// Even a node that restarts in place may have been failed over, automatically.
	r.add(h.Name+": add it back", locally(r.addBack(h)), after)
	r.add(h.Name+": rebalance", locally(r.rebalanceWhenUp()+"; rm -f", r.path(begunMarker(h))+";", r.set(h, done)), after)
}

// recordRestart returns the command that records the unfinished restart with the manager, so that
// the status shows it. The record leaves out the text of the operator's command.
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

// recordEnd returns the command that clears the manager's record of a rolling restart. It must run
// before the progress markers are removed. Otherwise an interruption would leave the record without
// the markers, and repeating the work would restart all machines again. An upgrade runs it too,
// because the upgrade may have replaced an unfinished restart.
func (r *roller) recordEnd() string { return r.shearpin("machines record-restart") }

func (r *roller) addBack(h layout.Host) string {
	addBack := r.shearpin("add-back " + h.Name + " --while-loading --timeout " + r.AddBackTimeout.String())
	return r.wait("--idle --managers") + "; confirm_lock; " + addBack
}

func (r *roller) rebalanceWhenUp() string {
	return r.wait("--idle --up") + "; confirm_lock; " + r.shearpin("rebalance")
}

// settle adds a step that waits for a settled cluster. The argument excuse is a flag that says
// which problems don't count.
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

// forget removes the markers that other rolling work has left for h, because the current work may
// undo that work, as a rollback does.
func (r *roller) forget(h layout.Host) string {
	return "rm -f " + r.path(h.Name+".done.*") + " " + r.path(h.Name+".restarted.*")
}

func (r *roller) lacks(mark string) Condition {
	return Condition{Command: locally("test ! -e", r.path(mark))}
}
