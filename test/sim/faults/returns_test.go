//go:build long

package faults

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/memnet"
	"github.com/shearpin/shearpin/test/seeds"
)

var returnRuns = flag.Int("returns.runs", 1, "how many clusters get random faults while their nodes return by themselves")

// savedKeys returns the keys in the folders that the status names. It reads the files as the manual
// describes them, without the product's reader.
func (w *world) savedKeys() map[vbucket][]string {
	decoder, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1))
	require.NoError(w.t, err)
	defer decoder.Close()
	keys := map[vbucket][]string{}
	for _, saved := range w.status().Saved {
		require.FileExists(w.t, filepath.Join(saved.Folder, "000001", "index.json"))
		changes := 0
		for vb := range uint16(vbuckets) {
			packed, err := os.ReadFile(filepath.Join(saved.Folder, "000001", fmt.Sprint(vb, ".0.zst")))
			if os.IsNotExist(err) {
				continue
			}
			require.NoError(w.t, err)
			frames, err := decoder.DecodeAll(packed, nil)
			require.NoError(w.t, err)
			for ; len(frames) > 0; changes++ {
				n, err := mcbp.FrameLen(frames[:mcbp.HeaderLen], uint32(len(frames)))
				require.NoError(w.t, err)
				at := vbucket{saved.Bucket, vb}
				keys[at], frames = append(keys[at], string(bytes.TrimPrefix(mcbp.Frame(frames[:n]).Key(), []byte{0}))), frames[n:]
			}
		}
		assert.Equal(w.t, saved.Changes, changes)
	}
	return keys
}

// writeTo makes a plain write to each of a node's active copies, regardless of the map. It returns
// the keys.
func (w *world) writeTo(node string) map[vbucket][]string {
	c, keys := w.newClient(), map[vbucket][]string{}
	defer c.close()
	c.only = node
	for _, at := range w.allVBuckets() {
		key := w.ledger.newKey()
		if _, err := c.do(at, &mcbp.Packet{Opcode: mcbp.OpSet, VBucket: at.vb, Extras: make([]byte, 8), Key: []byte(key)}); err == nil {
			keys[at] = []string{key}
		}
	}
	return keys
}

func (w *world) failedOverNodes() (names []string) {
	for _, m := range w.status().Members {
		if m.Membership != rebalance.Active {
			names = append(names, m.Name)
		}
	}
	return names
}

// whole reports whether all nodes are members with their share again, and nothing is left to do.
func (w *world) whole() bool {
	status := w.status()
	auto := status.AutoFailover
	return w.failedOverNodes() == nil && status.State == rebalance.Idle &&
		auto.Count == 0 && auto.Rebuild == nil && status.Returns == nil &&
		!slices.ContainsFunc(status.Buckets, func(b rebalance.BucketStatus) bool {
			return b.Map.Short+b.Map.Moving+len(b.Kept) > 0 || b.Map.Planning
		})
}

func (w *world) awaitWhole() { w.await("the return", time.Second, w.whole) }

func (w *world) chains() map[string]vbmap.Map {
	all := map[string]vbmap.Map{}
	for _, at := range w.allVBuckets() {
		all[at.bucket] = append(all[at.bucket], w.chainOf(at))
	}
	return all
}

// diverge cuts n1 off, and returns the writes that it takes before and after its failover. Nobody
// writes to the new actives, so n1's copies have all that those have: if they were mistaken for
// replicas, the janitor would promote them.
func (w *world) diverge() map[vbucket][]string {
	require.True(w.t, w.takesDurableWrites())
	elapse(5 * time.Second)
	w.automate([]string{"after_s=1", "rebuild_after_s=-1", "add_back_after_s=2"})
	w.step("cut n1")
	keys := w.writeTo("n1")
	require.NotEmpty(w.t, keys)
	w.await("the failover", time.Second, func() bool { return w.failedOverNodes() != nil && w.status().State == rebalance.Idle })
	for at, more := range w.writeTo("n1") {
		keys[at] = append(keys[at], more...)
	}
	return keys
}

// requireOnlySaved requires that the files have exactly these keys, and the cluster none of them.
func (w *world) requireOnlySaved(keys map[vbucket][]string) {
	w.t.Helper()
	saved, c := w.savedKeys(), w.newClient()
	defer c.close()
	for at := range saved { // an interruption may have made the manager save them again
		saved[at] = slices.Compact(slices.Sorted(slices.Values(saved[at])))
	}
	for at := range keys {
		slices.Sort(keys[at])
		for _, key := range keys[at] {
			require.ErrorIs(w.t, c.get(at, key), mcbp.StatusKeyNotFound, "a diverged copy has become active")
		}
	}
	require.Equal(w.t, keys, saved)
	require.Empty(w.t, w.check())
}

func TestPartitionedNodeIsAddedBack(t *testing.T) {
	t.Parallel()
	for name, story := range map[string]string{
		"as it is":           "join n1",
		"after a restart":    "stop n1, join n1, start n1",
		"after a crash":      "wait 3s, kill n1, join n1, start n1",
		"with open prepares": "durable-on n1, join n1",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inTime(t, func(t *testing.T) {
				w := newWorld(t, shape{nodes: 4, spares: 1, replicas: 1, agents: true}, 1, new(counts))
				require.NoError(t, w.manager.AddNode(t.Context(), w.node("n3")))
				before := w.chains()
				keys := w.diverge()
				for line := range strings.SplitSeq(story, ", ") {
					if line != "durable-on n1" {
						w.step(line)
						continue
					}
					c := w.newClient()
					for at := range keys {
						c.only = "n1"
						require.Error(t, c.write(at, mcbp.DurabilityMajority))
					}
					c.close()
				}
				w.await("the return", time.Second, func() bool { return w.status().Returns == nil })
				assert.Equal(t, before, w.chains(), "the spare n3 gets nothing")
				assert.Len(t, w.status().Saved, len(w.buckets))
				assert.Empty(t, w.status().Incidents[0].ToDo)
				w.requireOnlySaved(keys)
				assert.True(t, w.takesDurableWrites())
			})
		})
	}
}

// systemd stops the manager, the engine and the agent in this order. The next manager can only
// learn of the shutdown from the agent.
func TestMachineShutDownWithManagerGetsTwoMinuteGracePeriod(t *testing.T) {
	t.Parallel()
	inTime(t, func(t *testing.T) {
		// two nodes must replicate from n1, to prove when it stopped
		w := newWorld(t, shape{nodes: 3, replicas: 2, agents: true}, 1, new(counts))
		defer w.startWriters()()
		m, folder := w.machines["n1"], t.TempDir()
		w.step("kill-agent n1")
		agent, err := rebalance.OpenAgent(t.Context(), rebalance.AgentConfig{
			Node: m.name, Engine: m.addr(), Listener: w.net.Listen(m.agentAddr()),
			Dial: w.net.Dialer("agent-n1"), Credentials: credentials(), EngineFolder: folder,
		})
		require.NoError(t, err)
		elapse(30 * time.Second)
		w.automate([]string{"after_s=15", "add_back_after_s=30"})

		w.stopManager()
		require.NoError(t, os.WriteFile(filepath.Join(folder, "stopping"), nil, 0o600))
		w.step("stop n1")
		var closing sync.WaitGroup
		closing.Go(func() { assert.NoError(t, agent.Close(t.Context())) })
		elapse(2 * time.Second)
		w.step("start-manager")
		closing.Wait()
		elapse(90 * time.Second)
		require.Empty(t, w.failedOverNodes())
		w.await("the failover", time.Second, func() bool { return w.failedOverNodes() != nil })
	})
}

func TestNodeWithEmptyDiskIsAddedBack(t *testing.T) {
	t.Parallel()
	inTime(t, func(t *testing.T) {
		w := newWorld(t, shape{nodes: 3, replicas: 1, agents: true}, 1, new(counts))
		w.diverge()
		for _, line := range []string{"stop n1", "wipe n1", "join n1", "start n1"} {
			w.step(line)
		}
		w.awaitWhole()
		w.requireOnlySaved(map[vbucket][]string{})
	})
}

func TestNodeIsNotAddedBackUntilDivergedChangesAreSaved(t *testing.T) {
	t.Parallel()
	inTime(t, func(t *testing.T) {
		w := newWorld(t, shape{nodes: 3, replicas: 1, agents: true}, 1, new(counts))
		keys, obstacle := w.diverge(), filepath.Join(w.machines["n1"].dir, "diverged")
		require.NoError(t, os.WriteFile(obstacle, nil, 0o600))
		w.step("join n1")
		w.await("the reason", time.Second, func() bool { return strings.Contains(w.status().Returns[0].Obstacle, "can't be saved") })
		assert.Contains(t, w.status().Returns[0].Obstacle, obstacle)
		assert.Equal(t, []string{"n1"}, w.failedOverNodes())

		require.NoError(t, os.Remove(obstacle))
		w.awaitWhole()
		w.requireOnlySaved(keys)
	})
}

func TestOperatorCommandOnNodeCancelsAutomaticAddBack(t *testing.T) {
	t.Parallel()
	for name, command := range map[string]func(*world) error{
		"failover": func(w *world) error {
			return w.failOver(w.t.Context(), rebalance.FailoverRequest{Nodes: []string{"n1"}})
		},
		"edit": func(w *world) error {
			return w.manager.EditNode(w.t.Context(), "n1", rebalance.NodeEdit{Weight: new(2)})
		},
		"add-back": func(w *world) error { return w.manager.AddBack(w.t.Context(), "n1") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inTime(t, func(t *testing.T) {
				w := newWorld(t, shape{nodes: 3, replicas: 1, agents: true, onlyDCP: true}, 1, new(counts))
				w.diverge()
				w.automate([]string{"add_back_after_s=10"})
				w.step("join n1")
				w.await("the node", time.Second, func() bool { return !w.status().Returns[0].At.IsZero() })
				require.NoError(t, command(w))
				elapse(15 * time.Second)
				assert.Empty(t, w.status().Returns)
				assert.Nil(t, w.status().LastReport)
			})
		})
	}
}

// The return is interrupted while the diverged copies are replicas. Then an operator takes over,
// who doesn't agree to delete anything at first.
func TestDivergedChangesSurviveInterruptedSaving(t *testing.T) {
	t.Parallel()
	for _, fault := range []string{"stop-manager, start-manager", "kill-agent n1, start-agent n1", "stop n1, start n1"} {
		t.Run(fault, func(t *testing.T) {
			t.Parallel()
			inTime(t, func(t *testing.T) {
				w := newWorld(t, shape{nodes: 3, replicas: 1, agents: true, onlyDCP: true}, 1, new(counts))
				first := w.allVBuckets()[slices.IndexFunc(w.allVBuckets(), func(at vbucket) bool {
					return at.bucket == firstBucket && w.activeOf(at) == "n1"
				})]
				keys := w.diverge()
				node, err := kv.Connect(t.Context(),
					kv.Endpoint{Addr: "n1:11210", Dial: w.net.Dialer(memnet.Observer), Credentials: credentials()}, first.bucket)
				require.NoError(t, err)
				defer node.Close()
				w.step("join n1")
				w.await("a replica", time.Millisecond, func() bool {
					state, err := node.VBucketState(t.Context(), first.vb)
					require.NoError(t, err)
					return state == mcbp.VBucketReplica
				})
				down, up, _ := strings.Cut(fault, ", ")
				if down == "stop-manager" { // the step would first audit the writes, which takes time
					w.stopManager()
				} else {
					w.step(down)
				}
				w.step(up)
				w.automate([]string{"add_back_after_s=-1"})
				elapse(10 * time.Second)

				require.NoError(t, w.manager.AddBack(t.Context(), "n1"))
				require.ErrorAs(t, w.rebalance(t.Context()), new(*rebalance.DivergedCopies))
				elapse(6 * time.Second) // for the janitor
				require.NoError(t, w.manager.AddBack(t.Context(), "n1", rebalance.DiscardDiverged()))
				require.NoError(t, w.rebalance(t.Context()))
				w.requireOnlySaved(keys)
			})
		})
	}
}

// No operator intervenes, unless the rules keep a node out. Faults also strike while nodes return.
func TestNodesAreAddedBackAutomatically(t *testing.T) {
	t.Parallel()
	all := &tally{of: map[string]int{}}
	t.Cleanup(func() { t.Log(all) })
	for i := range uint64(*returnRuns) {
		seed := seeds.First() + i
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			inTime(t, func(t *testing.T) {
				w := newWorld(t, shape{nodes: 4 + int(seed/2%2), replicas: 2 - int(seed%2), agents: true}, seed, new(counts))
				(&returns{world: w, tally: all, kills: map[string][]time.Time{}, stale: map[vbucket][]write{}}).run()
			})
		})
	}
}

// returns is one such run.
type returns struct {
	*world
	tally *tally
	kills map[string][]time.Time
	// stale are the plain writes that nodes have acknowledged after their failover.
	stale map[vbucket][]write
}

func (r *returns) run() {
	r.automate([]string{"after_s=5", "rebuild_after_s=15", "add_back_after_s=3", "max_nodes=2"})
	stopWriters, stopStale := r.startWriters(), r.startStaleWriter()
	elapse(6 * time.Second)
	for range 3 {
		r.strike(r.names[r.rng.IntN(len(r.names))], 8*time.Second, 30*time.Second)
		if away := r.failedOverNodes(); away != nil && r.rng.IntN(3) > 0 {
			for end := time.Now().Add(30 * time.Second); r.status().State == rebalance.Idle && time.Now().Before(end); {
				elapse(20 * time.Millisecond)
			}
			elapse(time.Duration(r.rng.Int64N(int64(300 * time.Millisecond))))
			r.tally.add("faults while the manager is " + string(r.status().State))
			r.strike([]string{away[0], r.names[r.rng.IntN(len(r.names))]}[r.rng.IntN(2)], time.Second, 15*time.Second)
		}
		r.heal()
	}
	stopStale()
	stopWriters()
	assert.Empty(r.t, r.check(), "vbuckets that can't be read")
	r.account()
}

// strike makes a fault that lasts for a random time.
func (r *returns) strike(name string, least, most time.Duration) {
	faults := [][2]string{
		{"cut N", "join N"},
		{"cut N", "join N"},
		{"cut N", "stop N, join N, start N"},
		{"cut N", "kill N, join N, start N"},
		{"kill N", "start N"},
		{"kill N, kill-agent N", "start N, start-agent N"},
		{"freeze N", "thaw N"},
		{"stop-manager", "start-manager"},
	}
	for i, steps := range faults[r.rng.IntN(len(faults))] {
		for line := range strings.SplitSeq(strings.ReplaceAll(steps, "N", name), ", ") {
			if line == "stop-manager" { // the step would audit all writes so far
				r.stopManager()
				continue
			}
			if r.step(line); line == "kill "+name {
				r.kills[name] = append(r.kills[name], time.Now())
			}
		}
		if i == 0 {
			elapse(least + time.Duration(r.rng.Int64N(int64(most-least))))
		}
	}
}

// heal waits until the cluster is whole. Flapping nodes and pauses after failures can
// take some minutes.
func (r *returns) heal() {
	for end := time.Now().Add(15 * time.Minute); ; {
		elapse(5 * time.Second)
		status := r.status()
		if r.whole() && r.takesDurableWrites() {
			r.tally.add("healed without an operator")
			return
		}
		if slices.ContainsFunc(status.Returns,
			func(next cluster.Return) bool { return strings.Contains(next.Obstacle, "durable writes") }) {
			r.tally.add("left to an operator: durable writes may have been lost")
			require.True(r.t, slices.ContainsFunc(status.Buckets, func(b rebalance.BucketStatus) bool { return len(b.Losses) > 0 }))
			r.help()
			return
		}
		if time.Now().After(end) && healthy(status) && r.failedOverNodes() == nil &&
			status.Returns == nil && r.crashedSince(status.LastReport) {
			r.tally.add("healthy, but a crash without a failover has left work for a rebalance")
			r.help()
			require.True(r.t, r.whole())
			return
		}
		if time.Now().After(end) {
			text, err := json.Marshal(status)
			require.NoError(r.t, err)
			require.FailNow(r.t, "the cluster does not heal", "%s", text)
		}
	}
}

// crashedSince reports whether an engine was killed after a rebalance began. The janitor may then
// have promoted its replicas, and copies that it had just deleted may be back. Only a failover
// leads to another automatic rebalance.
func (r *returns) crashedSince(last *rebalance.Report) bool {
	return slices.ContainsFunc(slices.Concat(slices.Collect(maps.Values(r.kills))...), func(at time.Time) bool {
		return last == nil || at.After(last.Started)
	})
}

// help simulates an operator's intervention.
func (r *returns) help() {
	r.recover()
	for _, b := range r.status().Buckets {
		for _, kept := range b.KeptChanges {
			require.NoError(r.t, r.manager.AddBack(r.t.Context(), kept.Node, rebalance.DiscardDiverged()))
		}
	}
	if r.rebalance(r.t.Context()) != nil { // which allows the next one to discard the copies of a bucket
		_, _ = r.rebalance(r.t.Context()), r.rebalance(r.t.Context())
	}
	require.NoError(r.t, r.rebalance(r.t.Context()))
}

// startStaleWriter sends plain writes to nodes that are no longer servers of a bucket, as a client
// with an old map would.
func (r *returns) startStaleWriter() (stop func()) {
	ctx, cancel := context.WithCancel(r.t.Context())
	var writer sync.WaitGroup
	writer.Go(func() {
		ticker := time.NewTicker(2 * time.Second)
		defer ticker.Stop()
		for ; ctx.Err() == nil; <-ticker.C {
			doc, err := r.maps.Get(context.Background(), firstBucket)
			assert.NoError(r.t, err)
			for _, node := range r.names {
				if !slices.Contains(doc.Servers, node) {
					for at, keys := range r.writeTo(node) {
						r.stale[at] = append(r.stale[at], write{key: keys[0], node: node, at: time.Now()})
					}
				}
			}
		}
	})
	return func() {
		cancel()
		writer.Wait()
	}
}

// account requires that each plain write that the cluster lacks is in a saved file, unless its node
// has lost it too.
func (r *returns) account() {
	saved, c, lost := r.savedKeys(), r.newClient(), maps.Clone(r.ledger.lost)
	defer c.close()
	for at, writes := range r.stale {
		for _, w := range writes {
			if c.get(at, w.key) != nil {
				lost[at] = append(lost[at], w)
			}
		}
	}
	for _, incident := range r.manager.Incidents() {
		if incident.Refused == "" {
			r.tally.add("automatic failovers")
		}
	}
	for at, writes := range lost {
		for _, w := range writes {
			killed := slices.ContainsFunc(r.kills[w.node], func(kill time.Time) bool { return kill.Sub(w.at).Abs() <= 2*time.Second })
			switch {
			case slices.Contains(saved[at], w.key) && !w.durable:
				r.tally.add("plain writes lost and saved")
			case killed && !w.durable:
				r.tally.add("plain writes lost with their engine's memory")
			case killed && len(r.ledger.warnings[at]) > 0: // the ledger has checked that the warning names it
				r.tally.add("durable writes lost with the memory of all their engines")
			default:
				r.t.Errorf("the write of %s to %v on %s at %v (durable: %v) is lost, and not saved", w.key, at, w.node, w.at, w.durable)
			}
		}
	}
}
