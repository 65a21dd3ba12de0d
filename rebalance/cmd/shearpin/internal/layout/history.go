package layout

import (
	"slices"
	"strings"
)

// Several operators may each have a copy of the cluster's folder, and a copy may be outdated. To
// detect that, the folder and the machines all keep a history of changes.
//
// A plan adds a line with a random ID to the folder's history before it changes the first machine,
// and another line when it has finished. Both times it sends the history to all machines that are
// up. A copy of the folder is therefore up to date if its history contains the last line of each
// machine's history. None of this needs a leader or a quorum.
//
// The machines keep their history in /var/lib/shearpin-machines. Releases before 0.7 keep no
// history, either there or in the folder.
const (
	History = "history"
	// Rebuilt is a marker file. It means that the private folder was lost, and has been rebuilt
	// from the machines' files. A rebuilt folder lacks the history, so a plan copies the machines'
	// history into it instead of rejecting it as outdated.
	Rebuilt = "rebuilt"
	// Outgoing contains the files that a plan is sending to the machines.
	Outgoing = "outgoing"
)

// CommandLine formats a "machines" subcommand as the history records it.
func CommandLine(verb string, args ...string) string {
	return strings.Join(append([]string{"shearpin machines", verb}, args...), " ")
}

// Arguments is the inverse of [ParseHost].
func Arguments(hosts []Host) []string {
	return Texts(hosts, func(h Host) string { return strings.TrimSuffix(h.Name+"="+h.Address+","+h.Group, ",") })
}

// Changes are the lines of a history: an ID, the time, the operator, and "began:" or "finished:"
// with a command line.
type Changes []string

// ParseHistory splits a history into its lines.
func ParseHistory(text []byte) Changes {
	return strings.FieldsFunc(string(text), func(r rune) bool { return r == '\n' })
}

// Last returns the last line, or "".
func (c Changes) Last() string {
	if len(c) == 0 {
		return ""
	}
	return c[len(c)-1]
}

// DescendsFrom reports whether c includes the last change of another history.
func (c Changes) DescendsFrom(other Changes) bool {
	return len(other) == 0 || slices.Contains(c, other.Last())
}

// Unadded returns the hosts, as NAME=ADDRESS, that a command began to add and that no later command
// has finished adding.
func (c Changes) Unadded(hosts []Host) (pending []string) {
	for _, host := range Arguments(hosts) {
		for _, line := range slices.Backward(c) {
			if slices.Contains(strings.Fields(line), host) {
				if strings.Contains(line, " began: "+CommandLine("add")) {
					pending = append(pending, host)
				}
				break
			}
		}
	}
	return pending
}
