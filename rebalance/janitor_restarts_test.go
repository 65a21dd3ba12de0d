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
	"github.com/shearpin/shearpin/rebalance/internal/diverged"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
)

// In these tests the periodic janitor runs once a day, so it plays no part in them.

// until waits for a condition, in virtual time, and well before the periodic janitor.
func (fc *fakeCluster) until(what string, condition func() bool) {
	fc.t.Helper()
	for range 600 {
		synctest.Wait()
		if condition() {
			return
		}
		require.NoError(fc.t, after(fc.t.Context(), 100*time.Millisecond))
	}
	require.Fail(fc.t, "it does not happen", what)
}

func (fc *fakeCluster) admits(node string) bool {
	fc.world.mu.Lock()
	defer fc.world.mu.Unlock()
	return fc.world.nodes[node].admits
}

// settle waits until a node admits clients and no run of the janitor is in progress.
func (fc *fakeCluster) settle(nodes ...string) {
	fc.t.Helper()
	fc.until("clients are let in", func() bool { return !slices.ContainsFunc(nodes, func(n string) bool { return !fc.admits(n) }) })
	fc.janitor()
}

func TestARestartedNodeServesAgainAtOnce(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.world.restart("n0")
		fc.settle("n0")
		fc.requireServed()
	})
}

func TestARestartedNodeServesAgainIfAnyOneRequestFails(t *testing.T) {
	long.Only(t)
	for at, reached := 1, true; reached; at++ {
		reached = false
		t.Run(strconv.Itoa(at), func(t *testing.T) {
			inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
				var requests atomic.Int64
				fc.world.setGate(func(_ context.Context, op fakeOp) error {
					if op.Node != "n0" || fc.admits("n0") || requests.Add(1) != int64(at) {
						return nil
					}
					t.Log("failing", op)
					return errDown
				})
				fc.world.restart("n0")
				fc.settle("n0")
				fc.requireServed()
				reached = requests.Load() >= int64(at)
			})
		})
	}
}

func TestNodesRecoverAutomaticallyAfterSimultaneousRestart(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		for _, node := range []string{"n0", "n1", "n2"} {
			fc.world.restart(node)
		}
		fc.settle("n0", "n1", "n2")
		fc.requireServed()
	})
}

// The order is: create the bucket, warm up, set the states, enable traffic.
func TestARestartedNodeAdmitsClientsLast(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		m := fc.chains()
		vb := slices.IndexFunc(m, func(c vbmap.Chain) bool { return c[1] == "n0" })
		ops := fc.journal()
		fc.world.mu.Lock()
		fc.world.nodes["n0"].cold = true
		fc.world.nodes["n0"].copies[uint16(vb)].state = mcbp.VBucketActive // its state when the disk was last written
		fc.world.mu.Unlock()
		fc.world.restart("n0")
		require.NoError(t, after(t.Context(), 10*time.Second))
		assert.False(t, fc.admits("n0"), "it is still being read from disk")
		assert.Zero(t, countByKind(ops())["state replica"]+countByKind(ops())["state dead"])
		fc.world.mu.Lock()
		fc.world.nodes["n0"].cold = false
		fc.world.mu.Unlock()
		fc.settle("n0")
		var order []string
		for _, op := range ops() {
			if op.Node == "n0" && slices.Contains([]string{"create bucket", "state dead", "enable traffic"}, op.What) {
				order = append(order, op.What)
			}
		}
		assert.Equal(t, []string{"create bucket", "state dead", "enable traffic"}, slices.Compact(order))
		fc.requireServed()
	})
}

// A stream may take long to come up again.
func TestClientAdmissionDoesNotWaitForStreams(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		_, release := fc.holdAt("open")
		fc.world.restart("n0")
		fc.until("clients are let in", func() bool { return fc.admits("n0") })
		release()
		fc.janitor()
		fc.requireServed()
	})
}

// The janitor may be waiting for another node, and for long.
func TestRestartedNodeDoesNotWaitForBusyJanitor(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		waiting, wait := signal()
		var asked atomic.Bool
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.Node == "n1" && op.What == "query" && !asked.Swap(true) {
				wait()
				<-ctx.Done()
				return context.Cause(ctx)
			}
			return nil
		})
		reports := make(chan JanitorReport, 1)
		go func() { reports <- fc.janitor() }()
		<-waiting
		began := time.Now()
		fc.world.restart("n0")
		fc.until("clients are let in", func() bool { return fc.admits("n0") })
		assert.Less(t, time.Since(began), fc.cluster.limits.Query)
		require.NoError(t, (<-reports).Problem(), "whoever asked gets the report of the next run")
		fc.requireServed()
	})
}

// An active whose replica does not answer may be outdated. It takes no writes, while the node's
// other vbuckets do.
func TestAnUnverifiedActiveTakesNoWritesAfterARestart(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		m := fc.chains()
		fc.world.setDown("n1", true)
		fc.world.reconnect("n1")
		fc.world.restart("n0")
		fc.until("n0 serves", func() bool { return fc.admits("n0") })
		held, served := 0, 0
		for vb, chain := range m {
			if chain.Active() != "n0" {
				continue
			}
			state := fc.world.nodes["n0"].copies[uint16(vb)].state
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
		fc.world.setDown("n1", false)
		fc.until("n1 is asked again", func() bool { return len(fc.world.data()) == len(m) })
		fc.requireServed()
	})
}

// Traffic stays enabled, and nothing is changed.
func TestALostConnectionIsNotMistakenForARestart(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.janitor()
		ops := fc.journal()
		fc.world.reconnect("n1")
		require.NoError(t, after(t.Context(), time.Minute))
		report := fc.janitor()
		require.NoError(t, report.Problem())
		assert.Zero(t, report.Fixes())
		assert.Zero(t, countByKind(ops())["enable traffic"])
	})
}

func TestCreateBucketIsRetriedAfterATemporaryFailure(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.world.mu.Lock()
		fc.world.nodes["n0"].creates = 5
		fc.world.mu.Unlock()
		fc.world.restart("n0")
		fc.settle("n0")
		fc.requireServed()
	})
}

// A node refuses a paused bucket as if it didn't exist.
func TestAPausedBucketIsNotMistakenForAMissingOne(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.world.mu.Lock()
		fc.world.nodes["n0"].state = kv.BucketPaused
		fc.world.mu.Unlock()
		fc.world.reconnect("n0")
		var paused *BucketStateError
		require.ErrorAs(t, fc.janitor().Problem(), &paused)
		assert.Equal(t, kv.BucketPaused, paused.State)
		fc.world.mu.Lock()
		fc.world.nodes["n0"].state = ""
		fc.world.mu.Unlock()
		fc.until("it is noticed", func() bool { return fc.janitor().Problem() == nil })
		fc.requireServed()
	})
}

// Clients with an old map may still connect to a failed-over node. It must not admit them until it
// is added back and its copies are no longer active. The fake world records any violation.
func TestFailedOverNodeAdmitsNoClientsUntilItsCopiesAreDead(t *testing.T) {
	for _, planned := range []bool{false, true} {
		inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
			fc.world.takeDownForFailover("n0")
			require.NoError(t, fc.failOver(failoverOf("n0")).Err)
			had := len(fc.world.nodes["n0"].copies)
			fc.world.setDown("n0", false)
			ops := fc.journal()
			fc.world.restart("n0")
			require.NoError(t, after(t.Context(), time.Minute))
			require.NoError(t, fc.janitor().Problem())
			for _, op := range ops() {
				assert.False(t, op.Node == "n0" && (op.What == "create bucket" || op.What == "enable traffic"), "%v", op)
			}
			require.Len(t, fc.world.nodes["n0"].copies, had, "its data stays")

			require.NoError(t, fc.cluster.AddBack(t.Context(), "n0"))
			fc.world.mu.Lock()
			fc.world.failedOver["n0"] = false
			fc.world.mu.Unlock()
			var request Request
			if planned {
				plan, err := fc.cluster.Plan(t.Context(), request)
				require.NoError(t, err)
				request.Plan = plan
			}
			run, err := fc.cluster.Rebalance(t.Context(), request)
			require.NoError(t, err)
			report, err := run.Wait(t.Context())
			require.NoError(t, err)
			require.NoError(t, report.Err)
			assert.True(t, fc.admits("n0"))
			fc.requireServed()
		})
	}
}

func TestARestartFailsTheRebalanceAndTheNextOneCompletes(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		moving, release := fc.holdAt("takeover")
		run := fc.start()
		<-moving
		fc.world.restart("n1")
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		var restarted *NodeRestartedError
		require.ErrorAs(t, report.Err, &restarted)
		assert.Equal(t, "n1", restarted.Node)
		release()
		fc.world.setGate(nil)
		report, err = fc.start().Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		assert.True(t, fc.admits("n1"))
		fc.requireStreams()
	})
}

// The node has lost nothing, so the rebalance need not prepare again.
func TestANewNodesFirstBucketIsNotMistakenForARestart(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		creating, create := signal()
		let, release := signal()
		prepared, moving := 0, false
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			fc.world.mu.Lock()
			moving = moving || op.What == "takeover"
			if op.What == "prepare" && op.Node == "n1" && !moving {
				prepared++
			}
			fc.world.mu.Unlock()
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
		run := fc.start()
		<-creating
		require.NoError(t, fc.cluster.nodes.Workers.Start(t.Context(), "orders", []string{"n3"}))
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
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		looking, poll := signal()
		let, release := signal()
		moving, move := signal()
		goOn, letMove := signal()
		warmUps := 0
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			wait := goOn
			fc.world.mu.Lock()
			if op.What == "warm-up" && op.Node == "n1" {
				warmUps++
			}
			second := op.What == "warm-up" && op.Node == "n1" && warmUps == 2 // the first is a part of the bucket's creation
			fc.world.mu.Unlock()
			switch {
			case second:
				poll()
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
		fc.world.restart("n1")
		<-looking
		require.NoError(t, fc.janitor().Problem())
		require.True(t, fc.admits("n1"))
		run := fc.start()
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
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		preparing, release := fc.holdAt("prepare")
		run := fc.start()
		<-preparing
		fc.world.restart("n1")
		synctest.Wait()
		release()
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		assert.True(t, fc.admits("n1"))
	})
}

// A client has written to the new active before the map was switched. Then one of the two nodes is
// killed, and comes back.
func TestAKillDuringATakeoverLeavesOneActiveWithAllSurvivingWrites(t *testing.T) {
	long.Only(t)
	for _, test := range []struct {
		name string
		// old selects whether the old active, which comes back as active, or the new one is killed;
		// lost is the data that it loses.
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
			inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
				before := fc.chains()
				var vb uint16
				killed := ""
				fc.once(func(op fakeOp) bool { return op.What == "takeover that has happened" }, func(_ context.Context, op fakeOp) error {
					vb = op.VB
					fc.world.writeTo(op.Node, vb, 10)
					killed = op.Node
					if test.old {
						killed = before[vb].Active()
					}
					fc.world.kill(killed, map[uint16]uint64{vb: test.lost}, vb)
					return errInjected
				})
				report, err := fc.start().Wait(t.Context())
				require.NoError(t, err)
				require.Error(t, report.Err)
				require.NotEmpty(t, killed)
				fc.settle(killed)
				require.NoError(t, fc.janitor().Problem())
				fc.before[vb] = test.want
				fc.requireServed()
				fc.world.setGate(nil)
				report, err = fc.start().Wait(t.Context())
				require.NoError(t, err)
				require.NoError(t, report.Err, "the next one needs nobody's help")
				fc.requireServed()
			})
		})
	}
}

// recordingSaver notes whose changes are to be saved, because fake nodes have none to stream.
type recordingSaver struct {
	diverged.Saver
	nodes chan string
}

func (s recordingSaver) Save(_ context.Context, node string, what workercmd.Save) error {
	if len(what.Tails) > 0 {
		s.nodes <- node
	}
	return nil
}

// A replica comes back as an active, and a client deletes on it before it is admitted.
func TestASecondActiveThatWasNeverAdmittedCausesNoConflict(t *testing.T) {
	long.Only(t)
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		chain, saved := fc.chains()[0], make(chan string, 10)
		fc.cluster.janitor.Repairer.Saver = recordingSaver{fc.cluster.janitor.Repairer.Saver, saved}
		fc.world.kill(chain[1], nil, 0)
		fc.world.writeTo(chain[0], 0, 10)
		fc.world.writeTo(chain[1], 0, 20)
		require.NoError(t, after(t.Context(), time.Minute))
		require.NoError(t, fc.janitor().Problem())
		require.Len(t, saved, 1)
		assert.Equal(t, chain[1], <-saved)
		fc.before[0] += 10
		fc.requireServed()
		fc.requireStreams()
	})
}

// Both actives have taken writes, so only the operator can choose.
func TestCommandSuggestedByConflictErrorResolvesTheConflict(t *testing.T) {
	long.Only(t)
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		m := fc.chains()
		fc.world.mu.Lock()
		second := fc.world.nodes[m[0][1]].copies[0] // on a node that admits clients
		second.state = mcbp.VBucketActive
		fc.world.branch(second)
		fc.world.mu.Unlock()
		fc.world.writeTo(m[0][0], 0, 10)
		fc.world.writeTo(m[0][1], 0, 20)
		require.NoError(t, after(t.Context(), time.Minute))
		held := fc.janitor().Buckets[0].Held[0]
		var conflict *Conflict
		require.ErrorAs(t, held, &conflict)
		require.ErrorContains(t, held,
			": shearpin promote "+conflict.Bucket+" 0 "+m[0][1]+", or shearpin promote "+conflict.Bucket+" 0 "+m[0][0])
		require.NoError(t, fc.cluster.Promote(t.Context(), conflict.Bucket, 0, m[0][0]))
		var none *NoConflictError
		require.ErrorAs(t, fc.cluster.Promote(t.Context(), conflict.Bucket, 0, m[0][0]), &none)
		fc.before[0] += 10
		fc.requireServed()
		assert.Equal(t, mcbp.VBucketDead, fc.world.nodes[m[0][1]].copies[0].state)
		assert.Equal(t, uint64(120), fc.world.nodes[m[0][1]].copies[0].high, "its data stays")
	})
}

// The copies are compared, an active is killed and comes back with less, and only then the streams
// are opened.
func TestKillJustBeforeStreamsOpenCausesNoReplicaRollback(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		chain := fc.chains()[0]
		fc.world.replications[chain[1]].set(0, "")
		fc.once(func(op fakeOp) bool { return op.What == "open" }, func(context.Context, fakeOp) error {
			fc.world.kill(chain[0], map[uint16]uint64{0: 5})
			return nil
		})
		fc.janitor()
		fc.settle(chain[0])
		require.NoError(t, fc.janitor().Problem())
		fc.requireServed()
		fc.requireStreams()
	})
}

// The active of a vbucket is killed, and is back at once without its last writes, whatever is being
// done with the vbucket. Its replicas have them, and keep them.
func TestAnActiveIsKilledAtAnyPoint(t *testing.T) {
	race.Never(t)
	killed := 0
	everyPoint(t, func(t *testing.T, fc *fakeCluster, at int) {
		var active string
		fc.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.Number == at {
				if active = fc.world.activeOf(op.VB); active != "" {
					fc.world.kill(active, map[uint16]uint64{op.VB: 5})
				}
			}
			return nil
		})
		_, err := fc.start().Wait(t.Context())
		require.NoError(t, err)
		if active != "" {
			killed++
		}
		if slices.Contains(fc.chains().Nodes(), active) {
			fc.settle(active)
		}
		fc.requireRecovery()
	})
	assertOften(t, killed)
}
