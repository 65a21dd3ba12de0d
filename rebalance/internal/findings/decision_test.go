package findings

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func parseChain(words []string) (chain vbmap.Chain) {
	for _, word := range words {
		chain = append(chain, strings.Trim(word, "-"))
	}
	return chain
}

// parseEvidence reads words such as a=readable, b=unreadable, c=equal, d=differs and keep=a.
func parseEvidence(active string, words []string) Evidence {
	e := Evidence{Readable: map[string]bool{}, Differing: map[string]int{}, Kind: cluster.DiffersDocuments}
	for _, word := range words {
		switch node, result, _ := strings.Cut(word, "="); {
		case node == "keep":
			e.Keep, e.Kind = result, cluster.DiffersExpiry
		case strings.HasSuffix(result, "readable"):
			e.Readable[node] = result == "readable"
		default:
			e.Readable[node], e.Readable[active] = true, true
			e.Differing[node] = strings.Count(result, "differs")
		}
	}
	return e
}

func summary(f Finding, chain vbmap.Chain) string {
	if !f.IsOpen() {
		return fmt.Sprint("closed, obsolete ", f.Obsolete)
	}
	protected := lists.Keep(f.nodes(), func(node string) bool { return f.Protects(node, chain) })
	return fmt.Sprint("good ", lists.Keep(f.nodes(), f.IsGood), ", protected ", protected)
}

// Each line of a case is a step in the life of one vbucket. The expected result follows an arrow.
func TestTheRule(t *testing.T) {
	datadriven.RunTest(t, "testdata/rule.txt", func(t *testing.T, d *datadriven.TestData) string {
		var f Finding
		var chain vbmap.Chain
		for line := range strings.Lines(d.Input) {
			step, want, isChecked := strings.Cut(strings.TrimSpace(line), " => ")
			words, got := strings.Fields(step), ""
			switch args := words[1:]; words[0] {
			case "chain":
				chain = parseChain(args)
				f = f.in(chain)
			case "read":
				f = f.With(chain, parseEvidence(chain.Active(), args))
			case "choose":
				f = f.Chosen(chain, args[0])
			case "old":
				f = f.WithOldCopies(chain, args)
			case "gone":
				var isLoss bool
				if f, isLoss = f.Without(chain, parseChain(args).Contains); isLoss {
					got = "loss, " + summary(f, chain)
				}
			case "want":
				allowed, _ := Bucket{0: f}.Restrict(vbmap.Map{chain}, vbmap.Map{parseChain(args)}, []string{"spare"})
				assert.True(t, f.Allows(chain, allowed[0]), line)
				got = allowed[0].String()
			default:
				t.Fatalf("unknown step %q", line)
			}
			if isChecked {
				assert.Equal(t, want, cmp.Or(got, summary(f, chain)), "%s: %s", d.Cmd, line)
			}
			differing, unreadable := Bucket{0: f}.Describe(vbmap.Map{chain})
			assert.Equal(t, f.IsOpen(), len(differing)+len(unreadable) > 0, "the status shows whatever restricts a step")
		}
		return ""
	})
}

func TestACopyIsShieldedIfMoreThanExpiriesDiffer(t *testing.T) {
	e := parseEvidence("a", []string{"b=differs"})
	e.ExpiresEarly("b", 100)
	f := Finding{}.With(vbmap.Chain{"a", "b"}, e)
	assert.Equal(t, vbmap.Chain{"b", ""}, f.Shielded(vbmap.Chain{"b", "a"}))
	assert.Equal(t, vbmap.Chain{"a", "b"}, f.Shielded(vbmap.Chain{"a", "b"}))
}
