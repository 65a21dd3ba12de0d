//go:build long

package faults

import (
	"cmp"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/race"
	"github.com/shearpin/shearpin/test/seeds"
)

var (
	healingRuns = flag.Int("healing.runs", 1, "how many clusters are left to heal themselves")
	healingTime = flag.Duration("healing.for", 3*time.Minute, "how long each of them gets random faults")
)

// Violations that must never occur.
const (
	lostDurable   = "acknowledged durable writes lost"
	twoActives    = "durable writes acknowledged by a second active"
	healthyFailed = "healthy nodes failed over"
)

// The cluster is left alone with random faults. The only operator is a script that adds nodes back
// once the replicas have been rebuilt.
func TestTheClusterHealsItself(t *testing.T) {
	race.Slow(t)
	t.Parallel()
	all := &tally{of: map[string]int{lostDurable: 0, twoActives: 0, healthyFailed: 0}}
	var events counts
	t.Cleanup(func() { t.Logf("%s\n%s", all, &events) })
	for i := range uint64(*healingRuns) {
		seed := seeds.First() + i
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			inTime(t, func(t *testing.T) {
				w := newWorld(t, shape{nodes: 4 + int(seed/2%2), replicas: 2 - int(seed%2), agents: true}, seed, &events)
				(&chaos{world: w, tally: all, struck: map[string]bool{}, wellSince: map[string]time.Time{}}).run()
			})
		})
	}
}

// chaos is one such run.
type chaos struct {
	*world
	tally *tally

	// struck are the nodes that have a fault now.
	struck map[string]bool

	mu sync.Mutex
	// failedOverNodes are the nodes that the script has yet to add back.
	failedOver []string
	// wellSince is when each node's last fault ended, and far in the future during one.
	wellSince map[string]time.Time
}

func (c *chaos) run() {
	c.onEvent = c.event
	c.manager.Events().Hear(c.event)
	c.automate([]string{"after_s=10", "rebuild_after_s=10"})
	stopWriters, stopStale := c.startWriters(), c.startStaleWriter()
	for end := time.Now().Add(*healingTime); time.Now().Before(end); {
		elapse(c.between(6*time.Second, 15*time.Second))
		undo := []func(){c.strike()}
		for c.rng.IntN(3) == 0 && len(undo) < 3 {
			elapse(c.between(3*time.Second, 25*time.Second))
			undo = append(undo, c.strike())
		}
		for _, end := range undo {
			elapse(c.between(time.Second, 40*time.Second))
			end()
		}
		c.script()
	}
	stopStale()
	stopWriters()
	assert.Empty(c.t, c.check(), "vbuckets that can't be read")
	c.account()
}

func (c *chaos) between(least, most time.Duration) time.Duration {
	return least + time.Duration(c.rng.Int64N(int64(most-least)))
}

// strike injects a fault, and returns the function that ends it.
func (c *chaos) strike() (end func()) {
	faults := []struct {
		begin, end string
		// serious means that the node may be failed over for it.
		serious bool
	}{
		{"kill N", "start N", true},
		{"kill N, kill-agent N", "start N, start-agent N", true},
		{"freeze N", "thaw N", true},
		{"cut N", "join N", true},
		{"kill-agent N", "start-agent N", false},
		{"hang N", "unhang N", false},
		{"slow N", "fast N", false},
		{"drop manager N", "mend manager N", true},
		{"stop-manager, wait 7s, start-manager", "wait 1ms", false},
	}
	f, name := faults[c.rng.IntN(len(faults))], c.names[c.rng.IntN(len(c.names))]
	if c.struck[name] {
		return func() {}
	}
	c.tally.add("faults: " + f.begin)
	c.struck[name] = true
	do := func(steps string, well time.Time) {
		if f.serious {
			c.mu.Lock()
			c.wellSince[name] = well
			c.mu.Unlock()
		}
		for line := range strings.SplitSeq(strings.ReplaceAll(steps, "N", name), ", ") {
			if line == "stop-manager" { // the step would audit all writes so far
				c.stopManager()
			} else {
				c.step(line)
			}
		}
	}
	do(f.begin, time.Now().Add(time.Hour))
	return func() {
		do(f.end, time.Now())
		delete(c.struck, name)
	}
}

// event counts the decisions, and checks that only nodes in trouble are failed over.
func (c *chaos) event(event rebalance.Event) {
	switch e := event.(type) {
	case rebalance.AutoFailoverDecision:
		if e.Refused != "" {
			return
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		for _, node := range e.Nodes {
			if time.Since(c.wellSince[node]) > noticeTime && !c.isFailedOver(node) {
				c.tally.add(healthyFailed)
				c.t.Errorf("%s is failed over at %v, and has been well since %v", node, time.Now(), c.wellSince[node])
			}
		}
	case rebalance.FailoverEnded:
		c.mu.Lock()
		defer c.mu.Unlock()
		c.failedOver = append(c.failedOver, e.Report.Nodes...)
	}
}

func (c *chaos) isFailedOver(node string) bool { return slices.Contains(c.failedOver, node) }

// script waits for the rebuild, adds the failed-over nodes back, and rebalances. All faults have
// ended, so the cluster must then work.
func (c *chaos) script() {
	for range 60 {
		elapse(5 * time.Second)
		status := c.status()
		if status.AutoFailover.Rebuild != nil || status.State != rebalance.Idle {
			continue
		}
		var err error
		isWhole := status.AutoFailover.Count == 0
		for _, m := range status.Members {
			if m.Membership == rebalance.FailedOver {
				isWhole = false
				err = cmp.Or(err, c.manager.AddBack(c.t.Context(), m.Name, rebalance.DiscardDiverged()))
			}
		}
		if err == nil && !isWhole {
			err = c.rebalance(c.t.Context())
		}
		if err == nil && isWhole && c.takesDurableWrites() {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.failedOver = nil
			return
		}
	}
	status, err := json.Marshal(c.status())
	require.NoError(c.t, err)
	require.Fail(c.t, "the cluster does not heal", "%s", status)
}

// startStaleWriter sends durable writes to nodes that are no longer servers of a bucket, as a
// client with an old map would.
func (c *chaos) startStaleWriter() (stop func()) {
	ctx, cancel := context.WithCancel(c.t.Context())
	var writer sync.WaitGroup
	writer.Go(func() {
		client, all := c.newClient(), c.allVBuckets()
		defer client.close()
		ticker := time.NewTicker(writeInterval)
		defer ticker.Stop()
		for turn := 0; ctx.Err() == nil; turn++ {
			at := all[turn%len(all)]
			for _, client.only = range c.names {
				if !c.serves(client.only, at) {
					c.tally.add("durable writes tried on failed-over nodes")
					if client.write(at, mcbp.DurabilityMajority) == nil && !c.serves(client.only, at) {
						c.tally.add(twoActives)
						c.t.Errorf("%s has acknowledged a durable write to %v at %v", client.only, at, time.Now())
					}
				}
			}
			<-ticker.C
		}
	})
	return func() {
		cancel()
		writer.Wait()
	}
}

func (c *chaos) serves(node string, at vbucket) bool {
	return slices.Contains(c.serversOf(at.bucket), node)
}

// account gives each lost write its reason. The ledger has already failed the test for those that
// were lost silently.
func (c *chaos) account() {
	for _, writes := range c.ledger.writes {
		for _, w := range writes {
			c.tally.add(map[bool]string{true: "durable writes kept", false: "plain writes kept"}[w.durable])
		}
	}
	for at, writes := range c.ledger.lost {
		for _, w := range writes {
			switch {
			case w.durable:
				c.tally.add(lostDurable)
				c.t.Errorf("a durable write to %v on %s at %v is lost", at, w.node, w.at)
			case c.ledger.cutOff(w):
				c.tally.add("plain writes lost: taken by a node that was cut off")
			case c.ledger.lastMoments(w):
				c.tally.add("plain writes lost: within 5 s of their node's fault")
			default:
				c.tally.add("plain writes lost: named in the status")
			}
		}
	}
}

// Stopping a rebalance for a failover takes time, in which anything may happen.
func TestFailoverRulesAreRecheckedAfterRebalanceStops(t *testing.T) {
	t.Parallel()
	inTime(t, func(t *testing.T) {
		w := newWorld(t, shape{nodes: 4, replicas: 1, agents: true}, 1, new(counts))
		defer w.startWriters()()
		run, err := w.manager.Rebalance(t.Context(), rebalance.Request{Keep: w.names[:3]})
		require.NoError(t, err)
		require.NoError(t, run.Pause(t.Context()))
		w.automate([]string{"after_s=1", "disk_period_s=5"})
		w.step("fail-disk n3")
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.ErrorAs(t, report.Err, new(*rebalance.StoppedByFailover))
		_, err = w.manager.StartMaintenance(t.Context(), time.Hour, "")
		require.NoError(t, err)
		elapse(5 * time.Second)
		assert.Equal(t, "incident [n3]: the automatic failover of n3 was refused (maintenance)", w.incidents())
		w.machines["n3"].badDisk.Remove()
	})
}
