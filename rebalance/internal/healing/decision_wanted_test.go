package healing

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
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/diverged"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

var start = time.Unix(1e9, 0)

// factsOf parses the notation of testdata/wanted.txt.
func factsOf(text string) *facts {
	f := &facts{At: start, State: cluster.Idle, KnowsDamage: true, Buckets: []store.BucketDoc{{Name: "orders"}}}
	f.Goal = &goal{Now: start, Silent: map[string]error{}}
	b := cluster.BucketStatus{Name: "orders", Checked: start, Map: cluster.MapSummary{Nodes: map[string]cluster.CopyCount{}}}
	for word := range strings.FieldsSeq(text) {
		switch word {
		case "maintenance":
			f.Maintenance = true
		case "later":
			f.At = start.Add(time.Hour)
		case "busy":
			f.State = cluster.Rebalancing
		case "rebuilding":
			f.State, f.Run = cluster.Rebalancing, rebalancer.Rebuild
		case "replica":
			b.Replicas++
		case "short":
			b.Map.Short = 1
			f.Buckets[0].Map = vbmap.Map{{"a", vbmap.Undefined}}
		case "never":
			f.Settings = cluster.AutoFailoverSettings{Mode: cluster.AutoFailoverOn, RebuildAfter: cluster.Never}
		case "off":
			f.Settings.Mode = cluster.AutoFailoverOff
		case "cancelled":
			f.RebuildCancelled = true
		case "unannounced":
			f.Goal.Unannounced = true
		case "unbalanced":
			b.Map.Moving = 1
		case "lost":
			b.Map.Lost = 1
		case "conflict":
			b.Held = []cluster.HeldVBucket{{Kind: cluster.HeldConflict}}
		case "loss", "emptied":
			b.Losses = []cluster.PossibleLoss{{Found: start, Emptied: word == "emptied", VBuckets: []uint16{0}}}
		default:
			addNode(f, &b, strings.Split(word, ","))
		}
	}
	f.Goal.State = f.State
	f.Goal.Buckets = []cluster.BucketStatus{b}
	f.Goal.compare(f)
	return f
}

func addNode(f *facts, b *cluster.BucketStatus, words []string) {
	name, addr, moves := strings.Cut(words[0], "@")
	m := cluster.Member{Name: name, Addr: name, Membership: cluster.Active}
	wanted, status := m.Node, cluster.NodeStatus{Node: name, State: cluster.NodeUp}
	if moves {
		wanted.Addr = addr
	}
	for _, word := range words[1:] {
		switch word {
		case "out":
			m.Membership = cluster.FailedOver
		case "dead":
			status.State, status.Problem = cluster.NodeDown, cluster.NodeRefused
		case "login":
			status.State, status.Problem = cluster.NodeDown, cluster.NodeLogin
		case "full":
			status.Problem = cluster.NodeFull
		case "heavier":
			wanted.Weight = 2
		case "awaited":
			f.SetReturn(catalog.PendingReturn{Node: name, Without: []string{b.Name}})
		case "silent":
			f.Goal.Silent[name] = errors.New("refused")
		case "returning":
			f.SetReturn(catalog.PendingReturn{Node: name})
			f.Settings = cluster.AutoFailoverSettings{Mode: cluster.AutoFailoverOn, AddBackAfter: 30}
		case "diverged":
			b.KeptChanges = append(b.KeptChanges, cluster.DivergedCopy{Node: name})
		}
	}
	if !slices.Contains(words, "unwanted") {
		f.Goal.Wanted = append(f.Goal.Wanted, wanted)
	}
	if slices.Contains(words, "new") {
		return
	}
	f.Members = append(f.Members, m.Node)
	f.Goal.Members = append(f.Goal.Members, m)
	f.Goal.Nodes = append(f.Goal.Nodes, status)
	if !slices.Contains(words, "unused") {
		f.Buckets[0].Servers = append(f.Buckets[0].Servers, name)
		b.Map.Nodes[name] = cluster.CopyCount{Active: 1}
	}
}

func describe(result cluster.Reconciliation, step *step) string {
	switch {
	case step != nil:
		text := fmt.Sprint(step, " leaving ", step.order.Remove, " saving ", step.save)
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
		"another engine": &cluster.AnotherEngineError{}, "stopped": cluster.ErrStopped, "expiry": cluster.ErrExpiryNotConfirmed,
	}
	text, err := os.ReadFile("testdata/wanted.txt")
	require.NoError(t, err)
	for _, block := range strings.Split(strings.TrimSpace(string(text)), "\n\n")[1:] {
		lines := strings.Split(block, "\n")
		m := newMemory()
		for _, line := range lines[1:] {
			given, rest, _ := strings.Cut(line, " => ")
			expected, failure, fails := strings.Cut(rest, " ! ")
			f := factsOf(given)
			m.observe(f)
			d := decide(f, m)
			if !assert.Equal(t, expected, describe(d.result, d.step), "%s\n%s", lines[0], line) || !fails {
				continue
			}
			require.Contains(t, failures, failure)
			err := failures[failure]
			if d.step.kind == followStep {
				err = refusedAddresses{err, map[string]error{d.step.nodes[0]: err}}
			}
			m.handleEnd(d.step, err, false, start)
		}
	}
}

func TestBackoffAfterFailureDoublesUpToLimit(t *testing.T) {
	for given, expected := range map[string][]int{"a b,new": {0, 2, 6, 14, 30, 62, 94, 126}, "a unbalanced": {0, 2, 6, 14, 30, 62, 126}} {
		m := newMemory()
		var attempts []int
		for second := range 130 {
			f := factsOf(given)
			f.At = start.Add(time.Duration(second) * time.Second)
			m.observe(f)
			if d := decide(f, m); d.step != nil {
				attempts = append(attempts, second)
				m.handleEnd(d.step, errors.New("no luck"), false, f.At)
				assert.Contains(t, decide(f, m).result.Waiting[0], "no luck")
			}
		}
		assert.Equal(t, expected, attempts, given)
	}
}
