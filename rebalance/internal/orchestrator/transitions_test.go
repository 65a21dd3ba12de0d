package orchestrator

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// transitions describes a machine M with effects E: the steps that lead to each of its states, and
// all its events.
type transitions[M, E any] struct {
	begin  func() M
	states map[string]func(m M)
	events []transition[M, E]
	effect func(m M, e E) string
	state  func(m M) string
}

type transition[M, E any] struct {
	name string
	do   func(m M) []E
}

// check compares the machine's behaviour with a file. The file has a case for each state, with a
// line for each event that has an effect or changes the state.
func (all transitions[M, E]) check(t *testing.T, file string) {
	covered := map[string]bool{}
	datadriven.RunTest(t, file, func(t *testing.T, d *datadriven.TestData) string {
		name := d.Cmd
		for _, arg := range d.CmdArgs {
			name += " " + arg.Key
		}
		require.Contains(t, all.states, name)
		covered[name] = true
		var table strings.Builder
		for _, event := range all.events {
			m := all.begin()
			all.states[name](m)
			before := all.state(m)
			var did []string
			for _, effect := range event.do(m) {
				did = append(did, all.effect(m, effect))
			}
			if after := all.state(m); after != before {
				did = append(did, "now "+after)
			}
			if len(did) > 0 {
				fmt.Fprintf(&table, "%s: %s\n", event.name, strings.Join(did, ", "))
			}
		}
		return table.String()
	})
	assert.Len(t, covered, len(all.states), "states without a case")
}
