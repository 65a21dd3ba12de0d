package rebalance

import (
	"context"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/long"
)

// In these tests the periodic janitor runs once a day, so it plays no part in them.

// until waits for something that happens by itself, in virtual time, and well before the periodic janitor.
func (i *interrupted) until(what string, condition func() bool) {
	i.t.Helper()
	for range 600 {
		synctest.Wait()
		if condition() {
			return
		}
		require.NoError(i.t, after(i.t.Context(), 100*time.Millisecond))
	}
	require.Fail(i.t, "it does not happen", what)
}

func (i *interrupted) admits(node string) bool {
	i.world.mu.Lock()
	defer i.world.mu.Unlock()
	return i.world.nodes[node].admits
}

// settle waits until a node lets clients in and no run of the janitor is under way.
func (i *interrupted) settle(nodes ...string) {
	i.t.Helper()
	i.until("clients are let in", func() bool { return !slices.ContainsFunc(nodes, func(n string) bool { return !i.admits(n) }) })
	i.janitor()
}

func TestARestartedNodeServesAgainAtOnce(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		i.world.restart("n0")
		i.settle("n0")
		i.requireServed()
	})
}

func TestARestartedNodeServesAgainIfAnyOneRequestFails(t *testing.T) {
	for at, reached := 1, true; reached; at++ {
		reached = false
		t.Run(strconv.Itoa(at), func(t *testing.T) {
			inFakeCluster(t, func(t *testing.T, i *interrupted) {
				var requests atomic.Int64
				i.world.setGate(func(_ context.Context, op fakeOp) error {
					if op.Node != "n0" || i.admits("n0") || requests.Add(1) != int64(at) {
						return nil
					}
					t.Log("failing", op)
					return errDown
				})
				i.world.restart("n0")
				i.settle("n0")
				i.requireServed()
				reached = requests.Load() >= int64(at)
			})
		})
	}
}

func TestAllNodesRestartedAtOnceComeUpByThemselves(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		for _, node := range []string{"n0", "n1", "n2"} {
			i.world.restart(node)
		}
		i.settle("n0", "n1", "n2")
		i.requireServed()
	})
}

// The order is: create the bucket, warm up, set the states, enable traffic.
func TestARestartedNodeAdmitsClientsLast(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		m := i.chains()
		vb := slices.IndexFunc(m, func(c vbmap.Chain) bool { return c[1] == "n0" })
		ops := i.journal()
		i.world.mu.Lock()
		i.world.nodes["n0"].cold = true
		i.world.nodes["n0"].copies[uint16(vb)].state = mcbp.VBucketActive // it was, when the disk was last written
		i.world.mu.Unlock()
		i.world.restart("n0")
		require.NoError(t, after(t.Context(), 10*time.Second))
		assert.False(t, i.admits("n0"), "it is still being read from disk")
		assert.Zero(t, countByKind(ops())["state replica"]+countByKind(ops())["state dead"])
		i.world.mu.Lock()
		i.world.nodes["n0"].cold = false
		i.world.mu.Unlock()
		i.settle("n0")
		var order []string
		for _, op := range ops() {
			if op.Node == "n0" && slices.Contains([]string{"create bucket", "state dead", "enable traffic"}, op.What) {
				order = append(order, op.What)
			}
		}
		assert.Equal(t, []string{"create bucket", "state dead", "enable traffic"}, slices.Compact(order))
		i.requireServed()
	})
}

// A stream may take long to come up again.
func TestClientsDoNotWaitForTheStreams(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		_, release := i.holdAt("open")
		i.world.restart("n0")
		i.until("clients are let in", func() bool { return i.admits("n0") })
		release()
		i.janitor()
		i.requireServed()
	})
}

// The janitor may be waiting for another node, and for long.
func TestANodeThatWasRestartedDoesNotWaitForTheJanitor(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		waiting, wait := signal()
		var asked atomic.Bool
		i.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.Node == "n1" && op.What == "query" && !asked.Swap(true) {
				wait()
				<-ctx.Done()
				return context.Cause(ctx)
			}
			return nil
		})
		reports := make(chan JanitorReport, 1)
		go func() { reports <- i.janitor() }()
		<-waiting
		began := time.Now()
		i.world.restart("n0")
		i.until("clients are let in", func() bool { return i.admits("n0") })
		assert.Less(t, time.Since(began), i.cluster.limits.Query)
		require.NoError(t, (<-reports).Problem(), "whoever asked gets the report of the next run")
		i.requireServed()
	})
}

// An active whose replica does not answer may be outdated. It takes no writes, while the node's other vbuckets do.
func TestAnUnverifiedActiveTakesNoWritesAfterARestart(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		m := i.chains()
		i.world.setDown("n1", true)
		i.world.reconnect("n1")
		i.world.restart("n0")
		i.until("n0 serves", func() bool { return i.admits("n0") })
		held, served := 0, 0
		for vb, chain := range m {
			if chain.Active() != "n0" {
				continue
			}
			state := i.world.nodes["n0"].copies[uint16(vb)].state
			if chain.Contains("n1") {
				assert.Equal(t, mcbp.VBucketDead, state, "vb %d", vb)
				held++
			} else {
				assert.Equal(t, mcbp.VBucketActive, state, "vb %d", vb)
				served++
			}
		}
		assert.Positive(t, held)
		assert.Positive(t, served)
		i.world.setDown("n1", false)
		i.until("n1 is asked again", func() bool { return len(i.world.data()) == len(m) })
		i.requireServed()
	})
}

// Traffic stays enabled, and nothing is changed.
func TestALostConnectionIsNotMistakenForARestart(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		i.janitor()
		ops := i.journal()
		i.world.reconnect("n1")
		require.NoError(t, after(t.Context(), time.Minute))
		report := i.janitor()
		require.NoError(t, report.Problem())
		assert.Zero(t, report.Fixes())
		assert.Zero(t, countByKind(ops())["enable traffic"])
	})
}

func TestCreateBucketIsRetriedAfterATemporaryFailure(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		i.world.mu.Lock()
		i.world.nodes["n0"].creates = 5
		i.world.mu.Unlock()
		i.world.restart("n0")
		i.settle("n0")
		i.requireServed()
	})
}

// A node refuses a bucket that somebody has paused as if it had none.
func TestAPausedBucketIsNotMistakenForAMissingOne(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		i.world.mu.Lock()
		i.world.nodes["n0"].state = kv.BucketPaused
		i.world.mu.Unlock()
		i.world.reconnect("n0")
		var paused *BucketStateError
		require.ErrorAs(t, i.janitor().Problem(), &paused)
		assert.Equal(t, kv.BucketPaused, paused.State)
		i.world.mu.Lock()
		i.world.nodes["n0"].state = ""
		i.world.mu.Unlock()
		i.until("it is noticed", func() bool { return i.janitor().Problem() == nil })
		i.requireServed()
	})
}

// Clients with an old map may still connect to a failed-over node. It must not admit them until it is added back and its copies are no longer active.
// The fake world records any violation.
func TestANodeThatWasFailedOverAdmitsNobodyBeforeItsCopiesAreDead(t *testing.T) {
	for _, planned := range []bool{false, true} {
		inFakeCluster(t, func(t *testing.T, i *interrupted) {
			i.world.takeDownForFailover("n0")
			require.NoError(t, i.failOver(failoverOf("n0")).Err)
			had := len(i.world.nodes["n0"].copies)
			i.world.setDown("n0", false)
			ops := i.journal()
			i.world.restart("n0")
			require.NoError(t, after(t.Context(), time.Minute))
			require.NoError(t, i.janitor().Problem())
			for _, op := range ops() {
				assert.False(t, op.Node == "n0" && (op.What == "create bucket" || op.What == "enable traffic"), "%v", op)
			}
			require.Len(t, i.world.nodes["n0"].copies, had, "its data stays")

			require.NoError(t, i.cluster.AddBack(t.Context(), "n0"))
			i.world.mu.Lock()
			i.world.failedOver["n0"] = false
			i.world.mu.Unlock()
			var request Request
			if planned {
				plan, err := i.cluster.Plan(t.Context(), request)
				require.NoError(t, err)
				request.Plan = plan
			}
			run, err := i.cluster.Rebalance(t.Context(), request)
			require.NoError(t, err)
			report, err := run.Wait(t.Context())
			require.NoError(t, err)
			require.NoError(t, report.Err)
			assert.True(t, i.admits("n0"))
			i.requireServed()
		})
	}
}

func TestARestartFailsTheRebalanceAndTheNextOneCompletes(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		moving, release := i.holdAt("takeover")
		run := i.start()
		<-moving
		i.world.restart("n1")
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		var restarted *NodeRestartedError
		require.ErrorAs(t, report.Err, &restarted)
		assert.Equal(t, "n1", restarted.Node)
		release()
		i.world.setGate(nil)
		report, err = i.start().Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		assert.True(t, i.admits("n1"))
		i.requireStreams()
	})
}

// The node has lost nothing, so the rebalance need not prepare again.
func TestANewNodesFirstBucketIsNotMistakenForARestart(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		creating, create := signal()
		let, release := signal()
		prepared, moving := 0, false
		i.world.setGate(func(ctx context.Context, op fakeOp) error {
			i.world.mu.Lock()
			moving = moving || op.What == "takeover"
			if op.What == "prepare" && op.Node == "n1" && !moving {
				prepared++
			}
			i.world.mu.Unlock()
			if op.What != "create bucket" {
				return nil
			}
			create()
			select {
			case <-let:
				return nil
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		})
		run := i.start()
		<-creating
		require.NoError(t, i.cluster.nodes.Workers.Start(t.Context(), "orders", []string{"n3"}))
		synctest.Wait()
		release()
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		assert.Equal(t, 2, prepared, "for the janitor, and for the moves")
	})
}

// The janitor may have repaired a restarted node before the event is published.
func TestALateRestartEventDoesNotFailARebalance(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		looking, look := signal()
		let, release := signal()
		moving, move := signal()
		goOn, letMove := signal()
		warmUps := 0
		i.world.setGate(func(ctx context.Context, op fakeOp) error {
			wait := goOn
			i.world.mu.Lock()
			if op.What == "warm-up" && op.Node == "n1" {
				warmUps++
			}
			second := op.What == "warm-up" && op.Node == "n1" && warmUps == 2 // the first is a part of the bucket's creation
			i.world.mu.Unlock()
			switch {
			case second:
				look()
				wait = let
			case op.What == "takeover":
				move()
			default:
				return nil
			}
			select {
			case <-wait:
				return nil
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		})
		i.world.restart("n1")
		<-looking
		require.NoError(t, i.janitor().Problem())
		require.True(t, i.admits("n1"))
		run := i.start()
		<-moving
		release()
		synctest.Wait()
		letMove()
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
	})
}

// There is no move to abort yet, so the node is just checked again.
func TestARestartBeforeTheFirstMoveDoesNotFailTheRebalance(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		preparing, release := i.holdAt("prepare")
		run := i.start()
		<-preparing
		i.world.restart("n1")
		synctest.Wait()
		release()
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		assert.True(t, i.admits("n1"))
	})
}

// A client has written to the new active before the map was switched. Then one of the two nodes is killed, and comes back.
func TestAKillDuringATakeoverLeavesOneActiveWithAllSurvivingWrites(t *testing.T) {
	long.Only(t)
	for _, test := range []struct {
		name string
		// old says that the old active is killed, which comes back as active, else the new one is; lost is what it has lost.
		old  bool
		lost uint64
		want uint64
	}{
		{"the old active", true, 0, 110},
		{"the old active, which has lost its last writes", true, 5, 110},
		{"the new active", false, 0, 110},
		{"the new active, which has lost some that only it had", false, 5, 105},
		{"the new active, which has lost what the old one has too", false, 15, 100},
	} {
		t.Run(test.name, func(t *testing.T) {
			inFakeCluster(t, func(t *testing.T, i *interrupted) {
				before := i.chains()
				var vb uint16
				killed := ""
				i.once(func(op fakeOp) bool { return op.What == "takeover that has happened" }, func(_ context.Context, op fakeOp) error {
					vb = op.VB
					i.world.writeTo(op.Node, vb, 10)
					killed = op.Node
					if test.old {
						killed = before[vb].Active()
					}
					i.world.kill(killed, map[uint16]uint64{vb: test.lost}, vb)
					return errInjected
				})
				report, err := i.start().Wait(t.Context())
				require.NoError(t, err)
				require.Error(t, report.Err)
				require.NotEmpty(t, killed)
				i.settle(killed)
				require.NoError(t, i.janitor().Problem())
				i.before[vb] = test.want
				i.requireServed()
				i.world.setGate(nil)
				report, err = i.start().Wait(t.Context())
				require.NoError(t, err)
				require.NoError(t, report.Err, "the next one needs nobody's help")
				i.requireServed()
			})
		})
	}
}

// A replica comes back as an active, and a client deletes on it before it is admitted.
func TestASecondActiveThatWasNeverAdmittedCausesNoConflict(t *testing.T) {
	long.Only(t)
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		chain := i.chains()[0]
		i.world.kill(chain[1], nil, 0)
		i.world.writeTo(chain[0], 0, 10)
		i.world.writeTo(chain[1], 0, 20)
		require.NoError(t, after(t.Context(), time.Minute))
		require.NoError(t, i.janitor().Problem())
		i.before[0] += 10
		i.requireServed()
		i.requireStreams()
	})
}

// Both actives have taken writes, so only the operator can choose.
func TestTheCommandInAConflictsErrorResolvesIt(t *testing.T) {
	long.Only(t)
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		m := i.chains()
		i.world.mu.Lock()
		second := i.world.nodes[m[0][1]].copies[0] // on a node that admits clients
		second.state = mcbp.VBucketActive
		i.world.branch(second)
		i.world.mu.Unlock()
		i.world.writeTo(m[0][0], 0, 10)
		i.world.writeTo(m[0][1], 0, 20)
		require.NoError(t, after(t.Context(), time.Minute))
		held := i.janitor().Buckets[0].Held[0]
		var conflict *Conflict
		require.ErrorAs(t, held, &conflict)
		require.ErrorContains(t, held, ": shearpin promote "+conflict.Bucket+" 0 "+m[0][1]+", or shearpin promote "+conflict.Bucket+" 0 "+m[0][0])
		require.NoError(t, i.cluster.Promote(t.Context(), conflict.Bucket, 0, m[0][0]))
		var none *NoConflictError
		require.ErrorAs(t, i.cluster.Promote(t.Context(), conflict.Bucket, 0, m[0][0]), &none)
		i.before[0] += 10
		i.requireServed()
		assert.Equal(t, mcbp.VBucketDead, i.world.nodes[m[0][1]].copies[0].state)
		assert.Equal(t, uint64(120), i.world.nodes[m[0][1]].copies[0].high, "its data stays")
	})
}

// The copies are compared, an active is killed and comes back with less, and only then the streams are opened.
func TestAKillJustBeforeStreamsOpenRollsNoReplicaBack(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		chain := i.chains()[0]
		i.world.replications[chain[1]].set(0, "")
		i.once(func(op fakeOp) bool { return op.What == "open" }, func(context.Context, fakeOp) error {
			i.world.kill(chain[0], map[uint16]uint64{0: 5})
			return nil
		})
		i.janitor()
		i.settle(chain[0])
		require.NoError(t, i.janitor().Problem())
		i.requireServed()
		i.requireStreams()
	})
}

// The active of a vbucket is killed, and is back at once without its last writes, whatever is being done with the vbucket. Its replicas
// have them, and keep them.
func TestAnActiveIsKilledAtAnyPoint(t *testing.T) {
	killed := 0
	everyPoint(t, func(t *testing.T, i *interrupted, at int) {
		var active string
		i.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.Number == at {
				if active = i.world.activeOf(op.VB); active != "" {
					i.world.kill(active, map[uint16]uint64{op.VB: 5})
				}
			}
			return nil
		})
		_, err := i.start().Wait(t.Context())
		require.NoError(t, err)
		if active != "" {
			killed++
		}
		if slices.Contains(i.chains().Nodes(), active) {
			i.settle(active)
		}
		i.requireRecovery()
	})
	assertOften(t, killed)
}
