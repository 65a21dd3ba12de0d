package rebalance

import (
	"context"
	"encoding/json"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// throughJSON returns the plan as read back from a file.
func throughJSON(t require.TestingT, plan *Plan) *Plan {
	text, err := json.Marshal(plan)
	require.NoError(t, err)
	read := &Plan{}
	require.NoError(t, json.Unmarshal(text, read))
	return read
}

func (fc *fakeCluster) plan() *Plan {
	fc.t.Helper()
	plan, err := fc.cluster.Plan(fc.t.Context(), request)
	require.NoError(fc.t, err)
	return plan
}

func (fc *fakeCluster) doc() store.BucketDoc {
	fc.t.Helper()
	doc, err := fc.cluster.buckets.Get(fc.t.Context(), "orders")
	require.NoError(fc.t, err)
	return doc
}

func TestPlanningHasNoSideEffects(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		before, err := fc.store.List(t.Context(), "")
		require.NoError(t, err)
		runs := fc.cluster.JanitorRuns()
		fc.world.setGate(func(_ context.Context, op fakeOp) error {
			assert.Contains(t, []string{"query"}, op.What)
			return nil
		})
		plan := fc.plan()
		fc.world.setGate(nil)
		require.NotEmpty(t, plan.Buckets[0].Moves)
		after, err := fc.store.List(t.Context(), "")
		require.NoError(t, err)
		assert.Equal(t, before, after)
		assert.Equal(t, runs, fc.cluster.JanitorRuns())
	})
}

func TestPlanListsItsMoves(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		plan := fc.plan()
		assert.Equal(t, []PlannedNode{{Name: "n1"}, {Name: "n2"}, {Name: "n3"}}, plan.Nodes)
		require.Len(t, plan.Buckets, 1)
		bucket, doc := plan.Buckets[0], fc.doc()
		assert.Equal(t, doc.UUID, bucket.UUID)
		assert.Equal(t, doc.Servers, bucket.Servers)
		built, dropped, items := 0, 0, uint64(0)
		for _, move := range bucket.Moves {
			assert.Equal(t, doc.Map[move.VB], move.Old)
			assert.Equal(t, bucket.Target[move.VB], move.New)
			kind := MoveReplicas
			if move.Old.Active() != move.New.Active() {
				kind = MoveActive
			}
			assert.Equal(t, kind, move.Kind)
			require.NotNil(t, move.Items)
			assert.Equal(t, uint64(100), *move.Items)
			added := len(lists.Exclude(move.New, move.Old...))
			built += added
			dropped += len(lists.Exclude(move.Old, move.New...))
			items += uint64(added) * 100
		}
		for node, counts := range bucket.ByNode {
			built -= counts.Built
			dropped -= counts.Dropped
			assert.Equal(t, counts.ActivesBefore+counts.ReplicasBefore+counts.Built-counts.Dropped,
				counts.ActivesAfter+counts.ReplicasAfter, node)
		}
		assert.Zero(t, built)
		assert.Zero(t, dropped)
		assert.Zero(t, bucket.ByNode["n0"].ActivesAfter+bucket.ByNode["n0"].ReplicasAfter, "it leaves")
		require.NotNil(t, bucket.Items)
		assert.Equal(t, items, *bucket.Items)
	})
}

// They are unknown, not zero.
func TestAPlanHasNoItemCountsForNodesThatDoNotAnswer(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.Node == "n1" {
				return errInjected
			}
			return nil
		})
		bucket := fc.plan().Buckets[0]
		assert.Nil(t, bucket.Items)
		for _, move := range bucket.Moves {
			assert.Equal(t, move.Old.Active() == "n1", move.Items == nil, "vb %d", move.VB)
		}
	})
}

// The resulting map is the plan's, even if planning again would give another.
func TestAPlanIsExecutedUnchanged(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		plan := throughJSON(t, fc.plan())
		// The plan is edited to reverse one chain.
		bucket := &plan.Buckets[0]
		at := slices.IndexFunc(bucket.Moves, func(m PlannedMove) bool { return !m.Old.Equal(vbmap.Chain{m.New[1], m.New[0]}) })
		slices.Reverse(bucket.Moves[at].New)
		bucket.Target[bucket.Moves[at].VB] = bucket.Moves[at].New.Clone()
		require.NotEqual(t, bucket.Target, fc.plan().Buckets[0].Target)
		again, err := fc.cluster.Plan(t.Context(), Request{Plan: plan})
		require.NoError(t, err)
		require.Equal(t, plan, again)

		run, err := fc.cluster.Rebalance(t.Context(), Request{Plan: plan})
		require.NoError(t, err)
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		assert.Equal(t, plan.Buckets[0].Target, fc.doc().Map)
		assert.Equal(t, len(plan.Buckets[0].Moves), report.Moves)
		assert.ElementsMatch(t, []string{"n1", "n2", "n3"}, fc.doc().Servers)
		assert.Equal(t, fc.before, fc.world.data())

		_, err = fc.cluster.Rebalance(t.Context(), Request{Plan: plan})
		var changed *PlanChangedError
		require.ErrorAs(t, err, &changed, "it cannot be executed twice")
		assert.Equal(t, "orders", changed.Bucket)
	})
}

func TestAnOutdatedPlanIsRefused(t *testing.T) {
	edit := func(fc *fakeCluster, f func(*store.BucketDoc)) {
		_, err := fc.cluster.buckets.Update(fc.t.Context(), "orders", func(doc *store.BucketDoc) error {
			f(doc)
			return nil
		})
		require.NoError(fc.t, err)
	}
	for _, test := range []struct {
		name   string
		change func(fc *fakeCluster, plan *Plan)
		want   string
	}{
		{"a chain", func(fc *fakeCluster, plan *Plan) {
			edit(fc, func(d *store.BucketDoc) { d.Map[plan.Buckets[0].Moves[0].VB][1] = "" })
		}, "vb "},
		{"a chain that was to stay", func(fc *fakeCluster, plan *Plan) {
			edit(fc, func(d *store.BucketDoc) {
				d.Map = plan.Buckets[0].Target.Clone()
			})
		}, "vb "},
		{"the bucket was created again", func(fc *fakeCluster, _ *Plan) {
			edit(fc, func(d *store.BucketDoc) { d.UUID = "another" })
		}, "it has UUID another, had "},
		{"replicas", func(fc *fakeCluster, _ *Plan) {
			edit(fc, func(d *store.BucketDoc) { d.Replicas = 2 })
		}, "it has a different number of replicas"},
		{"servers", func(fc *fakeCluster, _ *Plan) {
			edit(fc, func(d *store.BucketDoc) { d.Servers = append(d.Servers, "n3") })
		}, "its servers are n0, n1, n2, n3, were n0, n1, n2"},
		{"the bucket is gone", func(fc *fakeCluster, _ *Plan) {
			require.NoError(fc.t, fc.cluster.buckets.Delete(fc.t.Context(), fc.doc()))
		}, "the bucket does not exist"},
		{"a vbucket that it does not have", func(_ *fakeCluster, plan *Plan) {
			plan.Buckets[0].Digest, plan.Buckets[0].Moves[0].VB = "", 65535
		}, "it has no vb 65535"},
		{"a node", func(_ *fakeCluster, plan *Plan) { plan.Nodes[2].Name = "n9" }, `node "n9" is not known`},
		{"a group", func(_ *fakeCluster, plan *Plan) { plan.Nodes[2].Group = "west" }, `node "n3" is in group "", was in "west"`},
	} {
		t.Run(test.name, func(t *testing.T) {
			inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
				plan := throughJSON(t, fc.plan())
				test.change(fc, plan)
				fc.world.setGate(func(_ context.Context, op fakeOp) error {
					assert.Fail(t, "something was done", op)
					return nil
				})
				_, err := fc.cluster.Rebalance(t.Context(), Request{Plan: plan})
				fc.world.setGate(nil)
				var changed *PlanChangedError
				require.ErrorAs(t, err, &changed)
				assert.Contains(t, changed.What, test.want)
				_, err = fc.cluster.Plan(t.Context(), Request{Plan: plan})
				require.ErrorAs(t, err, &changed)
				state, err := fc.cluster.State(t.Context())
				require.NoError(t, err)
				assert.Equal(t, Idle, state)
			})
		})
	}
}

// People may edit plans.
func TestAnInconsistentPlanIsRefused(t *testing.T) {
	for want, edit := range map[string]func(r *Request){
		"rebalance: Request.Keep and Request.Plan are mutually exclusive: the plan says which nodes are kept": func(r *Request) {
			r.Keep = []string{"n1"}
		},
		"rebalance: Request.Buckets and Request.Plan are mutually exclusive: the plan says which buckets are moved": func(r *Request) {
			r.Buckets = []string{"orders"}
		},
		"rebalance: Request.Plan.Version is 2, must be 1": func(r *Request) {
			r.Plan.Version = 2
		},
		"rebalance: Request.Plan has no nodes": func(r *Request) {
			r.Plan.Nodes = nil
		},
		`rebalance: Request.Plan has bucket "orders" twice`: func(r *Request) {
			r.Plan.Buckets = append(r.Plan.Buckets, r.Plan.Buckets[0])
		},
		`rebalance: Request.Plan: the moves of "orders" do not match its target map`: func(r *Request) {
			r.Plan.Buckets[0].Moves = r.Plan.Buckets[0].Moves[1:]
		},
		`rebalance: Request.Plan: target of "orders": vb 0 [n1 n0]: unknown node in a chain: "n0" at position 1`: func(r *Request) {
			r.Plan.Buckets[0].Target[0] = vbmap.Chain{"n1", "n0"}
		},
		`rebalance: Request.Plan: target of "orders": vb 1 [n1]: wrong chain length: 1 members`: func(r *Request) {
			r.Plan.Buckets[0].Target[1] = vbmap.Chain{"n1"}
		},
	} {
		inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
			r := Request{Plan: throughJSON(t, fc.plan())}
			edit(&r)
			_, err := fc.cluster.Rebalance(t.Context(), r)
			require.EqualError(t, err, want)
		})
	}
}

// A change between the start of the rebalance and its first move is noticed as well: nothing moves.
func TestAPlanIsCheckedAgainBeforeItsFirstMove(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		plan := fc.plan()
		vb := int(plan.Buckets[0].Moves[0].VB)
		old := plan.Buckets[0].Moves[0].Old
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.What == "create bucket" {
				return fc.cluster.buckets.UpdateChain(ctx, "orders", vb, old, vbmap.Chain{old[0], ""})
			}
			return nil
		})
		run, err := fc.cluster.Rebalance(t.Context(), Request{Plan: plan})
		require.NoError(t, err)
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.Equal(t, Failed, report.Outcome)
		var changed *PlanChangedError
		require.ErrorAs(t, report.Err, &changed)
		assert.Equal(t, "orders", changed.Bucket)
		assert.Contains(t, changed.What, "has chain")
		assert.Zero(t, report.MovesPlanned)
		fc.requireRecovery()
	})
}

func TestPlanIsRefusedDuringRebalance(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		run := fc.start()
		_, err := fc.cluster.Plan(t.Context(), request)
		require.ErrorIs(t, err, ErrRebalanceRunning)
		_, err = run.Wait(t.Context())
		require.NoError(t, err)
	})
}

func TestAnyPlanRoundTripsThroughJSON(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		nodes := []string{"n0", "n1", "n2", "n3"}
		chain := func(label string) vbmap.Chain {
			return vbmap.Chain(slices.Clone(rapid.Permutation(nodes).Draw(t, label)[:2]))
		}
		doc := store.BucketDoc{Name: "orders", UUID: "u", VBuckets: 5, Replicas: 1, Servers: nodes}
		var target vbmap.Map
		items := map[uint16]uint64{}
		for vb := range doc.VBuckets {
			doc.Map, target = append(doc.Map, chain("old")), append(target, chain("new"))
			if rapid.Bool().Draw(t, "told") {
				items[uint16(vb)] = rapid.Uint64Max(1<<40).Draw(t, "items")
			}
		}
		moves, err := planner.Moves(doc.Map, target)
		require.NoError(t, err)
		bucket := planner.OfBucket(doc, target, moves, items)
		plan := &Plan{Version: planner.Version, Buckets: []BucketPlan{bucket}}
		for _, name := range nodes {
			plan.Nodes = append(plan.Nodes, PlannedNode{Name: name, Group: "g"})
		}
		read := throughJSON(t, plan)
		require.Equal(t, plan, read)
		require.NoError(t, planner.CheckBucket(read, doc))
	})
}

func TestAPlanOnAClosedClusterIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fc := newFakeCluster(t, 3)
		fc.close()
		_, err := fc.cluster.Plan(t.Context(), request)
		require.ErrorIs(t, err, ErrClosed)
	})
}
