package interop

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
)

// operator follows the manager's advice literally, and has no other knowledge of the cluster. When
// a command is refused, the next one is tried. Only when none is left does the operator repair a
// node, starting with the one that has been down longest and so has missed most. Commands that
// discard data come last.
type operator struct {
	cluster *processCluster
	nodes   []*exposedNode
	// left are the faults that are still active.
	left []faultedNode
	// tried are commands that would do nothing more, because nothing has changed since.
	tried map[string]bool
	// reported are the commands that the last refusal suggested, and refused is the command that
	// they should unblock.
	reported []string
	refused  string
	// warned holds the manager's warnings about changes that vbuckets may lack.
	warned [vbuckets][]warning
	// did lists the actions taken, in order.
	did []string
}

// warning says that changes which were acknowledged since some time may be missing, or only the
// last ones if since is zero.
type warning struct{ given, since time.Time }

// patientOperator is how many steps are tried.
const patientOperator = 30

func newOperator(pc *processCluster, nodes []*exposedNode, what []faultedNode) *operator {
	o := &operator{cluster: pc, nodes: nodes, tried: map[string]bool{}}
	for _, faulted := range what {
		if faulted.by.end != nil {
			o.left = append(o.left, faulted)
		}
	}
	return o
}

// followAdvice returns when no advice is left.
func (o *operator) followAdvice() {
	t := o.cluster.t
	t.Helper()
	for range patientOperator {
		status := o.awaitSettled()
		advice := slices.DeleteFunc(append(o.advice(status), o.reported...), func(command string) bool { return o.tried[command] })
		safe := slices.DeleteFunc(slices.Clone(advice), givesUp)
		switch needed := o.toStart(status); {
		case needed != "":
			o.heal(needed)
		case len(safe) > 0:
			o.obey(safe[0])
		case len(o.left) > 0:
			o.heal(o.left[0].node.name)
		case len(advice) > 0:
			o.obey(advice[0])
		default:
			return
		}
	}
	require.Fail(t, "following the advice leads nowhere", "%s", strings.Join(o.did, "\n"))
}

// toStart returns a node that the manager wants to be started. If there are several, they are
// started one by one, and it is the one that has missed most.
func (o *operator) toStart(status clusterStatus) string {
	for _, advice := range status.Advice {
		nodes, why, _ := strings.Cut(advice.Text, ":")
		if advice.Command != "" || !strings.HasPrefix(nodes, "Start ") || why == "" {
			continue
		}
		for _, faulted := range o.left {
			if slices.Contains(strings.FieldsFunc(nodes, func(r rune) bool { return r == ' ' || r == ',' }), faulted.node.name) {
				return faulted.node.name
			}
		}
	}
	return ""
}

// givesUp reports whether a command accepts a loss.
func givesUp(command string) bool {
	return strings.Contains(command, "--allow-unsafe") ||
		strings.Contains(command, "--discard-") || strings.Contains(command, "--allow-loss") ||
		strings.Contains(command, "--without") || strings.Contains(command, " promote ")
}

// obey runs a command. To take back a node, it has to run.
func (o *operator) obey(command string) {
	args := strings.Fields(command)[1:]
	if args[0] == "add-back" {
		o.heal(args[1])
	}
	out, err := o.cluster.command(args...)
	o.did = append(o.did, command)
	o.listen(string(out))
	if err != nil {
		o.did[len(o.did)-1] += " (refused)"
		o.cluster.t.Logf("%v", err)
		o.listen(err.Error())
		o.tried[command] = true
		if reported := o.commandsIn(strings.TrimPrefix(err.Error(), command)); len(reported) > 0 {
			o.reported, o.refused = reported, command
		}
		return
	}
	o.cluster.t.Logf("%s: %s", command, out)
	again := ""
	if slices.Contains(o.reported, command) {
		again = o.refused
	}
	o.resetRefusals()
	o.tried[command] = true
	if again != "" {
		o.obey(again)
	}
}

// resetRefusals forgets which commands were refused.
func (o *operator) resetRefusals() {
	clear(o.tried)
	o.reported, o.refused = nil, ""
}

// heal ends a node's fault.
func (o *operator) heal(node string) {
	for i, faulted := range o.left {
		if faulted.node.name == node {
			faulted.by.end(faulted.node)
			o.left = slices.Delete(o.left, i, i+1)
			o.did = append(o.did, "("+node+" is mended)")
			o.resetRefusals()
			return
		}
	}
}

// clusterStatus is the part of the status that says whether the manager has seen everything.
type clusterStatus struct {
	State   string `json:"state"`
	Members []struct {
		Name       string `json:"name"`
		Membership string `json:"membership"`
	} `json:"members"`
	Nodes []struct {
		Node  string `json:"node"`
		State string `json:"state"`
	} `json:"nodes"`
	Advice []struct {
		Text    string `json:"text"`
		Command string `json:"command"`
	} `json:"advice"`
	Buckets []struct {
		Losses []struct {
			Since    time.Time `json:"since"`
			Found    time.Time `json:"found"`
			VBuckets []uint16  `json:"vbuckets"`
		} `json:"losses"`
		Checked time.Time `json:"checked"`
		Map     struct {
			Lost  int `json:"lost"`
			Short int `json:"short"`
		} `json:"map"`
		Held []struct {
			VB   int    `json:"vb"`
			Kind string `json:"kind"`
		} `json:"held"`
		Kept map[int][]string `json:"kept"`
	} `json:"buckets"`
}

// awaitSettled waits until the manager knows which nodes are in trouble, and its janitor has looked
// at the bucket since.
func (o *operator) awaitSettled() (status clusterStatus) {
	t := o.cluster.t
	t.Helper()
	poll := func() {
		out, err := o.cluster.command("status", "--json")
		require.NoError(t, err)
		status = decoded[clusterStatus](t, out)
		for _, loss := range status.Buckets[0].Losses {
			for _, vb := range loss.VBuckets {
				o.warned[vb] = append(o.warned[vb], warning{loss.Found, loss.Since})
			}
		}
	}
	o.cluster.eventually("the manager knows which nodes are in trouble", func() error {
		poll()
		for _, m := range status.Members {
			want := "up"
			if slices.ContainsFunc(o.left, func(faulted faultedNode) bool { return faulted.node.name == m.Name }) {
				want = "down"
			}
			i := slices.IndexFunc(status.Nodes, func(n struct {
				Node  string `json:"node"`
				State string `json:"state"`
			},
			) bool {
				return n.Node == m.Name
			})
			if m.Membership == "active" && (i < 0 || status.Nodes[i].State != want) {
				return fmt.Errorf("%s is not %s", m.Name, want)
			}
		}
		return nil
	})
	for range 2 { // the first may have begun before
		last := status.Buckets[0].Checked
		o.cluster.eventually("the janitor looks", func() error {
			poll()
			if status.State != "idle" || !status.Buckets[0].Checked.After(last) {
				return errors.New("not yet")
			}
			return nil
		})
	}
	return status
}

// advice returns the commands that status names, and if it names none, those that explain has for a
// vbucket of each kind of problem.
func (o *operator) advice(status clusterStatus) []string {
	t := o.cluster.t
	t.Helper()
	out, err := o.cluster.command("status")
	require.NoError(t, err)
	t.Logf("%s", out)
	o.listen(string(out))
	commands := slices.DeleteFunc(o.commandsIn(string(out)), func(command string) bool { return o.tried[command] })
	if len(commands) > 0 {
		return commands
	}
	for _, vb := range o.problemVBuckets(status) {
		out, err := o.cluster.command("explain", bucketName, strconv.Itoa(vb))
		require.NoError(t, err)
		t.Logf("%s", out)
		o.listen(string(out))
		commands = append(commands, o.commandsIn(string(out))...)
	}
	return commands
}

// problemVBuckets returns a vbucket of each kind of problem.
func (o *operator) problemVBuckets(status clusterStatus) (vbs []int) {
	record := status.Buckets[0]
	kinds := map[string]bool{}
	for _, held := range record.Held {
		if !kinds[held.Kind] {
			vbs = append(vbs, held.VB)
		}
		kinds[held.Kind] = true
	}
	for vb := range vbuckets {
		if len(record.Kept[vb]) > 0 {
			vbs = append(vbs, vb)
			break
		}
	}
	if record.Map.Lost+record.Map.Short == 0 {
		return vbs
	}
	chains := o.cluster.chains()
	for _, wrong := range []func(vb int) bool{
		func(vb int) bool { return chains[vb].Active() == "" },
		func(vb int) bool { return chains[vb].Active() != "" && slices.Contains(chains[vb], "") },
	} {
		for vb := range chains {
			if wrong(vb) {
				vbs = append(vbs, vb)
				break
			}
		}
	}
	return vbs
}

var commandText = regexp.MustCompile(`shearpin ([a-z][a-z-]*)((?: [^\s;:()]+)*)`)

// commandsIn finds commands that can be typed as they stand. The text continues after a command, so
// it ends with the last word that can belong to it.
func (o *operator) commandsIn(text string) (commands []string) {
	for _, found := range commandText.FindAllStringSubmatch(text, -1) {
		command := "shearpin " + found[1]
		for i, word := range strings.Fields(found[2]) {
			bare := strings.TrimRight(word, ",.")
			if !o.argument(bare) && !(i == 0 && (found[1] == "nodes" || found[1] == "buckets")) {
				break
			}
			command += " " + bare
			if bare != word {
				break
			}
		}
		if strings.Contains(command, "--help") {
			continue
		}
		changes := !slices.Contains([]string{"plan", "explain", "status", "reports", "janitor"}, found[1]) // which runs by itself
		complete := command != "shearpin nodes add" && command != "shearpin buckets adopt"                 // else words are missing
		if changes && complete && !slices.Contains(commands, command) {
			commands = append(commands, command)
		}
	}
	return commands
}

func (o *operator) argument(word string) bool {
	if _, err := strconv.Atoi(word); err == nil || strings.HasPrefix(word, "--") || word == bucketName {
		return true
	}
	for name := range strings.SplitSeq(word, ",") {
		if !slices.ContainsFunc(o.nodes, func(n *exposedNode) bool { return n.name == name }) {
			return false
		}
	}
	return true
}

// warningText is a sentence such as: 12 vbuckets (0-9, 12, 15) may lack changes made since
// 2026-12-21 03:12:05.
var warningText = regexp.MustCompile(`(?:\d+ vbuckets \(([^)]*)\)|vb (\d+)) ` +
	`(?:may lack changes made since (?:(\d{4}-\d\d-\d\d \d\d:\d\d:\d\d)|an unknown time)|lost all documents)`)

// listen notes the vbuckets that a text names as possibly lacking changes.
func (o *operator) listen(text string) {
	for _, found := range warningText.FindAllStringSubmatch(text, -1) {
		warning := warning{given: time.Now()}
		if found[3] != "" {
			var err error
			warning.since, err = time.ParseInLocation(time.DateTime, found[3], time.Local)
			require.NoError(o.cluster.t, err)
		}
		for part := range strings.SplitSeq(found[1]+found[2], ", ") {
			from, to, ranged := strings.Cut(part, "-")
			if !ranged {
				to = from
			}
			first, err := strconv.Atoi(from)
			if err != nil {
				continue // the list is truncated with "…", so the rest is unknown
			}
			last, err := strconv.Atoi(to)
			require.NoError(o.cluster.t, err)
			for vb := first; vb <= last; vb++ {
				o.warned[vb] = append(o.warned[vb], warning)
			}
		}
	}
}
