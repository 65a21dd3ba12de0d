package quorum

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"
)

// states are the states of a member, by their names in testdata/steps.
var states = map[string]Member{
	"up": {Name: "started", Works: true}, "down": {Name: "started"}, "unstarted": {},
	"learner": {Name: "started", Learner: true}, "unstarted-learner": {Learner: true},
}

func member(url, state string) Member {
	m := states[state]
	m.URL = url
	return m
}

func TestEachGoalChoosesItsNextStep(t *testing.T) {
	datadriven.RunTest(t, "testdata/steps", func(_ *testing.T, d *datadriven.TestData) string {
		urls := d.CmdArgs[0].Vals
		goal := map[string]Goal{
			"join": Join(urls[0], d.HasArg("has-data")), "promote": Promote(urls[0]), "remove": Remove(urls, d.HasArg("down")),
		}[d.Cmd]
		var output strings.Builder
		for line := range strings.Lines(d.Input) {
			var members []Member
			for field := range strings.FieldsSeq(line) {
				url, state, _ := strings.Cut(field, "=")
				members = append(members, member(url, state))
			}
			switch step, err := goal(members); {
			case err != nil:
				fmt.Fprintln(&output, err)
			case step.Action == "":
				fmt.Fprintln(&output, "done")
			default:
				fmt.Fprintln(&output, step.Action, step.Member.URL)
			}
		}
		return output.String()
	})
}

func TestNoStepLosesTheQuorum(t *testing.T) {
	urls := []string{"a", "b", "c", "d", "e"}
	goals := []Goal{Join("a", false), Join("a", true), Join("new", false), Promote("a"), Remove(urls[:1],
		false), Remove(urls[:2], true), Remove(urls, false)}
	var try func(members []Member)
	try = func(members []Member) {
		for _, goal := range goals {
			step, err := goal(members)
			if err != nil || step.Action == "" {
				continue
			}
			after := slices.DeleteFunc(slices.Clone(members), func(m Member) bool { return m == step.Member })
			if step.Action == promoted {
				after = append(after, member(step.Member.URL, "up"))
			}
			if working, down := voters(members); working > len(down) { // without a quorum, there is no list to decide on
				working, down = voters(after)
				require.Greater(t, working, len(down), "%v: %v", members, step)
			}
		}
		for state := range states {
			if len(members) < len(urls) {
				try(append(slices.Clone(members), member(urls[len(members)], state)))
			}
		}
	}
	try(nil)
}
