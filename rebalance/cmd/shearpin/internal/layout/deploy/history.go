package deploy

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

const compareFolder = "Check that the folder is up to date"

// claim adds a step that locks the machines against other operators' commands. The step fails if
// the machines have recorded a change that is missing from this operator's [layout.History].
//
// It ignores the history of joining hosts that haven't been set up yet, because they aren't part of
// the cluster.
func (pl Planner) claim(p *Plan, joining []layout.Host, leaving []layout.Leaving) {
	p.require("Lock the machines, and check that the folder is up to date",
		pl.compare("new_run;", joining, leaving), "No machine has been changed.")
}

// CheckPlan only checks that the folder is up to date.
func (pl Planner) CheckPlan() *Plan {
	p := &Plan{}
	p.add(compareFolder, pl.compare("", nil, nil))
	return p
}

func (pl Planner) compare(first string, joining []layout.Host, leaving []layout.Leaving) Command {
	words := []string{"use_folder", shellPath(pl.dir) + ";", first}
	claim := func(address, test string) { words = append(words, "claim", address, advice.Word(test)+";") }
	for _, h := range pl.Hosts {
		if slices.Contains(joining, h) {
			claim(h.Address, "test -e agent.key") // an unused machine may have the history of a cluster that has retired it
		} else {
			claim(h.Address, "true")
		}
	}
	known := slices.Clone(pl.Hosts)
	for _, l := range leaving {
		known = append(known, l.Host())
		if pl.Change.Recovery == nil { // the history of a lost machine that runs again is ignored
			claim(l.Address, "test ! -e agent.key || has_key "+l.Key) // another cluster may have the address by now
		}
	}
	words = append(words, "require_answer")
	return locally(strings.Join(slices.DeleteFunc(words, func(word string) bool { return word == "" }), " ") +
		pl.compareUnrecorded(joining, known))
}

// compareUnrecorded returns shell code that checks that the operator's files match the running
// cluster. It is the fallback for when no machine has a [layout.History] to compare. The code
// checks:
//
//   - the CAs and the lists of managers and nodes, on the managers' machines;
//   - the engines' password and the agents' keys, on all machines.
func (pl Planner) compareUnrecorded(joining, known []layout.Host) string {
	managers, cas := pl.ManagerHosts(), "ca.pem etcd-ca.pem"
	if pl.IsUnfinished() {
		managers = pl.StayingManagers()
	}
	joins := func(h layout.Host) bool { return slices.Contains(joining, h) }
	running := slices.DeleteFunc(slices.Clone(pl.Hosts), joins)
	var addresses []string
	for _, h := range known {
		addresses = append(addresses, pl.AllAddresses(h)...)
	}
	if pl.IsRecovering() { // it replaces the secrets, and a survivor's outdated list of nodes must not prevent it
		cas = "ca.pem"
		running = nil
		addresses = nil
	}
	managers = slices.DeleteFunc(slices.Clone(managers), joins)
	var urls []string
	if len(managers) > 1 {
		urls = layout.Texts(managers, func(h layout.Host) string { return `"https://` + h.At(layout.ControlPort) + `"` })
	}
	list := fmt.Sprintf(`check_unrecorded "%s" %s`, cas, strings.Join(urls, " "))
	check := strings.Join(layout.Names(known), " ")
	if len(addresses) > 0 {
		check += " --addresses " + strings.Join(addresses, ",")
	}
	var text strings.Builder
	for _, h := range managers { // a rebuilt folder has no files of machines that were down
		fmt.Fprintf(&text, `; if [ -z "$recorded" ] && [ -d %s ] && is_up %s; then nodes=$(%s); check_nodes %s; fi`,
			hostFolder(h, pl.dir), h.Address, withFiles(pl.dir, h, list).shell(), check)
	}
	for _, h := range running {
		fmt.Fprintf(&text, "; compare_secrets %s %s", h.Name, h.Address)
	}
	return text.String()
}

// begin adds a step that records the start of the plan in the [layout.History], and sends the
// history to the machines. Earlier steps must not change any machine.
func (pl Planner) begin(p *Plan) {
	words := append([]string{"begin", advice.Word(p.command)}, layout.AddressesOf(pl.Hosts)...)
	if pl.IsUnfinished() && !pl.IsRecovering() {
		// Include the machines that are being retired. They might be the only ones that an operator
		// with outdated files contacts, so they must know of this change.
		for _, l := range pl.WithoutSuccessor() {
			words = append(words, `"$(if`, allTrue(isThere(l))+"; then echo", l.Address+`; fi)"`)
		}
	}
	p.add("Record that the change has begun", locally(words...))
}

// conclude adds the plan's last step, which writes "finished" to the history of changes. Any extra
// arguments are shell code that the step runs first. Callers use that to mark the change as
// finished in the operator's folder.
func (pl Planner) conclude(p *Plan, first ...string) {
	p.add("Record that the change is finished",
		locally(slices.Concat(first, []string{"conclude", advice.Word(p.command)}, layout.AddressesOf(pl.Hosts))...))
}

// Remind looks in the operator's folder for earlier operations that were left unfinished. For each
// one that this plan won't finish, it adds a warning to the plan's notes.
func (p *Plan) Remind(dir string) {
	text, _ := os.ReadFile(filepath.Join(dir, layout.Private, layout.History)) // the plan reports a history that it can't read
	lines := layout.ParseHistory(text)
	var commands []string
	if c, _ := layout.Read(dir); c != nil { // the caller has reported a folder that can't be read
		own := strings.Fields(p.command)
		if hosts := slices.DeleteFunc(lines.Unadded(c.Hosts),
			func(host string) bool { return slices.Contains(own, host) }); len(hosts) > 0 {
			commands = append(commands, layout.CommandLine("add", hosts...))
		}
	}
	if layout.Exists(dir, layout.Private, layout.NextSecrets) {
		commands = append(commands, layout.CommandLine("replace-secrets"))
	}
	if _, command, began := strings.Cut(lines.Last(), " began: "); began &&
		!p.resumes && !strings.HasPrefix(command, layout.CommandLine("add")) {
		commands = append(commands, command)
	}
	for _, command := range slices.Compact(commands) {
		if command != p.command {
			p.Notes = append(p.Notes, "warning: an earlier change is unfinished. Finish it with: "+command)
		}
	}
	if p.command != "" && layout.Exists(layout.Progress(dir)) {
		how := "by repeating its command."
		if command := unfinishedCommand(dir); command != "" {
			how = "with: " + printable.Text(command)
		}
		p.Notes = append(p.Notes,
			"warning: a rolling restart or upgrade is unfinished, unless another operator has completed it. Finish it "+how)
	}
}

// FetchPlan returns a plan that downloads the input for folder.Update into the given directory.
// Each machine that is up supplies its [layout.History], and its encrypted copy of the operator's
// files.
func (pl Planner) FetchPlan(to string) *Plan {
	p := &Plan{}
	for _, h := range pl.Hosts {
		fetch := locally("remote", h.Address, `"$(machine_functions); pack_record" >`, hostFolder(h, to))
		p.add("Ask "+h.Name+" for the last change", fetch, Condition{Command: locally("is_up", h.Address)})
	}
	return p
}
