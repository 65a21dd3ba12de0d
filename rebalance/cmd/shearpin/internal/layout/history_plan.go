package layout

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// Several operators may have copies of a folder, so the machines record which is current. A plan adds a line with a random ID to the folder's history before
// it changes the first machine, and another when it has finished. Each time it gives the history to all machines that are up. A folder descends from the
// cluster's last change if it has the last line of each machine. None of this needs a leader or a quorum.
const (
	history = "history"
	// rebuilt marks a private folder that was rebuilt from the machines' files. It takes their history, instead of being compared with it.
	rebuilt = "rebuilt"
	// outgoing has the files that a plan is giving to the machines.
	outgoing = "outgoing"

	compareFolder = "Check that the folder is up to date"
)

// claim adds the step that locks the machines and checks the folder. The joining hosts may not be part of the cluster yet.
func (c *Cluster) claim(p *Plan, dir string, joining []Host, leaving []Leaving) {
	p.require("Lock the machines, and check that the folder is up to date", c.compare(dir, "new_run;", joining, leaving), "No machine has been changed.")
}

// CheckPlan only checks that the folder is up to date.
func (c *Cluster) CheckPlan(dir string) *Plan {
	p := &Plan{}
	p.add(compareFolder, c.compare(dir, "", nil, nil))
	return p
}

func (c *Cluster) compare(dir, first string, joining []Host, leaving []Leaving) Command {
	words := []string{"use_folder", shellPath(dir) + ";", first}
	claim := func(address, test string) { words = append(words, "claim", address, advice.Word(test)+";") }
	for _, h := range c.Hosts {
		if slices.Contains(joining, h) {
			claim(h.Address, "test -e agent.key") // an unused machine may have the history of a cluster that has retired it
		} else {
			claim(h.Address, "true")
		}
	}
	known := slices.Clone(c.Hosts)
	for _, l := range leaving {
		known = append(known, l.host())
		if c.Change.Recovery == nil { // the history of a lost machine that runs again is ignored
			claim(l.Address, "test ! -e agent.key || has_key "+l.Key) // another cluster may have the address by now
		}
	}
	words = append(words, "require_answer")
	return locally(strings.Join(slices.DeleteFunc(words, func(word string) bool { return word == "" }), " ") + c.compareUnrecorded(dir, joining, known))
}

// compareUnrecorded is for a cluster that no command has given a history yet. It compares what the managers' machines know, and all machines' secrets.
func (c *Cluster) compareUnrecorded(dir string, joining, known []Host) string {
	managers, cas := c.managers(), "ca.pem etcd-ca.pem"
	if c.unfinished {
		managers = c.stayingManagers()
	}
	joins := func(h Host) bool { return slices.Contains(joining, h) }
	running := slices.DeleteFunc(slices.Clone(c.Hosts), joins)
	var addresses []string
	for _, h := range known {
		addresses = append(addresses, c.addresses(h)...)
	}
	if c.recovers() { // it replaces the secrets, and a survivor's outdated list of nodes must not prevent it
		cas, running, addresses = "ca.pem", nil, nil
	}
	managers = slices.DeleteFunc(slices.Clone(managers), joins)
	var urls []string
	if len(managers) > 1 {
		urls = texts(managers, func(h Host) string { return "https://" + h.at(controlPort) })
	}
	command := fmt.Sprintf(`check_unrecorded "%s" "%s" "%s" %s`, cas, strings.Join(urls, " "), strings.Join(addresses, " "), strings.Join(Names(known), " "))
	var text strings.Builder
	for _, h := range managers { // a rebuilt folder has no files of machines that were down
		fmt.Fprintf(&text, `; if [ -z "$recorded" ] && [ -d %s ] && is_up %s; then %s; fi`, h.folder(dir), h.Address, withFiles(dir, h, command).shell())
	}
	for _, h := range running {
		fmt.Fprintf(&text, "; compare_secrets %s %s", h.Name, h.Address)
	}
	return text.String()
}

// begin adds the step that separates a plan's checks from its changes. Machines that leave get the history too, because an outdated folder may know no others.
func (c *Cluster) begin(p *Plan) {
	words := append([]string{"begin", advice.Word(p.command)}, addressesOf(c.Hosts)...)
	if c.unfinished && !c.recovers() {
		for _, l := range c.withoutSuccessor() {
			words = append(words, "$(! {", allTrue(l.isThere())+"; } || echo", l.Address+")")
		}
	}
	p.add("Record that the change has begun", locally(words...))
}

// conclude adds the last step. first is the shell that marks the change as finished in the folder.
func (c *Cluster) conclude(p *Plan, first ...string) {
	p.add("Record that the change is finished", locally(slices.Concat(first, []string{"conclude", advice.Word(p.command)}, addressesOf(c.Hosts))...))
}

func commandLine(verb string, args ...string) string {
	return strings.Join(append([]string{"shearpin machines", verb}, args...), " ")
}

// arguments is the inverse of [ParseHost].
func arguments(hosts []Host) []string {
	return texts(hosts, func(h Host) string { return strings.TrimSuffix(h.Name+"="+h.Address+","+h.Group, ",") })
}

// changes are the lines of a history: an ID, the time, the operator, and "began:" or "finished:" with a command line.
type changes []string

func parseHistory(text []byte) changes {
	return strings.FieldsFunc(string(text), func(r rune) bool { return r == '\n' })
}

func (c changes) last() string {
	if len(c) == 0 {
		return ""
	}
	return c[len(c)-1]
}

func (c changes) descendsFrom(other changes) bool {
	return len(other) == 0 || slices.Contains(c, other.last())
}

// unadded returns those hosts, as NAME=ADDRESS, that a command has begun to add, and that no later one has finished adding.
func (c changes) unadded(hosts []Host) (pending []string) {
	for _, host := range arguments(hosts) {
		for _, line := range slices.Backward(c) {
			if slices.Contains(strings.Fields(line), host) {
				if strings.Contains(line, " began: "+commandLine("add")) {
					pending = append(pending, host)
				}
				break
			}
		}
	}
	return pending
}

// Remind adds notes for earlier work that is unfinished, and that the plan won't finish.
func (p *Plan) Remind(dir string) {
	text, _ := os.ReadFile(filepath.Join(dir, private, history)) // the plan reports a history that it can't read
	lines := parseHistory(text)
	var commands []string
	if c, _ := Read(dir); c != nil { // the caller has reported a folder that can't be read
		own := strings.Fields(p.command)
		if hosts := slices.DeleteFunc(lines.unadded(c.Hosts), func(host string) bool { return slices.Contains(own, host) }); len(hosts) > 0 {
			commands = append(commands, commandLine("add", hosts...))
		}
	}
	if exists(dir, private, nextSecrets) {
		commands = append(commands, commandLine("replace-secrets"))
	}
	if _, command, began := strings.Cut(lines.last(), " began: "); began && !p.resumes && !strings.HasPrefix(command, commandLine("add")) {
		commands = append(commands, command)
	}
	for _, command := range slices.Compact(commands) {
		if command != p.command {
			p.Notes = append(p.Notes, "warning: an earlier change is unfinished. Finish it with: "+command)
		}
	}
	if p.command != "" && exists(Progress(dir)) {
		how := "by repeating its command."
		if command, _ := os.ReadFile(filepath.Join(Progress(dir), "command")); len(command) > 0 { // 6da424b9 doesn't write the file
			how = "with: " + printable.Text(string(command))
		}
		p.Notes = append(p.Notes, "warning: a rolling restart or upgrade is unfinished. Finish it "+how)
	}
}
