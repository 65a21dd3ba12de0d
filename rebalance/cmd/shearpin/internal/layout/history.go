package layout

import (
	"slices"
	"strings"
)

// Several operators may each have a copy of the cluster's folder, and a copy becomes outdated when
// another operator changes the cluster. To detect that, the folder and the machines all keep a
// history of changes.
//
// A plan that applies the folder's edits adds two lines with random IDs to the folder's history:
// one before it changes the first machine, and one when it has finished. Both times, it sends the
// history to all machines that are up. So a folder is up to date if its history contains the last
// line of every machine's history. This works without a leader or a quorum.
//
// The machines store the history in /var/lib/shearpin-machines. A cluster that was set up long ago
// may have none.
const (
	History = "history"
	// Rebuilt is a marker file. It means that the [Private] folder was lost, and has been rebuilt
	// from the machines' files. The [History] is then missing, so the next command adopts the
	// machines' history instead of failing.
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

// Changes holds the lines of a [History] file. A line normally has an ID, the time, the operator,
// and "began:" or "finished:" followed by a command line.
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

// DescendsFrom reports whether the history c is at least as up to date as the other history, which
// is the case if c contains the other's last line.
func (c Changes) DescendsFrom(other Changes) bool {
	return len(other) == 0 || slices.Contains(c, other.Last())
}

// Unadded returns those of the given hosts whose "shearpin machines add" began but, according to
// the history, never finished. They are formatted as NAME=ADDRESS.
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
