package nodes

import (
	"errors"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/erase"
)

var purposes = map[string]Purpose{
	"look": Look, "survey": Survey, "adopt": Adopt, "publish": Publish, "compact": Compact, "await": await, "change": Change,
	"create": create, "erase": Erase, "demote": demote, "demote-beside": demoteBeside,
	"quiesce": quiesce, "take-over": TakeOver, "leave": Leave,
	"start-agent": startAgent, "begin-epoch": beginEpoch, "command": changeCopies,
	"end-replications": endReplications, "publish-map": publishMap, "publish-else": publishElse, "configure": Configure,
	"while-held": whileHeld, "look-for-old": lookForOld,
}

// question is a fact about a node, with all its values.
type question struct {
	name    string
	answers []answer
}

type answer struct {
	text string
	fact
}

var questions = []question{
	{"node", []answer{{"up", fact{}}, {"down", fact{err: &cluster.NodeDownError{}}}}},
	{"engine", []answer{
		{"ours", fact{}},
		{"ours (just asked)", fact{asked: true}},
		{"not asked yet", fact{err: errNotIdentified}},
		{"silent (just asked)", fact{errors.New("no answer"), true}},
		{"no member's", fact{err: cluster.ErrUnknownNode}},
		{"two members'", fact{err: &cluster.TwoNamesError{}}},
		{"two members' (just asked)", fact{&cluster.TwoNamesError{}, true}},
		{"another cluster's", fact{err: &cluster.NodeTakenError{}}},
		{"another cluster's (just asked)", fact{&cluster.NodeTakenError{}, true}},
	}},
	{"store", []answer{
		{"confirmed", fact{asked: true}},
		{"not compared with the nodes' maps yet", fact{}},
		{"confirmed by nobody", fact{ErrNobodyAnswered, true}},
		{"not compared with the copies yet", fact{ErrNotCompared, true}},
		{"without the bucket", fact{errors.New("not found"), true}},
		{"older than the nodes' maps", fact{&cluster.StoreOlderError{}, true}},
		{"restored, and not confirmed by all", fact{&cluster.StoreUnconfirmedError{}, true}},
		{"wrong about the nodes' addresses", fact{&cluster.ExchangedNodesError{}, true}},
	}},
	{"to be erased", []answer{
		{"nothing", fact{}}, {"something", fact{err: &erase.Error{}}}, {"something (just tried)", fact{&erase.Error{}, true}},
	}},
	{"stranger's bucket", []answer{
		{"none", fact{asked: true}}, {"not looked for yet", fact{}}, {"there", fact{&cluster.SeparateBucketsError{}, true}},
	}},
}

// TestGate has a table in testdata/gate for each purpose, with the decision for every combination
// of facts about the node. Facts that make no difference are left out. -rewrite regenerates the
// tables.
func TestGate(t *testing.T) {
	var tried []string
	datadriven.RunTest(t, "testdata/gate", func(t *testing.T, d *datadriven.TestData) string {
		require.Contains(t, purposes, d.Cmd)
		tried = append(tried, d.Cmd)
		return strings.TrimLeft(table(purposes[d.Cmd], nil), ":\n ") + "\n"
	})
	assert.ElementsMatch(t, slices.Collect(maps.Keys(purposes)), tried)
	source, err := os.ReadFile("gate.go")
	require.NoError(t, err)
	assert.Len(t, purposes, strings.Count(string(source), "= Purpose{"), "a purpose is missing here")
}

// table describes the decisions for a purpose after the first answers. Its lines begin
// with a line break.
func table(p Purpose, known []answer) string {
	if len(known) == len(questions) {
		return ": " + outcome(p, known)
	}
	next := questions[len(known)]
	var results []string
	answers := map[string][]string{}
	for _, a := range next.answers {
		result := table(p, append(slices.Clone(known), a))
		if answers[result] == nil {
			results = append(results, result)
		}
		answers[result] = append(answers[result], a.text)
	}
	if len(results) == 1 {
		return results[0]
	}
	var lines strings.Builder
	for _, result := range results {
		lines.WriteString("\n" + next.name + " = " + strings.Join(answers[result], " | ") + strings.ReplaceAll(result, "\n", "\n    "))
	}
	return lines.String()
}

func outcome(p Purpose, current []answer) string {
	next, err := gate(p, nodeFacts{
		down: current[0].err, engine: current[1].fact, store: current[2].fact, left: current[3].fact, stranger: current[4].fact,
	})
	if err != nil {
		i := slices.IndexFunc(current, func(a answer) bool { return a.err == err }) //nolint:errorlint // the very same
		return "leave it alone, because of: " + questions[i].name
	}
	return map[step]string{
		decided: "go on", askEngine: "ask the engine", askNodes: "ask the nodes for their maps",
		eraseFirst: "erase it", lookForStranger: "look for it",
	}[next]
}
