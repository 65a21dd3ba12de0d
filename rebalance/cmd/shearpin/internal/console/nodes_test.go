package console

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

func TestStatusDescribesProblems(t *testing.T) {
	free := uint64(3 << 30)
	s := rebalance.Status{
		State: rebalance.Idle,
		Members: []rebalance.Member{
			{Name: "n1", Addr: "h1:1", Membership: rebalance.Active},
			{Name: "n2", Addr: "h2:1", Group: "g", Membership: rebalance.Active},
			{Name: "n3", Addr: "h3:1", Membership: rebalance.FailedOver},
		},
		Nodes: []rebalance.NodeStatus{
			{
				Node: "n1", State: rebalance.NodeUp, Version: "8.0.1", Memory: rebalance.NodeMemory{Used: 1 << 20, Quota: 2 << 20},
				Disk: rebalance.NodeDisk{Used: 5 << 20, Free: &free},
			},
			{Node: "n2", State: rebalance.NodeDown, Problem: rebalance.NodeNoBucket, Reason: `it has no bucket "b"`},
			{Node: "n3", State: rebalance.NodeUnknown},
		},
		Buckets: []rebalance.BucketStatus{{Name: "b", VBuckets: 64, QuotaBytes: 256 << 20, Map: rebalance.MapSummary{Planning: true}}},
	}
	for vb := range uint16(10) {
		s.Buckets[0].Held = append(s.Buckets[0].Held, rebalance.HeldVBucket{
			VB: vb, Kind: rebalance.HeldWaiting,
			Reason: fmt.Sprintf("vb %d is left alone: no answer from n2", vb), Cause: "no answer from n2",
		})
	}
	s.Buckets[0].Held = append(s.Buckets[0].Held, rebalance.HeldVBucket{VB: 17, Kind: rebalance.HeldLost, Reason: "vb 17 has no copy"})
	var out strings.Builder
	New(&out, false).Status(client.Status{Status: s, Release: "shearpin 0.8"})
	assert.Equal(t, `State    idle
Cluster   (version 0.8)
NODE  ADDRESS  GROUP  MEMBERSHIP   STATE            MEMORY          DISK               ENGINE  SINCE
n2    h2:1     g      active       down, no bucket  -               -                  -       -
n1    h1:1     -      active       up               1 MiB of 2 MiB  5 MiB, 3 GiB free  8.0.1   -
n3    h3:1     -      failed over  unknown          -               -                  -       -
n2 is down: it has no bucket "b"
BUCKET  VBUCKETS  REPLICAS  QUOTA    WITHOUT ACTIVE  TOO FEW REPLICAS  TO MOVE  ACTIVE+REPLICA BY NODE
b       64        0         256 MiB  0               0                 ?        
b: 10 vbuckets are held (waiting): no answer from n2 (vb 0, 1, 2, 3, 4, 5, 6, 7, …)
b: vb 17 is held (lost): vb 17 has no copy
no backup has been made yet
Not settled: see above; n3 is failed over; b has not been checked yet; b: the moves are still being calculated
`, out.String())
}

// If a node's engine works, only the line about its agent is printed.
func TestAnUnreachableAgentIsReportedOnce(t *testing.T) {
	var out strings.Builder
	New(&out, false).Status(client.Status{Nodes: []rebalance.NodeStatus{{
		Node: "n1", State: rebalance.NodeUp, Problem: rebalance.NodeNoAgent, Reason: "its agent does not answer",
		Agent: &rebalance.NodeAgent{State: rebalance.AgentConnecting, Reason: "connection refused"},
	}}})
	assert.Contains(t, out.String(),
		"the agent of n1 does not answer; if it is not running, nothing is replicated to that node: connection refused\n")
	assert.NotContains(t, out.String(), "n1 is up:")
}

// The command that helps is next to the problem.
func TestStatusGivesAdviceForDownNodes(t *testing.T) {
	var s rebalance.Status
	copies := map[string]rebalance.CopyCount{}
	for i, problem := range []rebalance.NodeProblem{
		rebalance.NodeFrozen, rebalance.NodeLogin, rebalance.NodeRefused, rebalance.NodeRefused, rebalance.NodeRefused,
	} {
		node := fmt.Sprintf("n%d", i+1)
		s.Nodes = append(s.Nodes, rebalance.NodeStatus{Node: node, State: rebalance.NodeDown, Problem: problem})
		s.Members = append(s.Members, rebalance.Member{Name: node, Membership: rebalance.Active})
		copies[node] = rebalance.CopyCount{Active: 16, Replica: 16}
	}
	s.Members[3].Membership, s.Members[4].Membership = rebalance.FailedOver, rebalance.FailedOver
	delete(copies, "n5") // the failover of n4 is not complete
	s.Buckets = []rebalance.BucketStatus{{Name: "b", Map: rebalance.MapSummary{Nodes: copies}}}
	s.Advice = []rebalance.Remedy{{Text: "Start n1"}, {Text: "Make replicas active", Command: "shearpin failover n3"}}
	var out strings.Builder
	New(&out, false).Down(s)
	assert.Equal(t, "With n1, n3 and n4 down, clients cannot use 48 vbuckets, and rebalances fail.\n"+
		"Start n1\nMake replicas active:  shearpin failover n3\n", out.String())
}

// A rebalance of some buckets does not empty a node. An operator who believes that it did may
// switch the node off.
func TestNodeHoldingOtherBucketsIsNotReportedAsRemoved(t *testing.T) {
	var out strings.Builder
	New(&out, false).Removed([]string{"n1", "n2"}, []rebalance.BucketStatus{
		{Name: "orders", Map: rebalance.MapSummary{Nodes: map[string]rebalance.CopyCount{"n3": {Active: 1}}}},
		{Name: "carts", Map: rebalance.MapSummary{Nodes: map[string]rebalance.CopyCount{"n1": {Replica: 1}}}},
	})
	assert.Equal(t, `n1 stays in the cluster: it still holds data for carts. To move that data too:  shearpin rebalance --remove n1
n2: holds no data any more and has left the cluster. Remove it from the configuration too.
`, out.String())
}

func TestVBucketsWithSameProblemShareOneLine(t *testing.T) {
	held := cluster.DescribeHolds(map[uint16]error{
		0: &cluster.WaitingForNodes{VB: 0, Nodes: []string{"n2"}},
		3: &cluster.WaitingForNodes{VB: 3, Nodes: []string{"n1"}},
		7: &cluster.WaitingForNodes{VB: 7, Nodes: []string{"n2"}},
		8: errors.New("vb 8 is special"),
		9: errors.New("so is vb 9"),
	})
	problems := []string{"query failed"}
	for _, h := range held {
		problems = append(problems, h.Reason)
	}
	assert.Equal(t, []string{
		"query failed", "2 vbuckets are left alone: no answer from n2 (vb 0, 7)",
		"vb 3 is left alone: no answer from n1", "vb 8 is special", "so is vb 9",
	}, groupByCause(problems, held))
	assert.Equal(t, problems, groupByCause(problems, nil), "a manager of the last release sends only the texts")
}

// A line that is longer than the terminal cannot be redrawn: each update would leave one behind.
func TestProgressFitsOnALine(t *testing.T) {
	for _, columns := range []int{40, 60, 80, 120} {
		var out strings.Builder
		c := New(&out, true)
		c.columns = func() int { return columns }
		task := c.Begin("loading documents", 1_000_000)
		task.Set(999_999)
		task.End()
		moves := c.Moves()
		moves.Show(rebalance.Progress{
			Bucket: "a-bucket-with-a-long-name", Buckets: 12, BucketNumber: 11,
			Stage: rebalance.StageMoving, MovesDone: 1000, MovesPlanned: 1024,
			Items:     rebalance.Amount{Done: 1_000_000, Total: 9_000_000, Known: rebalance.Counted},
			Remaining: time.Hour, RemainingKnown: true, Fraction: 0.5, Throttle: &rebalance.Throttle{BytesPerSecond: 1},
		})
		moves.End()
		for line := range strings.SplitSeq(out.String(), "\r") {
			if !strings.HasSuffix(line, "\n") { // the last one stays
				assert.Less(t, utf8.RuneCountInString(line), columns, "%d columns: %q", columns, line)
			}
		}
	}
}

func TestNodesWithSameProblemShareOneLine(t *testing.T) {
	taken := func(node string) string { return "node " + node + " belongs to another cluster: remove it there" }
	s := client.Status{Configuration: client.Configuration{Missing: []client.MissingBucket{
		{Name: "b", Reason: "creating the bucket failed: " + taken("n1"), Node: "n1"}, {Name: "c", Reason: "there is a maintenance"},
	}}}
	for _, node := range []string{"n1", "n2", "n3"} {
		s.Contested = append(s.Contested, rebalance.ContestedMember{Node: node, Reason: taken(node)})
	}
	for _, node := range []string{"n4", "n5"} {
		s.Contested = append(s.Contested, rebalance.ContestedMember{Node: node, Reason: "n4 and n5 are the same KV engine"})
	}
	for _, node := range []string{"n6", "n7"} { // reported by an agent, with no traffic from the engine
		s.Nodes = append(s.Nodes, rebalance.NodeStatus{
			Node: node, Agent: &rebalance.NodeAgent{State: rebalance.AgentRefused, Reason: taken(node)},
		})
	}
	var out strings.Builder
	New(&out, false).Status(s)
	assert.Contains(t, out.String(), "\nnode n6 belongs to another cluster: remove it there; the same for n7\n")
	assert.Contains(t, out.String(), `
node n1 belongs to another cluster: remove it there; the same for n2 and n3
n4 and n5 are the same KV engine
BUCKET`)
	assert.Contains(t, out.String(), "\nbucket \"b\" does not exist yet\nbucket \"c\" does not exist yet: there is a maintenance\n")
}

func TestTheStatusOfALargeClusterFitsATerminal(t *testing.T) {
	s := rebalance.Status{State: rebalance.Idle}
	copies := map[string]rebalance.CopyCount{}
	for i := range 40 {
		name := fmt.Sprint("kv", i)
		s.Members = append(s.Members, rebalance.Member{
			Name: name, Addr: name + ".example.com:11210", Membership: rebalance.Active,
		})
		s.Nodes = append(s.Nodes, rebalance.NodeStatus{
			Node: name, State: rebalance.NodeUp, Since: time.Now(), Memory: rebalance.NodeMemory{Used: 1 << 30, Quota: 4 << 30},
		})
		copies[name] = rebalance.CopyCount{Active: 25, Replica: 26}
	}
	s.Nodes[33].State, s.Nodes[33].Problem, s.Nodes[33].Reason = rebalance.NodeDown, rebalance.NodeRefused, "nothing listens"
	for i := range 20 {
		s.Buckets = append(s.Buckets, rebalance.BucketStatus{
			Name: fmt.Sprint("b", i), Checked: time.Now(), Map: rebalance.MapSummary{Nodes: copies, NotDurable: 26},
		})
	}
	var out strings.Builder
	New(&out, true).Status(client.Status{Status: s})
	assert.Regexp(t, `(?s)With kv33.*  520 vbuckets cannot accept durable writes.*\nNODE[^\n]*\nkv33 [^\n]*was 1(.0)? GiB`, out.String())
	lines := strings.Split(out.String(), "\n")
	assert.Less(t, len(lines), 40+20+11+1)
	for _, line := range lines {
		assert.LessOrEqual(t, len([]rune(line)), defaultColumns, line)
	}
}
