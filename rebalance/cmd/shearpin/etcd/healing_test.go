package main

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	api "github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/processes"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/workload"
	"github.com/shearpin/shearpin/test/support/realtime"
)

var healingAfter = flag.Duration("healing", 0,
	"run the cases of automatic failover, with this time until a node is failed over; at least 10s")

// late is how much longer than the settings say a failover may take.
const late = 3 * time.Second

// healingCluster is a cluster with automatic failover, three managers, and a plain and
// a durable writer.
type healingCluster struct {
	*cluster
	journal workload.Journal
	// agents leads from all managers to the agents, and stores from each manager to etcd.
	agents tcpProxy
	stores [3]tcpProxy
	// direct are the nodes with their agents' own addresses.
	direct []*processes.Node
	// struck is when the fault began, and took how long the failover came after that.
	struck time.Time
	took   time.Duration
}

// Each case is five nodes and one replica, unless it says otherwise. No durable write
// may be lost in any.
var healingCases = []struct {
	name                    string
	nodes, replicas, groups int
	settings                rebalance.AutoFailoverSettings
	run                     func(h *healingCluster)
}{
	{name: "power", run: func(h *healingCluster) { h.powerOff(3); h.awaitFailover(*healingAfter, "n3") }},
	{name: "engine", run: func(h *healingCluster) {
		h.Nodes()[3].Engine.Kill()
		assert.Contains(h, h.awaitFailover(*healingAfter, "n3").Steps[0].Text, "nothing listens")
	}},
	{name: "agent", run: func(h *healingCluster) {
		h.Nodes()[3].Agent.Kill()
		h.within(5*time.Second, func(s client.Status) bool { return s.Nodes[3].Agent.State != rebalance.AgentConnected })
		h.nobodyFailedOver(2 * *healingAfter)
		require.NoError(h, h.StartAgent(h.ctx, h.direct[3]))
	}},
	{name: "two-of-seven", nodes: 7, replicas: 3, settings: rebalance.AutoFailoverSettings{MaxNodes: 2}, run: func(h *healingCluster) {
		h.powerOff(3, 4)
		h.awaitFailover(*healingAfter, "n3", "n4")
	}},
	{name: "group", nodes: 6, groups: 3, settings: rebalance.AutoFailoverSettings{MaxNodes: 2}, run: func(h *healingCluster) {
		h.powerOff(1, 4)
		h.awaitFailover(*healingAfter, "n1", "n4")
	}},
	{name: "leader-without-agents", run: func(h *healingCluster) {
		h.agents.cut(true)
		h.leaderEnds(10*time.Second + late)
		h.agents.cut(false)
		h.lead(h.leader)
		h.nobodyFailedOver(*healingAfter + late)
	}},
	{name: "leader-cut-off", run: func(h *healingCluster) {
		h.agents.cut(true)
		h.stores[slices.Index(h.managers, h.leader)].cut(true)
		h.leaderEnds(4*time.Second + late)
		h.agents.cut(false)
		h.lead(h.leader)
		assert.Less(h, time.Since(h.struck), 7*time.Second+late)
		h.nobodyFailedOver(*healingAfter + late)
	}},
	{name: "leader-frozen", run: func(h *healingCluster) {
		frozen := h.leader
		require.NoError(h, frozen.Freeze())
		h.lead(frozen)
		h.commands = h.leader.Client()
		h.Cleanup(h.commands.Close)
		h.nobodyFailedOver(2 * *healingAfter)
		require.NoError(h, frozen.Thaw())
		<-frozen.Ended()
		h.nobodyFailedOver(2**healingAfter + late)
	}},
	{name: "disk", settings: rebalance.AutoFailoverSettings{DiskPeriod: 20}, run: func(h *healingCluster) {
		request, err := http.NewRequestWithContext(h.ctx, http.MethodPost,
			"http://"+h.Nodes()[3].Faults+"/faults", strings.NewReader(`{"do": {"action": "full-disk"}}`))
		require.NoError(h, err)
		request.Header.Set("Content-Type", "application/json")
		answer, err := http.DefaultClient.Do(request)
		require.NoError(h, err)
		require.NoError(h, answer.Body.Close())
		require.Equal(h, http.StatusCreated, answer.StatusCode)
		assert.Contains(h, h.awaitFailover(12*time.Second+*healingAfter, "n3").Steps[0].Text, "the disk of n3")
		assert.Zero(h, h.actives(3))
	}},
	{name: "in-rebalance", run: func(h *healingCluster) {
		h.keep = []string{"n0", "n1", "n3"}
		id := h.begin()
		h.struck = time.Now()
		h.Nodes()[3].Engine.Kill()
		_, err := h.follow(id)
		require.ErrorContains(h, err, "n3")
		h.awaitFailover(*healingAfter, "n3")
	}},
	{name: "frozen", run: func(h *healingCluster) {
		require.NoError(h, h.Nodes()[3].Engine.Freeze())
		h.awaitFailover(*healingAfter, "n3")
		realtime.Hold(5 * time.Second)
		require.NoError(h, h.Nodes()[3].Engine.Thaw())
		realtime.Observe(time.Second)
		assert.Zero(h, h.actives(3), "actives a second after waking")
	}},
	{name: "no-rebuild", settings: rebalance.AutoFailoverSettings{RebuildAfter: api.Never}, run: func(h *healingCluster) {
		h.powerOff(3)
		h.awaitFailover(*healingAfter, "n3")
		ctx, cancel := context.WithTimeout(h.ctx, 5*time.Second)
		defer cancel()
		require.Error(h, h.journal.Sweep(ctx, h.clients[1], true))
		assert.Positive(h, h.status().Buckets[0].Map.NotDurable)
		started, err := h.commands.Rebalance(h.ctx, client.RebalanceRequest{})
		require.NoError(h, err)
		h.finish(started.ID)
	}},
	{name: "maintenance", run: func(h *healingCluster) {
		_, err := h.commands.StartMaintenance(h.ctx, time.Hour)
		require.NoError(h, err)
		h.powerOff(3)
		h.nobodyFailedOver(2 * *healingAfter)
		assert.Equal(h, rebalance.RefusedMaintenance, h.status().AutoFailover.Decision.Refused)
		h.struck = time.Now()
		_, err = h.commands.EndMaintenance(h.ctx)
		require.NoError(h, err)
		h.awaitFailover(*healingAfter, "n3")
	}},
}

// Without -healing, only the first case runs.
func TestHealing(t *testing.T) { //nolint:tparallel // other experiments would disturb its times
	cases := healingCases
	if *healingAfter == 0 {
		cases, *healingAfter = cases[:1], 5*time.Second
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			h := &healingCluster{cluster: startNodes(t, max(5, c.nodes), processes.Options{Faults: true})}
			h.open(max(1, c.replicas), c.groups, c.settings)
			stop := h.journal.Start(h.ctx, h.clients[0])
			defer stop()
			require.NoError(t, h.journal.Sweep(h.ctx, h.clients[1], true))
			began := time.Now()
			h.struck = began
			c.run(h)
			ctx, cancel := context.WithTimeout(h.ctx, 2*time.Minute)
			defer cancel()
			require.NoError(t, h.journal.Sweep(ctx, h.clients[1], true), "durable writes don't work everywhere")
			stop()
			all, lost, err := h.journal.Audit(ctx, h.clients[1])
			require.NoError(t, err)
			assert.False(t, slices.ContainsFunc(lost, func(e workload.Entry) bool { return e.Durable }),
				"durable writes are lost: %v", lost)
			report(t, c.name, map[string]any{"acked_writes": len(all), "lost_plain_writes": len(lost), "failed_over_s": round(h.took)})
		})
	}
}

// open starts the managers, which reach everything through wires, and creates the bucket.
func (h *healingCluster) open(replicas, groups int, settings rebalance.AutoFailoverSettings) {
	edits := map[string]rebalance.NodeEdit{}
	for i, n := range h.Nodes() {
		h.direct = append(h.direct, new(*n))
		n.Member.Agent = h.agents.to(h.T, n.Member.Agent)
		if groups > 0 {
			edits[n.Member.Name] = rebalance.NodeEdit{Group: new(fmt.Sprint(i % groups))}
		}
	}
	var clients []*client.Client
	for i := range h.stores {
		direct := map[*processes.Member]string{}
		for _, m := range h.Members() {
			direct[m], m.Client = m.Client, "http://"+h.stores[i].to(h.T, strings.TrimPrefix(m.Client, "http://"))
		}
		m, err := h.StartManager(h.ctx, fmt.Sprint("m", i), processes.InEtcd)
		require.NoError(h, err)
		h.managers, clients = append(h.managers, m), append(clients, m.Client())
		for m, url := range direct {
			m.Client = url
		}
	}
	h.commands = client.NewLeaderClient(clients...)
	h.Cleanup(h.commands.Close)
	h.lead(nil)
	if groups > 0 {
		_, err := h.commands.EditNodes(h.ctx, edits)
		require.NoError(h, err)
	}
	h.size.vbuckets = 128
	h.createBucket(replicas)
	settings.Mode, settings.After, settings.RebuildAfter = rebalance.AutoFailoverOn,
		rebalance.Seconds(healingAfter.Seconds()), cmp.Or(settings.RebuildAfter, 2)
	_, err := h.commands.SetAutoFailover(h.ctx, settings)
	require.NoError(h, err)
}

func (h *healingCluster) powerOff(nodes ...int) {
	for _, i := range nodes {
		h.Nodes()[i].Agent.Kill()
		h.Nodes()[i].Engine.Kill()
	}
}

func (h *healingCluster) status() client.Status {
	status, err := h.commands.Status(h.ctx)
	require.NoError(h, err)
	return status
}

// within waits for a status, until some time after the fault.
func (h *healingCluster) within(limit time.Duration, matches func(client.Status) bool) client.Status {
	for {
		status := h.status()
		if matches(status) {
			return status
		}
		require.Less(h, time.Since(h.struck), limit, "%+v %+v", status.AutoFailover, status.Incidents)
		realtime.BackOff(200 * time.Millisecond)
	}
}

// awaitFailover waits until the map no longer has the nodes, which must be at about a certain time
// after the fault.
func (h *healingCluster) awaitFailover(at time.Duration, nodes ...string) api.Incident {
	status := h.within(at+late, func(s client.Status) bool {
		return !slices.ContainsFunc(nodes, func(node string) bool { return s.Buckets[0].Map.Nodes[node] != api.CopyCount{} })
	})
	h.took = time.Since(h.struck)
	h.Logf("fault at %v: %+v", h.struck, status.Incidents)
	assert.Greater(h, h.took, at-2*time.Second, "too early") // a node's last answer may be a second before the fault
	assert.Equal(h, len(nodes), status.AutoFailover.Count)
	assert.Zero(h, status.Buckets[0].Map.Lost)
	require.Equal(h, nodes, status.Incidents[0].Nodes)
	h.within(at+late, func(s client.Status) bool { return s.State != api.FailingOver })
	return status.Incidents[0]
}

func (h *healingCluster) nobodyFailedOver(until time.Duration) {
	realtime.Observe(until - time.Since(h.struck))
	assert.False(h, slices.ContainsFunc(h.status().Members, func(m rebalance.Member) bool { return m.Membership != rebalance.Active }))
}

func (h *healingCluster) leaderEnds(limit time.Duration) {
	select {
	case <-h.leader.Ended():
	case <-time.After(limit):
		require.Fail(h, "the leader goes on")
	}
}

// actives counts the active copies on an engine.
func (h *healingCluster) actives(node int) (count int) {
	n := h.nodes()[node]
	engine, err := kv.Connect(h.ctx, kv.Endpoint{Node: n.Name, Addr: n.Addr, Credentials: login}, bucket)
	require.NoError(h, err)
	defer engine.Close()
	copies, err := engine.VBucketStates(h.ctx)
	require.NoError(h, err)
	for _, info := range copies {
		if info.State == mcbp.VBucketActive {
			count++
		}
	}
	return count
}
