package insync

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// TestGaps runs the stories in testdata/gaps, each about one vbucket. The commands:
//
//	bucket map=(A, B)                a new story, with this chain
//	poll NODE=(COPY)...             what the nodes answer; a minute passes between two polls, with 100 changes
//	poll soon NODE=(COPY)...        the same, only a second later
//	poll NODE=(heard)               it does not answer, but others still hear it
//	choose [map=(A, B)]             the repair decides on this chain, or on the old one
//	gone A                           A sends its last byte
//	serving A                        a failover is checked, and A is not known to be gone
//	admit A                         A admits clients
//	exclude C                       the active has confirmed a topology without C
//	claim                           a rebalance claims the bucket
//	older-release                   a manager of an older release has claimed it
//	lose A                          what a failover of A would say
//	dismiss A C=100                 A is failed over; C does not answer, and has confirmed 100 at most
//	restart [after=60]              the next manager reads what this one has stored, some minutes later
//	wait 60                         nobody polls for some minutes
//	damage                          it cannot read that
//
// A copy is a state and the high seqno, and any of these: "from B", its live stream; "disk 90", how
// far it has been written to the disk, if not all of it; "refusing", its node lets no clients in;
// "uuid 2"; "counts A B", its topology; "heard A 30", the minutes since its node last heard A;
// "silent A 9s", the same more exactly; "lag 3s", its agent knows that it has all that its active
// had 3 s ago; "newest now", its node says that its newest change was made just now, although the
// seqno is older.
func TestGaps(t *testing.T) {
	var (
		g     *Tracker
		chain vbmap.Chain
		now   time.Time
		last  map[string]workercmd.Copies
	)
	bucket := store.BucketDoc{Name: "orders", UUID: "u"}
	datadriven.RunTest(t, "testdata/gaps", func(t *testing.T, d *datadriven.TestData) string {
		switch d.Cmd {
		case "bucket":
			g, chain, now = New(), newChain(d.CmdArgs[0].Vals), time.Time{}
			return ""
		case "poll":
			if d.HasArg("soon") {
				now, d.CmdArgs = now.Add(time.Second), d.CmdArgs[1:]
			} else {
				now = now.Add(time.Minute)
			}
			last = map[string]workercmd.Copies{}
			newest := map[string]time.Time{}
			var heard []string
			for _, arg := range d.CmdArgs {
				if arg.Vals[0] == "heard" {
					heard = append(heard, arg.Key)
					continue
				}
				last[arg.Key] = newAnswer(t, arg.Vals)
				newest[arg.Key] = time.Time{}.Add(diskLag + time.Duration(last[arg.Key].Copies[0].HighSeqno/100)*time.Minute)
				if slices.Contains(arg.Vals, "newest now") {
					newest[arg.Key] = now
				}
			}
			aged, _ := g.Suspects(last)
			maps.DeleteFunc(newest, func(node string, _ time.Time) bool { return !slices.Contains(aged, node) })
			g.Observe(Poll{At: now, Map: vbmap.Map{chain}, Answers: last, Heard: heard, Newest: newest})
		case "choose":
			before := chain
			for _, arg := range d.CmdArgs {
				chain = newChain(arg.Vals)
			}
			g.Decided(now, 0, before, chain, last)
		case "wait":
			now = now.Add(minutes(t, d.CmdArgs[0].Key))
		case "gone":
			g.LastHeard(d.CmdArgs[0].Key, now)
		case "serving":
			g.MayServe(d.CmdArgs[0].Key, now)
		case "admit":
			g.Admitting(d.CmdArgs[0].Key)
			g.Admitted(d.CmdArgs[0].Key, now)
		case "exclude":
			g.Excluding(Key{0, d.CmdArgs[0].Key}, now)
		case "claim":
			g.BeforeMoves(g.epoch + 1)
		case "older-release":
			g.CheckEpoch(store.BucketDoc{Epoch: g.epoch + 1, Map: vbmap.Map{chain}})
		case "lose":
			switch loss := g.Lacks(0, chain, lists.Exclude(chain, keysOf(d)...)); {
			case loss == nil:
				return "nothing is lost\n"
			case loss.Reason != "":
				return "lost: " + lostChanges(loss.Since) + ", because " + loss.Reason + "\n"
			case loss.InSync:
				return "lost: " + lostChanges(loss.Since) + ", although a copy is in sync\n"
			default:
				return "lost: " + lostChanges(loss.Since) + "\n"
			}
		case "dismiss":
			confirmed := map[string]workercmd.Confirmed{}
			for _, arg := range d.CmdArgs[1:] {
				seqno, err := strconv.ParseUint(arg.Vals[0], 10, 64)
				require.NoError(t, err)
				confirmed[arg.Key] = workercmd.Confirmed{0: seqno}
			}
			g.Dismiss(vbmap.Map{chain}, keysOf(d)[:1], last, confirmed)
		case "damage":
			var err error
			g, err = Load(store.BucketDoc{Map: vbmap.Map{chain}}, []byte("{"))
			require.Error(t, err)
		case "restart":
			g.dirty = true
			value, err := g.TakeRecord(bucket.UUID)
			require.NoError(t, err)
			g, err = Load(bucket, value)
			require.NoError(t, err)
			for _, arg := range d.CmdArgs {
				now = now.Add(minutes(t, arg.Vals[0]))
			}
		}
		return describeGaps(g, chain)
	})
}

func newChain(names []string) (chain vbmap.Chain) {
	for _, name := range names {
		chain = append(chain, strings.TrimPrefix(name, "-"))
	}
	return chain
}

func keysOf(d *datadriven.TestData) (keys []string) {
	for _, arg := range d.CmdArgs {
		keys = append(keys, arg.Key)
	}
	return keys
}

func newAnswer(t *testing.T, words []string) workercmd.Copies {
	name, high, _ := strings.Cut(words[0], " ")
	state, err := mcbp.ParseVBucketState(name)
	require.NoError(t, err)
	seqno, err := strconv.ParseUint(high, 10, 64)
	require.NoError(t, err)
	vbCopy := workercmd.Copy{State: state, HighSeqno: seqno, Complete: seqno, Persisted: seqno, UUID: 1}
	answer := workercmd.Copies{Copies: map[uint16]workercmd.Copy{}, Streams: map[uint16]string{}, Admits: true}
	for _, detail := range words[1:] {
		switch what, value, _ := strings.Cut(detail, " "); what {
		case "from":
			answer.Streams[0] = value
		case "disk":
			vbCopy.Persisted, err = strconv.ParseUint(value, 10, 64)
			require.NoError(t, err)
		case "counts":
			vbCopy.Topology = [][]string{strings.Fields(value)}
		case "refusing":
			answer.Admits = false
		case "newest":
		case "heard":
			node, ago, _ := strings.Cut(value, " ")
			answer.Heard = map[string]time.Duration{node: minutes(t, ago)}
		case "silent":
			node, ago, _ := strings.Cut(value, " ")
			silence, err := time.ParseDuration(ago)
			require.NoError(t, err)
			answer.Heard, answer.Silent = map[string]time.Duration{node: time.Minute}, map[string]time.Duration{node: silence}
		case "lag":
			vbCopy.Lag, err = time.ParseDuration(value)
			require.NoError(t, err)
		case "uuid":
			vbCopy.UUID, err = strconv.ParseUint(value, 10, 64)
			require.NoError(t, err)
		default:
			require.Fail(t, "no such detail", "%q", detail)
		}
	}
	if state != mcbp.VBucketMissing {
		answer.Copies[0] = vbCopy
	}
	return answer
}

func minutes(t *testing.T, word string) time.Duration {
	n, err := strconv.Atoi(word)
	require.NoError(t, err)
	return time.Duration(n) * time.Minute
}

func describeGaps(g *Tracker, chain vbmap.Chain) string {
	var text strings.Builder
	for _, node := range chain.Members() {
		if gap, ok := g.gaps[Key{0, node}]; ok {
			what := "may lack changes"
			if gap.Forgot {
				what = "may have forgotten changes"
			}
			if gap.Excluded {
				what = "is excluded, and " + what
			}
			fmt.Fprintf(&text, "%s %s %s\n", node, what, sinceMinute(gap.Since))
		}
	}
	for _, loss := range g.losses {
		fmt.Fprintf(&text, "lost: %s\n", lostChanges(loss.Since))
	}
	if text.Len() == 0 {
		return "in sync\n"
	}
	return text.String()
}

func lostChanges(since time.Time) string {
	if since.Equal(cluster.Unwatched) {
		return "changes since nobody knows when"
	}
	return "changes " + sinceMinute(since)
}

func sinceMinute(at time.Time) string {
	if at.IsZero() {
		return "since nobody knows when"
	}
	return fmt.Sprintf("since minute %d", int(at.Sub(time.Time{}).Minutes()))
}

// Each has an active that shows it.
func TestCleanlyStoppedNodesHaveLostNoWrites(t *testing.T) {
	chains := vbmap.Map{{"A", "B"}, {"B", "A"}}
	answers := map[string]workercmd.Copies{}
	observe := func(admits bool) {
		for i, node := range []string{"A", "B"} {
			copies := workercmd.Copies{Admits: admits, Copies: map[uint16]workercmd.Copy{
				uint16(i):     {State: mcbp.VBucketActive, HighSeqno: 100, Complete: 100, Persisted: 100, UUID: 1},
				uint16(1 - i): {State: mcbp.VBucketReplica, HighSeqno: 100, Complete: 100, Persisted: 100, UUID: 1},
			}}
			if admits {
				copies.Streams = map[uint16]string{uint16(1 - i): chains[1-i].Active()}
			}
			answers[node] = copies
		}
	}
	g := New()
	observe(true)
	g.Observe(Poll{Map: chains, Answers: answers})
	observe(false)
	g.Observe(Poll{Map: chains, Answers: answers})
	require.Empty(t, g.gaps)
}
