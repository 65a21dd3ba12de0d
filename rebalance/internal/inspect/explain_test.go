package inspect

import (
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/problems"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// factsOf returns the facts of a healthy vb 1, with its active on n0 and a replica on "n 1".
func factsOf() *vbucketFacts {
	f := &vbucketFacts{
		doc: store.BucketDoc{
			Name: "my orders", VBuckets: 2, Replicas: 1, Servers: []string{"n0", "n 1"}, Map: vbmap.Map{{"n 1", "n0"}, {"n0", "n 1"}},
		},
		vb: 1,
		copies: []cluster.ExplainedCopy{
			{Node: "n0", State: "active", Seqno: 10},
			{Node: "n 1", State: "replica", Seqno: 7, Stream: &cluster.ExplainedStream{From: "n0", Live: true}},
		},
		active: []string{"n0", "n 1"}, manager: orchestrator.View{State: cluster.Idle, Repairs: map[string]orchestrator.Repair{}},
	}
	return f
}

func (f *vbucketFacts) heldFor(why error) {
	f.manager.Repairs[f.doc.Name] = orchestrator.Repair{Bucket: cluster.JanitorBucketReport{Held: map[uint16]error{1: why}}}
}

// running adds a running rebalance with this progress.
func (f *vbucketFacts) running(p cluster.Progress) {
	f.manager.State, f.manager.Running = cluster.Rebalancing, &orchestrator.Running{ID: "r1", Progress: p}
}

func TestExplainFindsEachProblemOfAVBucketAndItsRemedy(t *testing.T) {
	wordings := map[string]string{}
	for name, c := range map[string]struct {
		setup func(f *vbucketFacts)
		// found are the expected findings, with the commands that they advise.
		found map[cluster.FindingCode][]string
		lost  bool // clients can't use the vbucket
	}{
		"all is well": {setup: func(*vbucketFacts) {}, found: map[cluster.FindingCode][]string{cluster.FoundInPlace: nil}},
		"a node has joined": {
			setup: func(f *vbucketFacts) { f.active = append(f.active, "n2") },
			found: map[cluster.FindingCode][]string{cluster.FoundInPlace: {"shearpin plan", "shearpin rebalance"}},
		},
		"the last rebalance failed before it decided about the vbucket": {
			setup: func(f *vbucketFacts) { f.manager.Reports = []cluster.Report{{ID: "r1", Outcome: cluster.Failed}} },
			found: map[cluster.FindingCode][]string{cluster.FoundInPlace: {"shearpin plan", "shearpin rebalance"}},
		},
		"the active's node is down": {
			setup: func(f *vbucketFacts) { f.copies[0] = cluster.ExplainedCopy{Node: "n0", Error: "refused"} },
			found: map[cluster.FindingCode][]string{cluster.FoundSilent: nil, cluster.FoundInPlace: nil}, lost: true,
		},
		"the node with the only copy is down": {
			setup: func(f *vbucketFacts) {
				f.copies = []cluster.ExplainedCopy{{Node: "n0", Error: "refused"}}
				f.doc.Map[1], f.doc.Replicas = vbmap.Chain{"n0"}, 0
			},
			found: map[cluster.FindingCode][]string{cluster.FoundSilent: nil, cluster.FoundInPlace: nil}, lost: true,
		},
		"a replica's node is down, and the janitor waits for it": {
			setup: func(f *vbucketFacts) {
				f.copies[1] = cluster.ExplainedCopy{Node: "n 1", Error: "refused"}
				f.heldFor(&cluster.WaitingForNodes{VB: 1, Nodes: []string{"n 1"}})
			},
			found: map[cluster.FindingCode][]string{
				cluster.FoundHeld: nil, cluster.FoundSilent: nil, cluster.FoundInPlace: nil,
			},
		},
		"a conflict": {
			setup: func(f *vbucketFacts) {
				f.heldFor(&cluster.Conflict{Bucket: "my orders", VB: 1, Copies: []cluster.ConflictingCopy{{Node: "n0"}, {Node: "n 1"}}})
			},
			found: map[cluster.FindingCode][]string{
				cluster.FoundHeld: {"shearpin promote 'my orders' 1 n0", "shearpin promote 'my orders' 1 'n 1'"}, cluster.FoundInPlace: nil,
			},
		},
		"the store is old": {
			setup: func(f *vbucketFacts) { f.hold = &cluster.StoreOlderError{Bucket: "my orders"} },
			found: map[cluster.FindingCode][]string{
				cluster.FoundBucketHeld: {"shearpin buckets adopt 'my orders'"}, cluster.FoundInPlace: nil,
			},
		},
		"lost in a failover": {
			setup: func(f *vbucketFacts) {
				f.doc.Map[1], f.copies = vbmap.Chain{"", ""}, nil
				f.active, f.failedOver = []string{"n0"}, []string{"n 1"}
				f.heldFor(&cluster.NoData{VB: 1})
			},
			found: map[cluster.FindingCode][]string{
				cluster.FoundHeld: {"shearpin add-back 'n 1'", "shearpin rebalance --allow-loss"}, cluster.FoundInPlace: nil,
			}, lost: true,
		},
		"a copy is not what it should be": {
			setup: func(f *vbucketFacts) { f.copies[0].State = "dead" },
			found: map[cluster.FindingCode][]string{cluster.FoundState: {"shearpin janitor"}, cluster.FoundInPlace: nil}, lost: true,
		},
		"its node is fenced": {
			setup: func(f *vbucketFacts) {
				b := cluster.BucketStatus{Name: "my orders", Fenced: []string{"n0"}, Map: summarise(f.doc)}
				f.copies[0].State, f.problems = "dead", problems.Of(cluster.Status{Buckets: []cluster.BucketStatus{b}}, time.Time{})
			},
			found: map[cluster.FindingCode][]string{
				cluster.FoundNodeProblem: nil, cluster.FoundState: {"shearpin janitor"}, cluster.FoundInPlace: nil,
			}, lost: true,
		},
		"nothing happens by itself": {
			setup: func(f *vbucketFacts) { f.copies[0].State, f.maintenance = "dead", true },
			found: map[cluster.FindingCode][]string{
				cluster.FoundState: {"shearpin maintenance off", "shearpin janitor"}, cluster.FoundInPlace: nil,
			}, lost: true,
		},
		"a replica gets nothing": {
			setup: func(f *vbucketFacts) {
				f.copies[1].Stream = &cluster.ExplainedStream{From: "n0", Problem: "connection refused"}
			},
			found: map[cluster.FindingCode][]string{cluster.FoundNoStream: {"shearpin janitor"}, cluster.FoundInPlace: nil},
		},
		"an old copy has more": {
			setup: func(f *vbucketFacts) {
				f.copies = append(f.copies, cluster.ExplainedCopy{Node: "n2", State: "replica", Seqno: 11})
				kept := cluster.Divergence{{VB: 1, Node: "n2", Changes: 1, Missing: 3}}
				f.manager.Repairs["my orders"] = orchestrator.Repair{Bucket: cluster.JanitorBucketReport{KeptChanges: kept}}
			},
			found: map[cluster.FindingCode][]string{
				cluster.FoundDiverged: {"shearpin add-back n2 --discard-diverged", "shearpin promote-kept 'my orders' n2 --vbuckets 1"},
				cluster.FoundInPlace:  nil,
			},
		},
		"too few nodes": {
			setup: func(f *vbucketFacts) {
				f.doc.Replicas = 2
			},
			found: map[cluster.FindingCode][]string{cluster.FoundShort: {"shearpin nodes add NAME=HOST:PORT"}, cluster.FoundInPlace: nil},
		},
		"being moved": {
			setup: func(f *vbucketFacts) {
				f.doc.Target = vbmap.Map{{"n 1", "n0"}, {"n2", "n0"}}
				f.copies = append(f.copies, cluster.ExplainedCopy{Node: "n2", State: "replica"})
				move := cluster.MoveStatus{Bucket: "my orders", VB: 1, Step: cluster.StepBackfill, WaitingFor: "n2: backfill from n0"}
				f.running(cluster.Progress{Bucket: "my orders", InFlight: []cluster.MoveStatus{move}})
			},
			found: map[cluster.FindingCode][]string{cluster.FoundMoving: {"shearpin abort-move 'my orders' 1"}},
		},
		"past the point of no return": {
			setup: func(f *vbucketFacts) {
				f.running(cluster.Progress{
					Bucket: "my orders", InFlight: []cluster.MoveStatus{{Bucket: "my orders", VB: 1, Step: cluster.StepTakeover}},
				})
			},
			found: map[cluster.FindingCode][]string{cluster.FoundMoving: nil},
		},
		"waiting for its turn, in a pause": {
			setup: func(f *vbucketFacts) {
				f.doc.Target = vbmap.Map{{"n 1", "n0"}, {"n2", "n0"}}
				f.running(cluster.Progress{Bucket: "my orders", State: cluster.Paused})
			},
			found: map[cluster.FindingCode][]string{cluster.FoundWaiting: {"shearpin resume"}},
		},
		"the rebalance is with another bucket": {
			setup: func(f *vbucketFacts) { f.running(cluster.Progress{Bucket: "invoices", BucketNumber: 1, Buckets: 2}) },
			found: map[cluster.FindingCode][]string{cluster.FoundInPlace: nil},
		},
		"left behind": {
			setup: func(f *vbucketFacts) {
				f.doc.Target = vbmap.Map{{"n 1", "n0"}, {"n2", "n0"}}
				f.manager.Reports = []cluster.Report{{ID: "r1", Outcome: cluster.Failed, Cause: []string{"n2 is full"}}}
			},
			found: map[cluster.FindingCode][]string{cluster.FoundUnmoved: {"shearpin rebalance"}},
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := factsOf()
			c.setup(f)
			e := f.explain()
			dropRepeated(e)
			found := map[cluster.FindingCode][]string{}
			for _, one := range e.Findings {
				assert.NotEmpty(t, one.Text)
				found[one.Code] = nil
				wordings[name] += one.Text + "\n"
				for _, remedy := range one.Remedies {
					wordings[name] += "  " + remedy.Text + "\n"
					assert.NotEmpty(t, remedy.Text)
					if remedy.Command != "" {
						found[one.Code] = append(found[one.Code], remedy.Command)
					}
				}
			}
			assert.Equal(t, c.found, found, "%+v", e.Findings)
			assert.Equal(t, c.lost, !e.Served)
		})
	}
	datadriven.RunTest(t, "testdata/explanations", func(_ *testing.T, d *datadriven.TestData) string { return wordings[d.Input] })
}

func TestOnlyACopyThatAnswersIsBehind(t *testing.T) {
	f := factsOf()
	assert.EqualValues(t, 3, f.explain().Copies[1].Behind)
	f.copies[1] = cluster.ExplainedCopy{Node: "n 1", Error: "refused"}
	assert.Zero(t, f.explain().Copies[1].Behind)
}

// The vbucket alone would call for giving its data up, although a node has brought that data back.
func TestAnExplanationGivesTheRemediesOfTheStatus(t *testing.T) {
	f := factsOf()
	f.doc.Map[1], f.copies = vbmap.Chain{"", ""}, nil
	e := f.explain()
	deferTo(e, problems.Remedies(cluster.ProblemConnection, advice.NoClientConnections([]string{"n0"})))
	assert.Equal(t, recoverLost(nil), e.Findings[0].Remedies, "that advice has nothing to do with the vbucket")

	ofStatus := problems.Remedies(cluster.ProblemNoActive, advice.LostReturned())
	deferTo(e, ofStatus)
	assert.Equal(t, ofStatus, e.Findings[0].Remedies)
}
