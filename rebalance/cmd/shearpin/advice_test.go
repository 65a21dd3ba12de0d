package main

import (
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/mirror"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
	"github.com/shearpin/shearpin/test/support/clustertest"
	"github.com/shearpin/shearpin/test/support/testbed"
)

// Each story causes a problem, follows the advice as printed, and requires that no data is lost
// without a warning.
var stories = map[string]func(t *testing.T){
	"an agent hangs":                                     agentHangs,
	"a removal is stopped":                               removalIsStopped,
	"a machine is being retired":                         machineIsBeingRetired,
	"the replicas need a larger quota":                   replicasNeedALargerQuota,
	"the default collection outlives the bucket's limit": defaultCollectionOutlivesTheBucketsLimit,
	"a node is down": func(t *testing.T) {
		c := newFaultyCluster(t, 4, 3, 1)
		c.nodes[1].Kill()
		c.follow(c.awaitOutput("shearpin status", "With n1 down"), advice.NodesDown([]string{"n1"}))
		c.requireDocuments()
		c.reads(c.awaitOutput("shearpin explain orders 0", "replicas"), advice.TooFewReplicas())
		c.follow(c.awaitOutput("shearpin status", "failed over"), advice.TooFewReplicas())
		assert.NotContains(t, c.awaitOutput("shearpin status", "failed over"), ":  shearpin ", "nothing is missing")
		c.requireDocuments()

		require.NoError(t, c.nodes[1].Restart())
		c.reads(c.awaitOutput("shearpin status", "Bring n1 back"), advice.FailedOver("n1"))
		c.follow(c.awaitOutput("shearpin nodes add n1="+c.nodes[1].Addr(), "failed over"), advice.FailedOver("n1"))
		text := c.awaitOutput("shearpin explain orders 0", "n1 will get a share")
		c.follow(text, advice.NotBalanced()[0])
		c.follow(text, advice.NotBalanced()[1])
		c.requireDocuments()

		vb := c.activeOn("n2")
		c.nodes[2].Kill()
		c.awaitOutput("shearpin status", "With n2 down")
		text = c.awaitOutput("shearpin explain orders "+vb, "down since")
		assert.Contains(t, text, advice.NodesDown([]string{"n2"}).Text, "the status says the same")
		assert.NotContains(t, text, "where it should be")
		c.follow(text, advice.NodesDown([]string{"n2"}))
		c.requireDocuments()

		c.follow(c.awaitOutput("shearpin nodes add n3="+c.nodes[3].Addr(), "added n3"), advice.Added())
		c.requireDocuments()
	},
	"a dead node is replaced": func(t *testing.T) {
		c := newFaultyCluster(t, 4, 3, 1)
		c.nodes[1].Kill()
		c.follow(c.awaitOutput("shearpin status", "With n1 down"), advice.NodesDown([]string{"n1"}))
		c.awaitOutput("shearpin nodes add n3="+c.nodes[3].Addr(), "added n3")
		c.reads(c.awaitOutput("shearpin status", "cannot accept durable writes"), advice.RebuildFirst())
		c.follow(c.awaitOutput("shearpin plan", "vbuckets move"), advice.RebuildFirst())
		assert.NotContains(t, c.awaitOutput("shearpin plan", "vbuckets move"), advice.RebuildFirst().Command)
		c.follow(c.awaitOutput("shearpin explain orders 0", "n3 will get a share"), advice.NotBalanced()[1])
		c.requireDocuments()
	},
	"a node hangs in the middle of a failover": func(t *testing.T) {
		c := newFaultyCluster(t, 3, 3, 1)
		c.nodes[1].Kill()
		c.awaitOutput("shearpin status", "With n1 down")
		c.nodes[2].Pause()
		printed, err := c.run("shearpin failover n1")
		require.Error(t, err)
		require.Contains(t, printed, "no answer from n2")
		c.nodes[2].Resume()
		text := c.awaitOutput("shearpin status", "With n1 down, clients cannot use")
		c.reads(c.awaitOutput("shearpin explain orders "+c.activeOn("n1"), "no answer from n1"), advice.NodesDown([]string{"n1"}))
		c.follow(text, advice.NodesDown([]string{"n1"}))
		assert.NotContains(t, c.chains().Nodes(), "n1")
		c.requireDocuments()
	},
	"a node returns after a part of its failover": func(t *testing.T) {
		c := newFaultyCluster(t, 3, 3, 1)
		require.NoError(t, c.nodes[1].Stop())
		require.NoError(t, c.nodes[2].Stop())
		c.awaitOutput("shearpin status", "With n1 and n2 down")
		_, err := c.run("shearpin failover n1")
		require.Error(t, err)
		require.NoError(t, c.nodes[1].Restart())
		require.NoError(t, c.nodes[2].Restart())
		text := c.awaitOutput("shearpin status", "Bring n1 back", "failover of n1 is incomplete")
		assert.NotContains(t, text, "no answer from", "the advice rests on a poll from before the restarts")
		c.follow(text, advice.PartlyFailedOver("n1"))
		assert.NotContains(t, c.chains().Nodes(), "n1")
		c.requireDocuments()
	},
	"a node is failed over automatically": func(t *testing.T) {
		c := newFaultyCluster(t, 4, 4, 1)
		c.startAgents()
		c.require("shearpin auto-failover on --after 1s --rebuild-after 1h")
		require.NoError(t, c.nodes[1].Stop())
		text := c.awaitOutput("shearpin status", "other nodes have taken over")
		c.reads(c.awaitOutput("shearpin reports", "Automatic failover of n1"), advice.Healed([]string{"n1"}))
		c.follow(text, advice.NoFailoversLeft())
		c.awaitOutput("shearpin auto-failover", "0 of 1 used")
		c.require("shearpin auto-failover --rebuild-after 1s")
		text = c.awaitOutput("shearpin status", "all vbuckets have their replicas again")
		c.requireDocuments()

		c.require("shearpin buckets create single --vbuckets 8 --replicas 0")
		c.awaitOutput("shearpin auto-failover on", `warning: automatic failover can never act on bucket "single"`)
		require.NoError(t, c.nodes[2].Stop())
		refused := advice.Refused([]string{"n2"})
		c.reads(c.awaitOutput("shearpin status", "was refused (no_copy)"), refused)
		printed, err := c.run(refused.Command)
		require.Error(t, err)
		assert.Contains(t, printed, `no other node has a copy`)
		require.NoError(t, c.nodes[2].Restart())
		c.awaitOutput("shearpin reports", "n2 came back")
		require.NoError(t, c.nodes[1].Restart())
		c.follow(c.awaitOutput("shearpin status", "Bring n1 back"), advice.FailedOver("n1"))
		c.follow(c.awaitOutput("shearpin status", "Bring n2 back"), advice.FailedOver("n2")) // "orders" has failed over
		c.follow(text, advice.Healed([]string{"n1"}))
		c.healthy()
		c.requireDocuments()
	},
	"a node returns by itself": func(t *testing.T) {
		c := newFaultyCluster(t, 3, 3, 2)
		c.startAgents()
		c.require("shearpin auto-failover on --after 1h --rebuild-after never --add-back-after 1s")
		require.NoError(t, c.nodes[1].Stop())
		c.reads(c.awaitOutput("shearpin status", "With n1 down"), advice.NodesDownWatched([]string{"n1"}))
		c.require("shearpin auto-failover on --after 1s")
		text := c.awaitOutput("shearpin status", "other nodes have taken over")
		c.reads(text, advice.Awaited([]string{"n1"}))
		assert.NotContains(t, text, "shearpin add-back")
		require.NoError(t, c.nodes[1].Restart())
		c.healthy()
		c.requireDocuments()
	},
	"a handover stops a graceful failover": func(t *testing.T) {
		c := newFaultyCluster(t, 3, 3, 1)
		var agents []*rebalance.Agent
		for _, node := range c.nodes {
			listener, err := net.Listen("unix", filepath.Join(c.dir, node.Name()+".sock"))
			require.NoError(t, err)
			config := rebalance.AgentConfig{Node: node.Name(), Engine: node.Addr(), Listener: listener}
			agent, err := rebalance.OpenAgent(t.Context(), config)
			require.NoError(t, err)
			t.Cleanup(func() { assert.NoError(t, testbed.Close(agent)) })
			agents = append(agents, agent)
			c.require(fmt.Sprintf("shearpin nodes edit %s --agent unix:%s", node.Name(), listener.Addr()))
		}
		c.healthy()
		c.require("shearpin auto-failover on --add-back-after 1s --hand-over && shearpin throttle --moves-per-node 1")
		for _, node := range c.nodes { // so that the first move waits
			node.SetDiskRate(kvnode.DiskStalled)
		}
		for i := range 32 {
			c.require(fmt.Sprintf("shearpin set orders unsaved%d value", i))
		}
		printed := make(chan string, 1)
		go func() {
			text, _ := c.run("shearpin failover --graceful n2") // its output says how it has ended
			printed <- text
		}()
		require.Eventually(t, func() bool { _, err := c.run("shearpin pause"); return err == nil }, within, slow)
		for _, node := range c.nodes {
			node.SetDiskRate(0)
		}
		require.NoError(t, agents[1].HandOver(t.Context()))
		assert.Contains(t, <-printed, "about to shut down")
		require.NoError(t, c.nodes[1].Stop())
		require.NoError(t, c.nodes[1].Restart())
		c.follow(c.awaitOutput("shearpin status", "A handover has stopped"), advice.StoppedFailover([]string{"n2"}))
		c.requireDocuments()
	},
	"a node restarts while it is being removed": func(t *testing.T) {
		c := newFaultyCluster(t, 3, 3, 1)
		require.NoError(t, c.nodes[2].Stop())
		_, err := c.run("shearpin rebalance --remove n2")
		require.Error(t, err)
		require.NoError(t, c.nodes[2].Restart())
		c.healthy()
		c.follow(c.awaitOutput("shearpin status", "Finish taking"), advice.Leaving([]string{"n2"}, nil, nil))
		c.awaitOutput("shearpin wait --healthy", "healthy: 2 nodes")
		c.requireDocuments()
	},
	"a node dies while it is being removed": func(t *testing.T) {
		c := newFaultyCluster(t, 3, 3, 1)
		require.NoError(t, c.nodes[2].Stop())
		_, err := c.run("shearpin rebalance --remove n2")
		require.Error(t, err)
		c.follow(c.awaitOutput("shearpin status", "With n2 down"), advice.NodesDown([]string{"n2"}))
		c.follow(c.awaitOutput("shearpin status", "Finish taking"), advice.LeavingDown([]string{"n2"}, []string{"n2"}, nil))
		c.awaitOutput("shearpin wait --healthy", "healthy: 2 nodes")
		c.requireDocuments()
	},
	"a node that was being removed has the only copies": func(t *testing.T) {
		c := newFaultyCluster(t, 3, 3, 0)
		require.NoError(t, c.nodes[2].Stop())
		_, err := c.run("shearpin rebalance --remove n2")
		require.Error(t, err)
		c.require("shearpin failover n2 --allow-unsafe")
		require.NoError(t, c.nodes[2].Restart())
		c.follow(c.awaitOutput("shearpin status", "Bring n2 back"), advice.FailedOver("n2"))
		text := c.awaitOutput("shearpin status", "shearpin rebalance")
		assert.NotContains(t, text, "--remove")
		c.follow(text, advice.LostReturned())
		c.requireDocuments()
	},
	"a node that was added back for lost vbuckets dies": func(t *testing.T) {
		c := newFaultyCluster(t, 3, 3, 0)
		require.NoError(t, c.nodes[2].Stop())
		c.awaitOutput("shearpin status", "n2 is down")
		c.require("shearpin failover n2 --allow-unsafe")
		require.NoError(t, c.nodes[2].Restart())
		c.awaitOutput("shearpin status", "Bring n2 back")
		c.require("shearpin add-back n2")
		c.nodes[2].Kill()
		c.reads(c.awaitOutput("shearpin status", "n2 is down"), advice.ReturnedIsDown("n2"))
		c.require("echo 'retry: {enabled: true}' >> cluster.yaml; shearpin reload")
		c.require("! shearpin rebalance")
		c.require("! shearpin nodes remove n2")
		c.follow(c.awaitOutput("shearpin status", "n2 is down"), advice.ReturnedIsDown("n2"))
		c.follow(c.awaitOutput("shearpin status", "lost"), advice.LostForGood())
		c.require("shearpin buckets acknowledge-loss orders")
		c.healthy()
	},
	"a retry is unwanted": func(t *testing.T) {
		c := newFaultyCluster(t, 3, 3, 1)
		c.require("echo 'retry: {enabled: true}' >> cluster.yaml; shearpin reload")
		c.nodes[2].SetDiskRate(kvnode.DiskStalled) // so that moves wait
		c.require("shearpin rebalance --remove n1 --detach")
		c.nodes[2].Kill()
		c.follow(c.awaitOutput("shearpin status", "will be retried"), advice.PendingRetry())
		assert.NotContains(t, c.awaitOutput("shearpin status", "With n2 down"), "will be retried")
	},
	"a full disk has no room for a handover": func(t *testing.T) {
		c := newFaultyCluster(t, 3, 3, 1)
		full, err := c.faults.Add(fault.Rule{Match: fault.Match{Node: "n1"}, Do: fault.FullDisk{}})
		require.NoError(t, err)
		defer full.Remove()
		for i := range 8 {
			c.require(fmt.Sprintf("shearpin set orders unsaved%d value", i))
		}
		c.awaitOutput("shearpin status", "Make room")
		text := withDiskAdvice(syscall.ENOSPC, "n1").Error()
		c.follow(text, advice.FullDiskHandover("n1"))
		c.reads(text, advice.FullDiskReboot())
		c.reads(text, advice.FullDiskReturn("n1"))
		c.requireDocuments()
	},
	"a node is failed over for its disk": func(t *testing.T) {
		c := newFaultyCluster(t, 3, 3, 1)
		full, err := c.faults.Add(fault.Rule{Match: fault.Match{Node: "n1"}, Do: fault.FullDisk{}})
		require.NoError(t, err)
		for i := range 8 { // only a failed write shows that the disk is full
			c.require(fmt.Sprintf("shearpin set orders unsaved%d value", i))
		}
		c.reads(c.awaitOutput("shearpin status", "Make room"), advice.Full("n1"))
		c.require("shearpin failover n1")
		text := c.awaitOutput("shearpin status", "Free up space")
		c.reads(text, advice.BadDisk("n1"))
		assert.NotContains(t, text, "shearpin add-back")
		full.Remove()
		c.follow(c.awaitOutput("shearpin status", "Bring n1 back"), advice.FailedOver("n1"))
		c.require("shearpin rebalance")
		c.healthy()
		c.requireDocuments()
	},
	"copies differ": func(t *testing.T) {
		c := newFaultyCluster(t, 2, 2, 1)
		vb := vbmap.VBucketOf("lost", 8)
		_, err := c.faults.Add(fault.Rule{
			Match: fault.Match{
				Role: fault.Consumer, Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpDCPMutation},
				Where: func(f mcbp.Frame) bool { return strings.HasSuffix(string(f.Key()), "lost") },
			}, Times: 1, Do: fault.Drop{},
		})
		require.NoError(t, err)
		active, vbs := c.chains()[vb].Active(), []string{fmt.Sprint(vb)}
		c.require("shearpin set orders lost value; echo 'verify_interval: 1s' >> cluster.yaml; shearpin reload")
		c.set(slices.Index([]string{"n0", "n1"}, active), vb, 2) // later writes hide the gap
		show := advice.ShowDifferences("orders", vbs)
		c.reads(c.awaitOutput("shearpin status", "have different documents"), show)
		text := c.awaitOutput(show.Command, `"lost" has seqno`)
		keep := advice.KeepCopy("orders", "", vbs)
		c.awaitOutput(strings.Replace(keep.Command, "NODE", active, 1), "cannot accept durable writes", "--yes")
		c.follow(text, keep, "NODE", active+" --yes")
		c.require(show.Command)
		c.awaitOutput("shearpin status", "the former copies of", "the last complete comparison")
		c.requireDocuments()
	},
	"a copy is unreadable": func(t *testing.T) {
		c := newFaultyCluster(t, 2, 2, 1)
		vb := vbmap.VBucketOf("rotten", 8)
		chain, vbs := c.chains()[vb], []string{fmt.Sprint(vb)}
		c.require("shearpin set orders rotten {}; shearpin verify orders")
		damageReplica := func() {
			clustertest.MakeUnreadable(t, c.faults, chain[1], "rotten", false)
			c.awaitOutput("shearpin verify orders --documents", chain[1]+" can't read some documents")
		}
		damageReplica()
		c.awaitOutput("shearpin wait --healthy --timeout 1s", "with a copy that can't be read")
		text := c.awaitOutput("shearpin status", "can't be read from disk")
		c.follow(text, advice.ReplaceUnreadable("orders", chain[0], vbs), "--vbuckets", "--yes --vbuckets")
		c.healthy()

		damageReplica()
		c.require("shearpin failover --allow-unsafe " + chain[0])
		text = c.awaitOutput("shearpin status", "has left the chain")
		giveUp := advice.GiveUpCopy("orders", chain[0], vbs)
		require.Contains(t, text, advice.AfterVerifying("orders", vbs, giveUp).String())
		text, _ = c.run(strings.Replace(giveUp.Command, "NODE", chain[1]+" --yes", 1))
		restores := advised(text, "backup restore ")
		require.NotEmpty(t, restores, text)
		c.require("! shearpin get orders rotten")
		words := strings.Fields(restores[0])
		c.follow(text, advice.RestoreKeys(words[2], "orders", "_default._default", words[len(words)-1]))
		c.require("shearpin get orders rotten")
		c.awaitOutput("shearpin status", "an operator has kept a copy that was damaged")
		c.requireDocuments()
	},
	// Embedded nodes need no compaction, so this only shows that the commands work. The warning is
	// in TestCompactionsThatKeepFailingAreReportedUntilTheFileIsReplaced.
	"compactions fail": func(t *testing.T) {
		c := newFaultyCluster(t, 2, 2, 1)
		c.require("shearpin set orders rotten {}")
		vb := vbmap.VBucketOf("rotten", 8)
		chain, vbs := c.chains()[vb], []string{fmt.Sprint(vb)}
		c.require(advice.CompactionFails("orders", "", vbs).Command)
		c.require(advice.CompactionFails("orders", chain[1], vbs).Command + " --yes")
		c.awaitOutput("shearpin status", "was last backed up", `the former copies of "orders" on `+chain[0])
		c.requireDocuments()
	},
	"sole copies on two nodes are unreadable": func(t *testing.T) {
		c := newFaultyCluster(t, 3, 3, 0)
		damaged := map[string]string{} // the vbucket on each node
		for i := 0; len(damaged) < 2; i++ {
			key := fmt.Sprint("rotten-", i)
			vb := vbmap.VBucketOf(key, 8)
			if node := c.chains()[vb].Active(); node != "n0" && damaged[node] == "" {
				damaged[node] = fmt.Sprint(vb)
				c.require("shearpin set orders " + key + " {}")
				clustertest.MakeUnreadable(t, c.faults, node, key, false)
				c.awaitOutput("shearpin verify orders --documents", node+" can't read some documents")
			}
		}
		const shrink = "shearpin rebalance --remove n1 --remove n2"
		show := advice.ShowCopiesInDoubt()
		c.reads(c.awaitOutput(shrink, "unreadable"), show)
		text := c.awaitOutput(show.Command, "can't be read from disk")
		for node, vb := range damaged {
			c.follow(text, advice.ReplaceUnreadable("orders", "", []string{vb}), "NODE", node+" --yes")
		}
		c.require(shrink)
		c.requireDocuments()
	},
	"a replica stays behind": func(t *testing.T) {
		c := newFaultyCluster(t, 2, 2, 1)
		deaf, err := c.faults.Add(fault.Rule{
			Match: fault.Match{Node: "n1", Role: fault.Consumer, Direction: fault.Received}, Do: fault.StopReading{},
		})
		require.NoError(t, err)
		c.reads(c.awaitOutput("shearpin status", "don't catch up"), advice.Lagging("n1", "n0"))
		deaf.Remove()
		c.healthy()
		c.requireDocuments()
	},
	"a takeover stalls": func(t *testing.T) {
		c := newFaultyCluster(t, 2, 2, 1)
		takeover := fault.Match{Node: "n0", Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpDCPSetVBucketState}}
		deaf, err := c.faults.Add(fault.Rule{Match: takeover, Do: fault.StopReading{}})
		require.NoError(t, err)
		c.require("shearpin rebalance --remove n1 --detach")
		c.reads(c.awaitOutput("shearpin status", "has stalled"), advice.StalledTakeover("n1", "n0"))
		deaf.Remove()
		c.awaitOutput("shearpin reports", "complete")
		c.requireDocuments()
	},
	"all nodes are down": func(t *testing.T) {
		c := newFaultyCluster(t, 2, 2, 1)
		require.NoError(t, c.nodes[0].Stop()) // with everything on disk
		require.NoError(t, c.nodes[1].Stop())
		text := c.awaitOutput("shearpin status", "With n0 and n1 down")
		c.reads(text, advice.NeededNodesDown([]string{"n0", "n1"}, `no other node has a copy of 8 vbuckets (0-7) of "orders"`))
		assert.NotContains(t, text, "shearpin failover")
		assert.NotContains(t, c.awaitOutput("shearpin explain orders 0", "Start "), "shearpin failover")
		require.NoError(t, c.nodes[0].Restart())
		require.NoError(t, c.nodes[1].Restart())
		c.healthy()
		c.requireDocuments()
	},
	"the only copies are on a lost node": func(t *testing.T) {
		c := newFaultyCluster(t, 2, 2, 0)
		require.NoError(t, c.nodes[1].Stop())
		lost := advice.NeededNodesLost([]string{"n1"})
		c.follow(c.awaitOutput("shearpin status", "With n1 down"), lost)
		c.awaitOutput(lost.Command, "4 would be lost")
		require.NoError(t, c.nodes[1].Restart())
		c.healthy()
		c.requireDocuments()
	},
	"too few nodes": func(t *testing.T) {
		c := newFaultyCluster(t, 3, 2, 1)
		c.nodes[1].Kill()
		c.awaitOutput("shearpin status", "With n1 down")
		c.require("shearpin failover n1")
		require.NoError(t, c.nodes[1].Restart())
		c.follow(c.awaitOutput("shearpin explain orders 0", "no node left"), advice.TooFewNodes([]string{"n1"}))
		c.require("shearpin rebalance")
		c.healthy()
		c.require("shearpin buckets edit orders --replicas 2")
		c.follow(c.awaitOutput("shearpin explain orders 0", "no node left"),
			advice.TooFewNodes(nil), "NAME=HOST:PORT", "n2="+c.nodes[2].Addr())
		c.require("shearpin rebalance")
		c.healthy()
		c.requireDocuments()
	},
	"the only copies were given up": func(t *testing.T) {
		c := newFaultyCluster(t, 3, 3, 0)
		vb := c.activeOn("n1")
		require.NoError(t, c.nodes[1].Stop()) // with everything on disk
		c.awaitOutput("shearpin status", "With n1 down")
		c.require("shearpin failover n1 --allow-unsafe")
		require.NoError(t, c.nodes[1].Restart())
		c.follow(c.awaitOutput("shearpin explain orders "+vb, "add-back"), advice.Lost("n1"))
		c.follow(c.awaitOutput("shearpin status", "nodes that were added back"), advice.LostReturned())
		c.requireDocuments()

		vb = c.activeOn("n1")
		require.NoError(t, c.nodes[1].Stop()) // with everything on disk
		c.awaitOutput("shearpin status", "With n1 down")
		c.require("shearpin failover n1 --allow-unsafe")
		text := c.awaitOutput("shearpin status", "one that was failed over may have it")
		c.reads(text, advice.Lost("n1"))
		c.reads(text, advice.GiveUp())
		c.follow(c.awaitOutput("shearpin explain orders "+vb, "accept the loss"), advice.GiveUp())
		c.healthy()
	},
	"a node with the only copy was removed": func(t *testing.T) {
		c := newFaultyCluster(t, 3, 3, 0)
		vb := c.activeOn("n1")
		require.NoError(t, c.nodes[1].Stop())
		c.awaitOutput("shearpin status", "With n1 down")
		c.require("shearpin failover n1 --allow-unsafe")
		c.require("shearpin nodes retire n1 --allow-loss")
		c.follow(c.awaitOutput("shearpin explain orders "+vb, "Accept the loss"), advice.LostForGood())
		c.healthy()
	},
	"a clock is wrong": func(t *testing.T) {
		c := newFaultyCluster(t, 3, 3, 1)
		c.clocks.Store("n1", -time.Hour)
		c.reads(c.awaitProblem("its clock is 1h0m0s behind"), advice.WrongClock("n1"))
		c.clocks.Delete("n1")
		c.healthy()
		c.requireDocuments()
	},
	"a rolling restart was interrupted": func(t *testing.T) {
		c := newFaultyCluster(t, 3, 3, 1)
		c.require("shearpin machines record-restart --unfinished --reboot --node n1; shearpin machines hand-over n1")
		assert.NotContains(t, c.awaitOutput("shearpin status", "has taken n1 out"), advice.FailedOver("n1").Command)
		require.NoError(t, c.nodes[1].Stop())
		text := c.awaitOutput("shearpin status", "down")
		assert.Contains(t, text, advice.UnfinishedRestart("n1").Text+":  shearpin machines restart --reboot\n")
		assert.NotContains(t, text, advice.TooFewReplicas().Command)

		require.NoError(t, c.nodes[1].Restart())
		c.require("shearpin add-back n1")
		c.require("shearpin rebalance")
		c.require("shearpin machines record-restart --unfinished --run --reboot")
		assert.Contains(t, c.awaitOutput("shearpin status", "A rolling restart is unfinished. It uses --run"),
			"shows the command that continues it:  shearpin machines restart\n")
		c.require("shearpin machines record-restart")
		assert.NotContains(t, c.awaitOutput("shearpin status", "orders"), "A rolling restart")
	},
	"a replacement was abandoned": func(t *testing.T) {
		c := newFaultyCluster(t, 3, 3, 1)
		c.require("shearpin machines record-replacement")
		c.follow(c.awaitOutput("shearpin status", "being replaced"), advice.UnfinishedReplacement())
		assert.NotContains(t, c.awaitOutput("shearpin status", "orders"), "being replaced")
	},
	"vbuckets were recreated empty": func(t *testing.T) {
		c := newFaultyCluster(t, 2, 2, 0)
		c.require("shearpin backup create orders saved")
		var lost []uint16
		for vb, chain := range c.chains() {
			if chain.Active() == "n1" {
				lost = append(lost, uint16(vb))
			}
		}
		require.NoError(t, c.nodes[1].Stop())
		c.awaitOutput("shearpin status", "With n1 down")
		assert.Regexp(t, `orders +8 +0 +\S+ \S+ +4 `, c.awaitOutput("shearpin buckets adopt orders --without n1", "WITHOUT ACTIVE"))
		c.require("shearpin failover n1 --allow-unsafe && shearpin nodes remove n1 --allow-loss && shearpin rebalance --allow-loss")
		c.follow(c.awaitOutput("shearpin status", "lost all documents"), advice.Emptied("orders", lists.Ranges(lost)), "FOLDER", "saved")
		c.requireDocuments()
	},
	"two managers' machines are lost": func(t *testing.T) { // test/hosts runs the plan
		c := &faultyCluster{t: t, dir: t.TempDir()}
		c.require("shearpin init --host n0=db0.example.com --host n1=db1.example.com --host n2=db2.example.com > start.sh")
		fakes, err := filepath.Abs(fakeMachines)
		require.NoError(t, err)
		withFakes := "export MACHINES=$PWD/machines PATH=" + advice.Word(fakes) + ":$PATH; "
		c.require(withFakes + "sh start.sh && touch machines/db1.example.com.down machines/db2.example.com.down && cp -r cluster before")
		way := advice.MajorityLost("n1", "n2")
		c.reads(c.awaitOutput("shearpin machines retire n1 n2 --script", "quorum"), way)
		c.awaitOutput(withFakes+way.Command, "the forecast", "you confirm that these machines are off", "nothing has changed")
		c.require("diff -r before cluster")
	},
	"only an incomplete copy is left": func(t *testing.T) {
		c := newFaultyCluster(t, 2, 2, 1)
		c.require("shearpin buckets create cache --vbuckets 1 --replicas 1 --kind ephemeral")
		c.require("shearpin set cache old value")
		c.awaitOutput("shearpin verify cache", "equal")
		var chains [][]string
		ask(t, c.manager.Socket(), "/buckets/cache/map", &chains)
		active := slices.IndexFunc(c.nodes, func(n *kvnode.Node) bool { return n.Name() == chains[0][0] })
		mutations := fault.Match{Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpDCPMutation}}
		drop, err := c.faults.Add(fault.Rule{Match: mutations, Do: fault.Drop{}})
		require.NoError(t, err)
		c.require("shearpin set cache new value")
		require.NoError(t, drop.Wait(t.Context(), 1))
		c.stop() // only its workers knew that the replica had been complete
		require.NoError(t, c.nodes[active].Stop())
		drop.Remove()
		require.NoError(t, c.nodes[active].Restart())
		c.start()
		c.follow(c.awaitOutput("shearpin explain cache 0", "only incomplete copies"), advice.Incomplete("cache", 0, chains[0][1]))
		c.awaitOutput("shearpin get cache old", "value")
	},
	"a conflict": func(t *testing.T) {
		c := newFaultyCluster(t, 3, 3, 0)
		chain := c.chains()[0]
		active := slices.IndexFunc(c.nodes, func(n *kvnode.Node) bool { return n.Name() == chain[0] })
		other := (active + 1) % 3
		c.stop()
		require.NoError(t, c.connect(other).SetVBucket(t.Context(), 0, mcbp.VBucketActive, nil))
		c.set(other, 0, 7)
		c.start()
		text := c.awaitOutput("shearpin status", "conflict")
		name := c.nodes[other].Name()
		for _, way := range []advice.Advice{advice.Conflict("orders", 0, chain[0], 0), advice.Conflict("orders", 0, name, 7)} {
			assert.Contains(t, text, way.Command)
		}
		c.follow(text, advice.Conflict("orders", 0, chain[0], 0))
		c.requireDocuments()
		text = c.awaitOutput("shearpin explain orders 0", "that the active lacks")
		assert.Regexp(t, name+` +- +dead +7 `, text, "what would be given up")
		c.follow(text, advice.Diverged(name))
		c.require("shearpin buckets create carts --vbuckets 4 --replicas 1")
		c.require("shearpin rebalance --bucket carts") // this node has no such copy
		c.require("shearpin rebalance")
		assert.NotContains(t, c.awaitOutput("shearpin explain orders 0", "orders"), "that the active lacks")
		c.requireDocuments()
	},
	"a node that was failed over has the last full copy": func(t *testing.T) {
		c := newFaultyCluster(t, 2, 2, 1)
		require.NoError(t, c.nodes[0].Stop())
		c.awaitOutput("shearpin status", "With n0 down")
		c.require("shearpin failover n0")
		addr := c.nodes[1].Addr()
		require.NoError(t, c.nodes[1].Close())
		c.require("rm -r n1")
		c.nodes[1] = c.startNode(1, addr)
		c.awaitOutput("shearpin janitor; shearpin status", "8 vbuckets are held (lost)", "shearpin add-back n0")
		c.awaitOutput("shearpin rebalance --allow-loss; shearpin status", "8 vbuckets (0-7) lost all documents")
		c.set(1, 0, 1)
		c.set(1, 1, 500)
		require.NoError(t, c.nodes[0].Restart())
		c.require("shearpin add-back n0")

		text, err := c.run("shearpin rebalance")
		require.Error(t, err)
		assert.Regexp(t, `in 8 vbuckets \(0-7\), up to [24]00 changes are only on n0, and up to 501 only on the active`, text)
		c.awaitOutput("shearpin status", "First choose whether to keep the diverged copies on n0")
		promote := advice.DivergedHasMore("orders", "n0")
		c.reads(text, promote)
		text, err = c.run(promote.Command)
		require.Error(t, err)
		assert.Regexp(t, `7 vbuckets \(0, 2-7\), .* up to 1 only on the active; --yes does it`, text)
		c.require(promote.Command + " --yes")

		promote = advice.DivergedVBucket("orders", 1, "n0")
		c.reads(c.awaitOutput("shearpin explain orders 1", "The active has up to 500 changes that this copy lacks"), promote)
		c.awaitOutput(promote.Command+",2 --yes", "no diverged copy of vb 2")
		c.require(promote.Command + " --yes")
		c.requireDocuments()

		c.awaitOutput(advice.Diverged("n1").Command, "in 2 vbuckets (0-1), up to 501 changes are only on n1")
		c.awaitOutput("shearpin rebalance", "deleted diverged copies of orders: in 2 vbuckets (0-1), up to 501 changes")
		status, err := c.run("shearpin status --json")
		require.NoError(t, err)
		var current rebalance.Status
		require.NoError(t, json.Unmarshal([]byte(status), &current))
		require.Len(t, current.Saved, 1)
		show := advice.Saved(current.Saved[0].Folder)
		c.reads(c.awaitOutput("shearpin status", `changes to "orders" that only n1 had are saved`), show)
		c.awaitOutput(show.Command, `"vb":1,`)
		c.healthy()
		c.requireDocuments()
	},
	"a copy in the wrong state": func(t *testing.T) {
		c := newFaultyCluster(t, 2, 2, 1)
		spoil := func() string {
			chain := c.chains()[0]
			active := slices.IndexFunc(c.nodes, func(n *kvnode.Node) bool { return n.Name() == chain[0] })
			require.NoError(t, c.connect(active).SetVBucket(t.Context(), 0, mcbp.VBucketDead, nil))
			return c.awaitOutput("shearpin explain orders 0", "but its copy is dead")
		}
		c.follow(spoil(), advice.Wrong())
		c.requireDocuments()
		c.require("shearpin maintenance on --for 1h")
		c.follow(spoil(), advice.WrongInMaintenance()[1])
		c.requireDocuments()
		c.follow(spoil(), advice.WrongInMaintenance()[0])
		c.healthy()
		c.requireDocuments()
	},
	"a rebalance": func(t *testing.T) {
		c := newFaultyCluster(t, 3, 2, 1)
		c.require("shearpin nodes add n2=" + c.nodes[2].Addr())
		c.nodes[2].SetDiskRate(kvnode.DiskStalled) // so that moves wait
		c.require("shearpin rebalance --detach")
		vb := ""
		require.Eventually(t, func() bool {
			for i := range 8 {
				text, _ := c.run(fmt.Sprintf("shearpin explain orders %d", i))
				if strings.Contains(text, "shearpin abort-move") {
					vb = fmt.Sprint(i)
					return true
				}
			}
			return false
		}, within, slow)
		var number uint16
		_, err := fmt.Sscan(vb, &number)
		require.NoError(t, err)
		c.follow(c.awaitOutput("shearpin explain orders "+vb, "being moved"), advice.Moving("orders", number))
		c.follow(c.awaitOutput("shearpin pause", "paused"), advice.Paused())
		c.require("shearpin stop")
		c.nodes[2].SetDiskRate(0)
		c.follow(c.awaitOutput("shearpin explain orders "+vb, "ended as stopped"), advice.Unfinished())
		c.healthy()
		c.requireDocuments()

		c.require("shearpin buckets create carts --vbuckets 4")
		c.follow(c.awaitOutput("shearpin rebalance --remove n2 --bucket orders", "stays in the cluster"), advice.NotEmptied("n2"))
		c.requireDocuments()
		c.stop()
		text, err := c.run("shearpin rebalance --standalone")
		require.NoError(t, err)
		c.reads(text, advice.NoManager())
	},
	"a store lacks a bucket": func(t *testing.T) {
		c := newFaultyCluster(t, 2, 2, 1)
		c.require("shearpin store backup old; shearpin buckets create carts --vbuckets 4; shearpin set carts key value")
		c.stop()
		c.require("rm s.db; shearpin store restore old")
		c.start()
		c.follow(c.awaitOutput("shearpin status", "not in the manager's store"), advice.UnknownBucket("carts", []string{"n0", "n1"}))
		c.healthy()
		c.awaitOutput("shearpin get carts key", "value")
		c.requireDocuments()

		// test/clusters causes a dispute about the users, and ends it by a change of a user.
		c.follow((&mirror.DisputeError{Node: "n1"}).Error(), advice.DisputedUsers())
	},
	"a node hangs during a flush": func(t *testing.T) {
		c := newFaultyCluster(t, 3, 3, 1)
		c.require("shearpin buckets create carts --vbuckets 4")
		c.healthy()
		c.nodes[1].Pause()
		c.awaitOutput("shearpin status", "With n1 down")
		printed, err := c.run("shearpin buckets flush carts --yes")
		require.Error(t, err)
		c.follow(printed, advice.SilentServers([]string{"n1"}))
		c.require("shearpin buckets flush carts --yes")
		c.requireDocuments()
	},
	"an old store": func(t *testing.T) {
		c := newFaultyCluster(t, 3, 3, 1)
		c.require("shearpin store backup old")
		c.require("shearpin rebalance --keep n0,n1")
		restore := func() {
			c.stop()
			c.require("rm s.db; shearpin store restore old")
		}
		restore()
		c.start()
		c.follow(c.awaitOutput("shearpin explain orders 0", "older"), advice.StoreOlder("orders"))
		c.requireDocuments()

		c.require("rm old; shearpin store backup old")
		restore()
		c.nodes[2].Kill()
		c.start()
		unconfirmed := c.awaitOutput("shearpin explain orders 0", "restored")
		c.reads(unconfirmed, advice.Silent([]string{"n2"}))
		c.follow(unconfirmed, advice.StoreUnconfirmed("orders", []string{"n2"}))
		c.requireDocuments()

		require.NoError(t, c.nodes[2].Restart())
		c.stop()
		c.require("rm s.db")
		text, err := c.run("shearpin serve")
		require.Error(t, err)
		c.follow(text, advice.BucketTaken("orders"))
		c.start()
		c.require("shearpin rebalance")
		c.requireDocuments()

		c.stop()
		c.require("rm s.db")
		c.rest = quiet // without buckets
		c.configure(2)
		c.start()
		taken := c.awaitOutput("shearpin status", "belongs to the cluster")
		text, err = c.run("shearpin buckets adopt orders")
		require.Error(t, err, "a node is missing")
		c.follow(text, advice.UnknownAddr(c.nodes[2].Addr()), "NAME", "n2")
		c.follow(taken, advice.NodeTaken(), "BUCKET", "orders")
		c.healthy()
		c.requireDocuments()
	},
	"a restored store, and no manager": func(t *testing.T) {
		c := newFaultyCluster(t, 3, 3, 2)
		c.require("shearpin store backup old")
		c.stop()
		c.nodes[1].Kill()
		c.nodes[2].Kill()
		c.require("rm s.db; shearpin store restore old; mv cluster.yaml other.yaml")
		text, err := c.run("shearpin buckets adopt orders --standalone --without n1 --config other.yaml")
		require.Error(t, err)
		_, command, found := strings.Cut(text, "gone for good, run ")
		require.True(t, found, text)
		c.require(command)
	},
	"another manager is gone": func(t *testing.T) {
		c := newFaultyCluster(t, 3, 3, 1)
		c.startAgents()
		c.require("shearpin store backup newer")
		c.stop()
		c.require("mv s.db older.db; shearpin store restore newer")
		c.start()
		c.healthy()
		c.require("shearpin rebalance --keep n0,n1")
		c.stop()
		c.require("mv older.db s.db")
		text, err := c.run("shearpin serve")
		require.Error(t, err)
		c.follow(text, advice.Replaced(), "BUCKET", "orders")
		c.start()
		c.healthy()
		c.requireDocuments()
	},
	"machines have exchanged their addresses": func(t *testing.T) {
		c := newFaultyCluster(t, 3, 3, 1)
		before := c.chains()
		addr0, addr1 := c.nodes[0].Addr(), c.nodes[1].Addr()
		require.NoError(t, c.nodes[0].Close())
		require.NoError(t, c.nodes[1].Close())
		c.nodes[0], c.nodes[1] = c.startNode(0, addr1), c.startNode(1, addr0)
		text := c.awaitOutput("shearpin status", "are wrong")
		assert.NotContains(t, text, "adopt")
		c.follow(text, advice.Exchanged(map[string]string{"n0": addr1, "n1": addr0}))
		c.healthy()
		c.requireDocuments()
		assert.Equal(t, before, c.chains(), "no copy is given up")
		text, err := c.run("shearpin status")
		require.NoError(t, err)
		assert.Contains(t, text, "may lack", "at a new address, the files of a clean stop may be a clone, so both copies count as crashed")
		c.load()
		c.require("shearpin verify orders")
	},
	"there is no configuration": func(t *testing.T) {
		c := &faultyCluster{t: t, dir: t.TempDir()}
		c.follow(c.awaitOutput("shearpin serve", "no such file"), advice.NoConfiguration())
		next := advice.Configured("other.yaml")
		c.reads(c.awaitOutput("shearpin init --config other.yaml", "wrote"), next)
		c.require(next.Command + " --check") // testdata/script/documents.txtar runs such a manager
	},
	"the files of a cluster have been written": func(t *testing.T) {
		c := newFaultyCluster(t, 1, 1, 0)
		assert.Contains(t, c.awaitOutput("shearpin init --host n0=db0.example.com", "systemctl"), advice.Started().Command)
		c.require(advice.Started().Command)
	},
	"etcd is full": func(t *testing.T) { // the experiment full-etcd in the module etcd shows that the command helps
		c := &faultyCluster{t: t, dir: t.TempDir()}
		c.require("shearpin init")
		c.awaitOutput(advice.EtcdFull().Command, "has no etcd section")
		c.awaitOutput(advice.EtcdUnlisted().Command, "has no etcd section") // test/hosts removes members
	},
	"a script has a mistyped address": func(t *testing.T) {
		c := &faultyCluster{t: t, dir: t.TempDir()}
		c.require("shearpin init --host n0=db0.example.com > start.sh; shearpin init --host n1=typo.example.com > add.sh")
		const corrected = "shearpin init --host n1=db1.example.com"
		c.follow(c.awaitOutput(corrected, "conflicts"), advice.ScriptNotRun("cluster"))
		c.require(corrected + " > add.sh")
	},
	"a manager's machine is lost": func(t *testing.T) { // test/hosts runs the scripts
		c := &faultyCluster{t: t, dir: t.TempDir()}
		c.require("shearpin init --host n0=db0.example.com --host n1=db1.example.com --host n2=db2.example.com")
		for _, unit := range strings.Fields(advice.ManagerDown("db1.example.com").Command)[2:] {
			assert.FileExists(t, "packaging/systemd/"+unit+".service")
		}
		c.awaitOutput(strings.Replace(advice.MachineLost("n1").Command, "NAME=ADDRESS", "n3=db3.example.com --script", 1), "Give n3 a vote")
		c.awaitOutput("shearpin machines retire n3 --script > retire.sh", "only 2 of 3 managers are left")
		c.require(`grep -o 'echo [A-Z2-7]* > [^;]*finished' retire.sh | sh`) // as if it had run
		c.awaitOutput(strings.Replace(advice.TooFewManagers().Command, "NAME=ADDRESS", "n4=db4.example.com --script", 1), "Give n4 a vote")
	},
	"the configuration differs": func(t *testing.T) {
		c := newFaultyCluster(t, 3, 2, 1)
		c.rest = strings.Replace(c.rest, "replicas: 1", "replicas: 0", 1)
		c.configure(3)
		c.require("shearpin reload; shearpin nodes remove n2")
		text := c.awaitOutput("shearpin status", "n2 is in the configuration")
		c.follow(text, advice.NotMember("n2", c.nodes[2].Addr(), "", "", "", 0))
		c.follow(text, advice.SettingDiffers("buckets", "orders", "replicas", "0"))
		c.requireDocuments()

		c.stop()
		_, port, err := net.SplitHostPort(c.nodes[1].Addr())
		require.NoError(t, err)
		c.configure(3)
		c.require("echo '  - {name: n9, addr: \"localhost:" + port + "\"}' >> cluster.yaml")
		c.start()
		c.follow(c.awaitOutput("shearpin status", "the same KV engine"), advice.TwoNames("n9"))
		c.require("(cat cluster.yaml; echo 'peer_tls: {ca: ca.pem}') > bad.yaml")
		text, err = c.run("shearpin serve --check --config bad.yaml")
		require.Error(t, err)
		c.follow(text, advice.NoCertificates(), "FOLDER", "peers", "NAME", "m1", "NODE", "n1")
		c.healthy()
		c.requireDocuments()
	},
}

func TestAdviceHelps(t *testing.T) {
	long.Only(t)
	race.Slow(t)
	t.Parallel()
	for name, story := range stories {
		if !long.Runs(name, "a node is down") {
			continue
		}
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			story(t)
		})
	}
}

// New advice needs a story that shows that it helps.
func TestAllAdviceIsTested(t *testing.T) {
	parse := func(patterns ...string) (all []ast.Decl) {
		for _, pattern := range patterns {
			names, err := filepath.Glob(pattern)
			require.NoError(t, err)
			require.NotEmpty(t, names, pattern)
			for _, name := range names {
				file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
				require.NoError(t, err)
				all = append(all, file.Decls...)
			}
		}
		return all
	}
	followed := map[string]bool{}
	note := func(n ast.Node) bool {
		call, ok := n.(*ast.SelectorExpr)
		if ok {
			if from, ok := call.X.(*ast.Ident); ok && from.Name == "advice" {
				followed[call.Sel.Name] = true
			}
		}
		return true
	}
	for _, d := range parse("advice*_test.go", "recoveries_test.go", "machines_status_test.go") {
		ast.Inspect(d, note)
	}
	for _, d := range parse(filepath.Join("..", "..", "internal", "advice", "*.go")) {
		if f, ok := d.(*ast.FuncDecl); ok && f.Recv == nil && f.Name.IsExported() &&
			!slices.Contains([]string{"And", "Buckets", "Once", "Word"}, f.Name.Name) {
			assert.True(t, followed[f.Name.Name], "advice.%s needs a story", f.Name.Name)
		}
	}
}
