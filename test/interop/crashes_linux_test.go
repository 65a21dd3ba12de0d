package interop

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
)

var (
	appVBuckets = flag.Int("app.vbuckets", 16, "the vbuckets under the application")
	appReplicas = flag.Int("app.replicas", 1, "their replicas, 1 or 2")
)

// An engine is killed with a lagging disk, and restarts. No operator intervenes.
func TestAnApplicationLosesNothingInSingleCrashes(t *testing.T) {
	underApplication(t, *kills, func(c *crashCluster, _, node int) { c.crashAndRestart(node) })
}

func TestAnApplicationLosesNothingInFailoversAndRebalances(t *testing.T) {
	faults := []func(*crashCluster, int){(*crashCluster).crashAndFailOver, (*crashCluster).crashInRebalance, (*crashCluster).failOverAlive}
	underApplication(t, max(*kills, len(faults)), func(c *crashCluster, round, node int) { faults[round%len(faults)](c, node) })
}

// crashCluster is a cluster of three machines from init, and an application with a
// login of its own.
type crashCluster struct {
	*hosts
	app *application
}

func startCrashing(t *testing.T) *crashCluster {
	h := initHosts(newEmptyCluster(t), 3, 1, "vbuckets: 1024", fmt.Sprint("vbuckets: ", *appVBuckets),
		"replicas: 1", fmt.Sprint("replicas: ", *appReplicas))
	h.start()
	h.must("auto-failover", "off")
	login := h.user("add", "shop", "--role", "data_reader:"+bucketName, "--role", "data_writer:"+bucketName)
	h.sdkOptions = "?server_wait_backoff=100" // with the default of 5 s, the SDK would rarely meet an engine before its admission
	c := &crashCluster{hosts: h}
	c.app = h.startApplication(h.sdk(login).DefaultCollection(), h.sdk(c.ownLogin()).DefaultCollection(), max(256, 2**appVBuckets))
	return c
}

// underApplication injects one fault in each round, and waits until the cluster has recovered.
func underApplication(t *testing.T, rounds int, fault func(c *crashCluster, round, node int)) {
	c := startCrashing(t)
	defer c.app.judge() // also after a conflict
	for round := range rounds {
		began, node := time.Now(), c.rng.IntN(len(c.engines))
		fault(c, round, node)
		c.awaitRecovery()
		t.Logf("round %d, n%d: %v", round+1, node, time.Since(began).Round(100*time.Millisecond))
	}
	c.finish()
}

// finish stops the application, and reads every order, so that the history shows a write that was
// lost at the end.
func (c *crashCluster) finish() {
	c.app.stop()
	c.app.readAll()
	c.awaitRecovery()
}

func (c *crashCluster) ownLogin() kv.Credentials {
	return kv.Credentials{User: user, Password: strings.TrimSpace(c.read("cluster/n0/password"))}
}

// lag stops a node's disk, and lets the application write. The returned function kills the engine.
// An embedded node can't be told to stop its disk, so its files are put back as they were.
func (c *crashCluster) lag(node int) (kill func()) {
	n := &exposedNode{process: c.engines[node], engine: c.local[node]}
	defer c.app.more(max(100, *appVBuckets/2))
	if *engine != "" {
		stopPersistence(c.t, c.endpoint(node, c.ownLogin()))
		return n.kill
	}
	data := c.path("cluster/" + n.name + "/engine/data")
	n.signal("STOP")
	c.eventually(n.name+" is stopped", n.checkStopped)
	require.NoError(c.t, os.CopyFS(data+".old", os.DirFS(data)))
	n.signal("CONT")
	return func() {
		n.kill()
		require.NoError(c.t, os.RemoveAll(data))
		require.NoError(c.t, os.Rename(data+".old", data))
	}
}

func (c *crashCluster) crash(node int) { c.lag(node)() }

func (c *crashCluster) crashAndRestart(node int) {
	c.crash(node)
	c.engines[node].start()
}

func (c *crashCluster) crashAndFailOver(node int) {
	c.crash(node)
	c.must("failover", c.engines[node].name)
	c.app.more(20)
	c.engines[node].start()
	c.addBack(node)
}

func (c *crashCluster) failOverAlive(node int) {
	c.must("failover", c.engines[node].name)
	c.app.more(20)
	c.addBack(node)
}

func (c *crashCluster) addBack(node int) {
	c.must("wait", "--idle")
	c.eventually("the node is added back", func() error { // its engine may not listen yet
		_, err := c.command("add-back", c.engines[node].name, "--discard-diverged")
		return err
	})
	c.must("rebalance")
}

// crashInRebalance kills a node while it takes over vbuckets from the next one. The moves wait for
// its disk.
func (c *crashCluster) crashInRebalance(node int) {
	kill := c.lag(node)
	c.moveTo(c.engines[node].name + "," + c.engines[(node+2)%len(c.engines)].name)
	c.app.more(20)
	kill()
	c.engines[node].start()
	c.must("wait", "--idle")
	c.awaitRecovery()
	c.complete(firstThree)
}

// awaitRecovery waits until the cluster is healthy, except that nodes which are killed again and
// again rightly count as flapping. It fails if a vbucket needs a decision, or if anything may be
// lost.
func (c *crashCluster) awaitRecovery() {
	c.eventually("the cluster is healthy", func() error {
		_, err := c.command("wait", "--healthy", "--timeout", "2s")
		out, _ := c.command("status", "--json") // it has an exit status of 1 while there are problems
		status := decoded[rebalance.Status](c.t, out)
		bucket := status.Buckets[0]
		conflicts := slices.DeleteFunc(bucket.Held, func(h rebalance.HeldVBucket) bool { return h.Kind != rebalance.HeldConflict })
		if len(conflicts) > 0 {
			require.Failf(c.t, "an operator is needed", "%d vbuckets have a conflict: %s", len(conflicts), conflicts[0].Reason)
		}
		require.Empty(c.t, bucket.Losses)
		if err != nil && onlyFlapping(err, status.Nodes) {
			return nil
		}
		return err
	})
}

// onlyFlapping reports whether a wait has timed out for no other reason than flapping nodes.
func onlyFlapping(err error, nodes []rebalance.NodeStatus) bool {
	_, reasons, timedOut := strings.Cut(err.Error(), "timed out after 2s:\n")
	for _, n := range nodes {
		if n.Problem == rebalance.NodeFlapping {
			reasons = strings.Replace(reasons, "  "+n.Node+": "+n.Reason+"\n", "", 1)
		}
	}
	return timedOut && reasons == ""
}
