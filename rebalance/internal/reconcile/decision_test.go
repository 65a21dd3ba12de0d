package reconcile

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/diverged"
)

var start = time.Unix(1e9, 0)

// factsOf parses the notation of testdata/decisions.txt.
func factsOf(text string) Facts {
	f := Facts{Now: start, Status: cluster.Status{State: cluster.Idle}}
	b := cluster.BucketStatus{Name: "orders", Checked: start, Map: cluster.MapSummary{Nodes: map[string]cluster.CopyCount{}}}
	for word := range strings.FieldsSeq(text) {
		switch word {
		case "maintenance":
			f.Maintenance = &cluster.Maintenance{}
		case "busy":
			f.State = cluster.Rebalancing
		case "unannounced":
			f.Unannounced = true
		case "unbalanced":
			b.Map.Moving = 1
		case "lost":
			b.Map.Lost = 1
		case "conflict":
			b.Held = []cluster.HeldVBucket{{Kind: cluster.HeldConflict}}
		case "loss", "emptied":
			b.Losses = []cluster.PossibleLoss{{Found: start, Emptied: word == "emptied"}}
		default:
			addNode(&f, &b, strings.Split(word, ","))
		}
	}
	f.Buckets = []cluster.BucketStatus{b}
	return f
}

func addNode(f *Facts, b *cluster.BucketStatus, words []string) {
	name, addr, moves := strings.Cut(words[0], "@")
	m := cluster.Member{Node: cluster.Node{Name: name, Addr: name}, Membership: cluster.Active}
	wanted, health := m.Node, cluster.NodeStatus{Node: name, State: cluster.NodeUp}
	if moves {
		wanted.Addr = addr
	}
	for _, word := range words[1:] {
		switch word {
		case "out":
			m.Membership = cluster.FailedOver
		case "dead":
			health.State, health.Problem = cluster.NodeDown, cluster.NodeRefused
		case "login":
			health.State, health.Problem = cluster.NodeDown, cluster.NodeLogin
		case "full":
			health.Problem = cluster.NodeFull
		case "heavier":
			wanted.Weight = 2
		case "awaited":
			f.Awaited = append(f.Awaited, name)
		case "returning":
			f.Returns = append(f.Returns, cluster.Return{Node: name})
		case "diverged":
			b.KeptChanges = append(b.KeptChanges, cluster.DivergedCopy{Node: name})
		}
	}
	if !slices.Contains(words, "unwanted") {
		f.Wanted = append(f.Wanted, wanted)
	}
	if slices.Contains(words, "new") {
		return
	}
	f.Members, f.Nodes = append(f.Members, m), append(f.Nodes, health)
	if !slices.Contains(words, "unused") {
		f.Needed, b.Map.Nodes[name] = append(f.Needed, name), cluster.CopyCount{Active: 1}
	}
}

func describe(result cluster.Reconciliation, step *Step) string {
	switch {
	case step != nil:
		text := fmt.Sprint(step, " leaving ", step.Leaving, " saving ", step.Save)
		return strings.NewReplacer(" leaving []", "", " saving []", "").Replace(text)
	case result.Loss != nil:
		_, call, _ := strings.Cut(result.Loss.Error(), "to accept the loss, ")
		return call
	case result.Converged:
		return "converged"
	case len(result.Waiting) > 0:
		return "wait"
	}
	return "no reason"
}

func TestDecisions(t *testing.T) {
	failures := map[string]error{
		"fails": errors.New("failed"), "unsafe": &cluster.UnsafeFailover{}, "unsaved": diverged.ErrCannotSave,
		"another engine": &cluster.AnotherEngineError{}, "stopped": cluster.ErrStopped,
	}
	text, err := os.ReadFile("testdata/decisions.txt")
	require.NoError(t, err)
	for _, block := range strings.Split(strings.TrimSpace(string(text)), "\n\n")[1:] {
		lines := strings.Split(block, "\n")
		var m Machine
		for _, line := range lines[1:] {
			given, rest, _ := strings.Cut(line, " => ")
			expected, failure, fails := strings.Cut(rest, " ! ")
			result, step := m.Next(factsOf(given))
			if !assert.Equal(t, expected, describe(result, step), "%s\n%s", lines[0], line) || !fails {
				continue
			}
			require.Contains(t, failures, failure)
			m.HandleResult(*step, failures[failure], start)
			if step.Kind == Move {
				m.HandleRefusals(map[string]error{step.Nodes[0]: failures[failure]})
			}
		}
	}
}

func TestBackoffAfterFailureDoublesUpToLimit(t *testing.T) {
	for given, expected := range map[string][]int{"a b,new": {0, 2, 6, 14, 30, 62, 94, 126}, "a unbalanced": {0, 2, 6, 14, 30, 62, 126}} {
		var m Machine
		var attempts []int
		for second := range 130 {
			f := factsOf(given)
			f.Now = start.Add(time.Duration(second) * time.Second)
			if _, step := m.Next(f); step != nil {
				attempts = append(attempts, second)
				m.HandleResult(*step, errors.New("no luck"), f.Now)
				assert.Contains(t, m.Result(f, *step).Waiting[0], "no luck")
			}
		}
		assert.Equal(t, expected, attempts, given)
	}
}
