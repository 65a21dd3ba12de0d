package layout

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

// Several operators may have copies of a folder, so the machines say which is current. A plan adds a line with a random ID to the folder's history before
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
	nodes := names(c.Hosts)
	for _, l := range leaving {
		nodes = append(nodes, l.Name)
		if c.Change.Recovery == nil { // lost machines that are running again have no say
			claim(l.Address, "test ! -e agent.key || has_key "+l.Key) // another cluster may have the address by now
		}
	}
	words = append(words, "require_answer")
	return locally(strings.Join(slices.DeleteFunc(words, func(word string) bool { return word == "" }), " ") + c.compareUnrecorded(dir, joining, nodes))
}

// compareUnrecorded is for a cluster that no command has given a history yet. It compares what the managers' machines know.
func (c *Cluster) compareUnrecorded(dir string, joining []Host, nodes []string) string {
	managers, cas := c.managers(), "ca.pem etcd-ca.pem"
	if c.unfinished {
		managers = c.stayingManagers()
	}
	if c.recovers() {
		cas = "ca.pem"
	}
	managers = slices.DeleteFunc(slices.Clone(managers), func(h Host) bool { return slices.Contains(joining, h) })
	var urls []string
	if len(managers) > 1 {
		for _, h := range managers {
			urls = append(urls, "https://"+h.at(controlPort))
		}
	}
	var text strings.Builder
	for _, h := range managers { // a rebuilt folder has no files of machines that were down
		check := withFiles(dir, h, fmt.Sprintf(`check_unrecorded "%s" "%s"`, cas, strings.Join(urls, " ")), strings.Join(nodes, " "))
		fmt.Fprintf(&text, `; if [ -z "$recorded" ] && [ -d %s ] && is_up %s; then %s; fi`, h.folder(dir), h.Address, check.shell())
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

func addressesOf(hosts []Host) (all []string) {
	for _, h := range hosts {
		all = append(all, h.Address)
	}
	return all
}

func commandLine(verb string, args ...string) string {
	return strings.Join(append([]string{"shearpin machines", verb}, args...), " ")
}

// arguments is the inverse of [ParseHost].
func arguments(hosts []Host) (all []string) {
	for _, h := range hosts {
		all = append(all, strings.TrimSuffix(h.Name+"="+h.Address+","+h.Group, ","))
	}
	return all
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

// Remind adds a note for earlier work that is unfinished, and that the plan won't finish.
func (p *Plan) Remind(dir string) {
	text, _ := os.ReadFile(filepath.Join(dir, private, history)) // the plan reports a history that it can't read
	if _, command, began := strings.Cut(parseHistory(text).last(), " began: "); began && command != p.command && !p.resumes {
		p.Notes = append(p.Notes, "warning: an earlier change is unfinished. Finish it with: "+command)
	}
	if p.command != "" && exists(Progress(dir)) {
		p.Notes = append(p.Notes, "warning: a rolling restart or upgrade is unfinished. Finish it by repeating its command.")
	}
}
