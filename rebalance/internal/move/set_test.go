package move

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// TestSet runs the conversations in testdata/set. Vbuckets 0 and 1 are at seqno 5 on n0, and get a
// replica on n1. Each node also has a stream of vbucket 9. The commands:
//
//	set [verify] [skip=N]     a set begins, and its first N requests succeed
//	answer id=N               a good answer, unless it has any of these:
//	  error=TEXT | no_memory  the command fails for vbucket 1
//	  timeout                 the command times out
//	  load=ID | unadmitted    the incarnation of a reading
//	  persisted=N complete=N  the copy of vbucket 1
//	  no_stream=VB            a stream is wanted, but not up
//	poll node=N | commit      a timer of the set fires
//	repeat | abort | stop     an event of the move of vbucket 1
//	ended node=N              a stream into the node ends
func TestSet(t *testing.T) {
	datadriven.Walk(t, "testdata/set", func(t *testing.T, path string) {
		var s *Set
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			var effects []Effect
			var node string
			d.MaybeScanArgs(t, "node", &node)
			switch d.Cmd {
			case "set":
				limits, verify, skip := testLimits, VerifyNothing, 0
				limits.Missing = 100 * time.Millisecond
				if d.HasArg("verify") {
					verify = VerifySeqnos
				}
				d.MaybeScanArgs(t, "skip", &skip)
				s = NewSet(rebuilds(2, 0), workercmd.Token{Epoch: 5, Owner: "rebalance"}, limits, verify)
				effects = s.Begin()
				for id := range skip {
					effects = answerSet(t, d, s, id+1)
				}
			case "answer":
				var id int
				d.ScanArgs(t, "id", &id)
				effects = answerSet(t, d, s, id)
			case "poll":
				effects = s.Fired(Timer{Kind: Poll, Node: node})
			case "commit":
				effects = s.Fired(Timer{Step: cluster.StepCommit, Kind: Poll})
			case "repeat":
				effects = s.Combine(1, s.Move(1).Fired(Timer{Step: cluster.StepStream, Kind: Repeat, Node: "n1"}, 0))
			case "abort":
				undo, _ := s.Move(1).Abort()
				effects = s.Combine(1, undo)
			case "stop":
				effects = s.Combine(1, s.Move(1).Stop())
			case "ended":
				s.StreamEnded(node)
			default:
				t.Fatalf("unknown command %s", d.Cmd)
			}
			return showSet(effects)
		})
	})
}

func answerSet(t *testing.T, d *datadriven.TestData, s *Set, id int) []Effect {
	var text string
	switch {
	case d.MaybeScanArgs(t, "error", &text):
		return s.Answered(id, nil, &dcp.ApplyError{ByVB: map[uint16]error{1: errors.New(text)}})
	case d.HasArg("no_memory"):
		refused := &dcp.StreamStatusError{Op: mcbp.OpDCPAddStream, VB: 1, Status: mcbp.StatusNoMemory}
		return s.Answered(id, nil, &dcp.ApplyError{ByVB: map[uint16]error{1: refused}})
	case d.HasArg("timeout"):
		return s.Answered(id, nil, context.DeadlineExceeded)
	}
	if _, isQuery := s.sent[id].command.(workercmd.Query); !isQuery {
		return s.Answered(id, nil, nil)
	}
	first := workercmd.Copy{State: mcbp.VBucketActive, HighSeqno: 5, Complete: 5, Persisted: 5}
	reading := workercmd.Copies{
		Admits: !d.HasArg("unadmitted"), Load: "L", Streams: map[uint16]string{9: "n2"}, Wanted: map[uint16]string{9: "n2"},
	}
	if s.sent[id].node == "n1" && id > 1 {
		first.State, reading.Streams[0], reading.Streams[1] = mcbp.VBucketReplica, "n0", "n0"
	}
	second := first
	d.MaybeScanArgs(t, "persisted", &second.Persisted)
	d.MaybeScanArgs(t, "complete", &second.Complete)
	d.MaybeScanArgs(t, "load", &reading.Load)
	if vb := 0; d.MaybeScanArgs(t, "no_stream", &vb) {
		delete(reading.Streams, uint16(vb))
	}
	reading.Copies = map[uint16]workercmd.Copy{0: first, 1: second}
	return s.Answered(id, reading, nil)
}

// showSet leaves out the steps and timers of the moves, which TestMachine covers.
func showSet(effects []Effect) string {
	var b strings.Builder
	for _, effect := range effects {
		text := effect.String()
		switch e := effect.(type) {
		case OfMove:
			if _, isEnd := e.Effect.(Finished); !isEnd {
				continue
			}
		case Commit:
			for _, p := range e.Plans {
				text += fmt.Sprint(", vb ", p.VB)
			}
		case Ask:
			switch c := e.Command.(type) {
			case workercmd.ApplyStates:
				text = fmt.Sprintf("ask %d %s: states %v, load %q, owner %q, retain %v", e.ID, e.Node, c.States, c.Load, c.Owner, c.Retain)
			case workercmd.OpenStreams:
				text = fmt.Sprintf("ask %d %s: streams %v, owner %q, resume %v", e.ID, e.Node, c.Streams, c.Owner, c.Resume)
			}
		}
		fmt.Fprintln(&b, text)
	}
	return b.String()
}
