package repair

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// TestDecisions runs the cases in testdata: the state of a vbucket, and the expected decision. The
// commands:
//
//	janitor map=(A, B) [fast-forward=(C, B)] [failed-over=(C)] [replaced=(C)] [unfenced=(C)] [silent=(B)] [NODE=(COPY)]...
//		[behind=(B)] [forgot=(C)] [excluded=(C)]    copies with a gap
//		[unreadable=(B)] [wrong-clock=(B)] [stalled=(A)]
//	failover A map=(A, B) ... [still-fed=(B)] [emptied] [was-empty] [no-disk]    A is failed over
//
// The servers are A, B and C, and "-" is an undefined member. A node that is neither silent nor
// failed over has answered, and has no copy unless one is given. A copy is a state and the high
// seqno, and any of these:
//
//	log 2@50 1@0            the failover log, newest branch first: vbucket UUID 2 began at seqno 50; otherwise it is 1@0
//	uuid 2                  the log has not been read
//	topology A B | C B
//	complete 9              the copy is inside a snapshot; the last complete one ended at seqno 9
//	prepared 55             the last durable write
//	unpersisted 10          so many of the copy's latest seqnos aren't on disk
//	loaded 90               the copy is unadmitted, and its file ended at seqno 90
//	intact                  it has lost nothing in its restart
//	visible 50              the last change that clients can read
//
// A failover is decided a second time with AllowUnsafe, and that is shown if it makes a difference.
func TestDecisions(t *testing.T) {
	for _, file := range []string{"testdata/janitor", "testdata/failover"} {
		datadriven.RunTest(t, file, func(t *testing.T, d *datadriven.TestData) string {
			c := newCase(t, d)
			if d.Cmd == "janitor" {
				return c.format(t, Decide(c.Case)) + "\n"
			}
			decided := c.describeFailover(t)
			c.AllowUnsafe = true
			if unsafe := c.describeFailover(t); unsafe != decided {
				decided += "\nunsafe: " + unsafe
			}
			return decided + "\n"
		})
	}
}

func newCase(t *testing.T, d *datadriven.TestData) FailoverCase {
	c := FailoverCase{VB: 7, Servers: []string{"A", "B", "C"}, Copies: map[string]Copy{}, Gaps: map[string]insync.Gap{}}
	var silent []string
	for _, arg := range d.CmdArgs {
		switch arg.Key {
		case "map":
			c.Chain = newChain(arg.Vals)
		case "fast-forward":
			c.FastForward = newChain(arg.Vals)
		case "failed-over":
			c.FailedOver = arg.Vals
		case "replaced":
			c.Replaced = arg.Vals
		case "handed-over":
			c.HandedOver = arg.Vals
		case "unreadable":
			c.Finding.Copies = map[string]findings.Copy{}
			for _, node := range c.Servers {
				c.Finding.Copies[node] = findings.Copy{Variant: 1, Unreadable: slices.Contains(arg.Vals, node)}
			}
		case "wrong-clock":
			c.WrongClocks = arg.Vals
		case "stalled":
			c.Stalled = arg.Vals
		case "no-disk":
			c.HasNoDisk = true
		case "emptied":
			c.Emptied = true
		case "was-empty":
			c.WasEmpty = true
		case "unfenced":
			c.Unfenced = arg.Vals
		case "silent":
			silent = arg.Vals
		case "behind", "forgot", "excluded":
			for _, node := range arg.Vals {
				c.Gaps[node] = insync.Gap{Forgot: arg.Key == "forgot", Excluded: arg.Key == "excluded"}
			}
		case "still-fed":
			c.Fed = map[string]string{arg.Vals[0]: c.FailedOver[0]}
		default:
			if len(arg.Vals) == 0 {
				c.FailedOver = []string{arg.Key}
			} else {
				c.Copies[arg.Key] = newCopy(t, arg.Vals)
			}
		}
	}
	for _, node := range lists.Exclude(lists.Union(c.Servers, c.Chain, c.FastForward), lists.Union(silent, c.FailedOver)...) {
		if _, given := c.Copies[node]; !given {
			c.Copies[node] = Copy{}
		}
	}
	c.Lacks = lacks(t, c)
	return c
}

// lacks asks a tracker that has the gaps of a case.
func lacks(t *testing.T, c FailoverCase) *cluster.PossibleLoss {
	var gaps []string
	for node, gap := range c.Gaps {
		gaps = append(gaps,
			fmt.Sprintf(`{"node":%q,"forgot":%v,"fenced":%v,"vbuckets":[[%d,%[4]d]]}`, node, gap.Forgot, gap.Excluded, c.VB))
	}
	tracker, err := insync.Load(store.BucketDoc{UUID: "u"}, []byte(`{"uuid":"u","gaps":[`+strings.Join(gaps, ",")+`]}`))
	require.NoError(t, err)
	return tracker.Lacks(c.VB, c.Chain, lists.Exclude(c.Chain, c.FailedOver...))
}

func newChain(nodes []string) vbmap.Chain {
	chain := vbmap.Chain(slices.Clone(nodes))
	for i, node := range chain {
		chain[i] = strings.TrimSuffix(node, "-")
	}
	return chain
}

func newCopy(t *testing.T, words []string) Copy {
	number := func(word string) uint64 {
		n, err := strconv.ParseUint(word, 10, 64)
		require.NoError(t, err)
		return n
	}
	name, high, _ := strings.Cut(words[0], " ")
	state, err := mcbp.ParseVBucketState(name)
	require.NoError(t, err)
	c := copyOf(state, number(high), first)
	for _, detail := range words[1:] {
		switch what, value, _ := strings.Cut(detail, " "); what {
		case "log":
			c.FailoverLog = nil
			for branch := range strings.FieldsSeq(value) {
				uuid, began, _ := strings.Cut(branch, "@")
				c.FailoverLog = append(c.FailoverLog, kv.FailoverEntry{UUID: number(uuid), Seqno: number(began)})
			}
			c.UUID = c.FailoverLog[0].UUID
		case "uuid":
			c.UUID, c.FailoverLog = number(value), nil
		case "topology":
			for chain := range strings.SplitSeq(value, " | ") {
				c.Topology = append(c.Topology, strings.Fields(chain))
			}
		case "complete":
			c.Unfinished, c.Complete = true, number(value)
		case "prepared":
			c.HighPrepared = number(value)
		case "unpersisted":
			c.Unpersisted = number(value)
		case "intact":
			c.Intact = true
		case "loaded":
			c.Unadmitted, c.Loaded = true, number(value)
		case "visible":
			c.Visible = number(value)
		default:
			require.Fail(t, "no such detail", "%q", detail)
		}
	}
	return c
}

// format returns a decision as text. A new active must get the new chain as its topology.
func (c FailoverCase) format(t *testing.T, d Decision) string {
	require.Equal(t, c.VB, d.VB)
	if d.Hold != nil {
		require.Equal(t, Decision{VB: c.VB, Hold: d.Hold, Chain: c.Chain}, d, "nothing changes")
		return "held: " + d.Hold.String()
	}
	text := []string{"map " + d.Chain.String()}
	for _, a := range d.Actions {
		var topology [][]string
		if a.State == mcbp.VBucketActive {
			topology = [][]string{insync.Topology(d.Chain, func(node string) bool { return c.Gaps[node].Excluded })}
		}
		require.Equal(t, topology, a.Topology)
		if a.State == mcbp.VBucketMissing {
			text = append(text, "delete "+a.Node)
		} else {
			text = append(text, fmt.Sprintf("set %s %v", a.Node, a.State))
		}
	}
	for _, s := range d.Streams {
		require.EqualValues(t, c.VB, s.VB)
		text = append(text, fmt.Sprintf("stream %s→%s", s.Producer, s.Consumer))
	}
	if d.Again {
		text = append(text, "poll again")
	}
	if len(d.Silent) > 0 {
		text = append(text, "without "+strings.Join(d.Silent, ", "))
	}
	if d.AwaitsFlush {
		text = append(text, "await the flush")
	}
	for _, node := range d.Kept {
		text = append(text, "keep "+node)
	}
	return strings.Join(text, "; ")
}

func (c FailoverCase) describeFailover(t *testing.T) string {
	d := DecideFailover(c)
	text := c.format(t, d.Decision)
	for _, flag := range []struct {
		name string
		set  bool
	}{{"promoted", d.Promoted}, {"conflict overruled", d.Overruled}, {"half-built", d.HalfBuilt}, {"lost", d.Lost}} {
		if flag.set {
			text += "; " + flag.name
		}
	}
	return text
}

// first is the failover log of every copy that was fed by the first active.
var first = []kv.FailoverEntry{{UUID: 1, Seqno: 0}}

func copyOf(state mcbp.VBucketState, high uint64, log []kv.FailoverEntry) Copy {
	return Copy{State: state, HighSeqno: high, UUID: log[0].UUID, FailoverLog: log}
}

func TestJanitorDecisionDoesNotAliasItsInput(t *testing.T) {
	c := Case{
		Chain: vbmap.Chain{"A", "B"}, Servers: []string{"A", "B", "C"},
		Copies: map[string]Copy{"A": copyOf(mcbp.VBucketActive, 100, first), "B": copyOf(mcbp.VBucketReplica, 100, first), "C": {}},
	}
	decision := Decide(c)
	decision.Chain[0] = "Z"
	assert.Equal(t, vbmap.Chain{"A", "B"}, c.Chain)
	assert.True(t, slices.IsSorted(c.Servers))
}
