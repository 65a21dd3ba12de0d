package conditions

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

func TestEverythingBlocksAStopUnlessItIsExcused(t *testing.T) {
	type bucket = cluster.BucketStatus
	type status = cluster.Status
	type change = func(*status, *bucket)
	all := func(changes ...change) change {
		return func(s *status, b *bucket) {
			for _, change := range changes {
				change(s, b)
			}
		}
	}
	const n0, n1 = 0, 1
	ails := func(node int, problem cluster.NodeProblem) change {
		return func(s *status, _ *bucket) { s.Nodes[node].Problem = problem }
	}
	failedOver := func(node int) change {
		return func(s *status, _ *bucket) { s.Members[node].Membership = cluster.FailedOver }
	}
	noAgent := func(node int) change {
		return func(s *status, _ *bucket) { s.Nodes[node].Agent = &cluster.NodeAgent{State: cluster.AgentConnecting} }
	}
	warn := func(node string, kind, subkind cluster.WarningKind) change {
		return func(s *status, _ *bucket) {
			s.Warnings = []cluster.NodeWarning{{Node: node, Kind: kind, Subkind: subkind}}
		}
	}
	problem := func(kind cluster.ProblemKind, nodes ...string) change {
		return func(_ *status, b *bucket) { // the text must not matter
			b.ProblemDetails = []cluster.HealthProblem{{Kind: kind, Nodes: nodes, Text: "on n1"}}
		}
	}
	lockOut := func(kind cluster.ProblemKind, nodes ...string) change {
		return func(s *status, _ *bucket) {
			for _, node := range nodes {
				s.ClientProblems = append(s.ClientProblems, cluster.HealthProblem{Kind: kind, Nodes: []string{node}})
			}
		}
	}
	management := func(kind cluster.ProblemKind, nodes ...string) change {
		return func(s *status, _ *bucket) {
			s.ClientProblems = append(s.ClientProblems, cluster.HealthProblem{Kind: kind, Nodes: nodes, IsManagement: true})
		}
	}
	unreadable := func(nodes ...string) change {
		return func(_ *status, b *bucket) {
			b.Comparison = &cluster.Comparison{}
			for _, node := range nodes {
				b.Comparison.Unreadable = append(b.Comparison.Unreadable, cluster.UnreadableCopy{Node: node})
			}
		}
	}
	differ := func(_ *status, b *bucket) {
		b.Comparison = &cluster.Comparison{Differences: make([]cluster.DifferingCopies, 1)}
	}
	awaitDisk := func(node string) change {
		return func(_ *status, b *bucket) { b.Map.AwaitingDisk = map[string]int{node: 1} }
	}
	lag := func(_ *status, b *bucket) { b.Map.OutOfSync = 1 }
	notDurable := func(_ *status, b *bucket) { b.Map.NotDurable = 1 }
	cache := func(_ *status, b *bucket) { b.Eviction = cluster.AutoDelete }
	secondBucket := func(s *status, b *bucket) { s.Buckets, b.Name = []bucket{*b}, "carts" }
	outOfMemory := all(ails(n0, cluster.NodeFull), lag, notDurable, func(_ *status, b *bucket) { b.OutOfMemory = []string{"n0"} })
	const certificate, connection, traffic = cluster.ProblemCertificate, cluster.ProblemConnection, cluster.ProblemTraffic

	// An x means that n1 may not stop. The groups of letters are for:
	//   - permission: while n1 is in place, while it is out, and during its handover;
	//   - a restart: before n1's turn, and when its handover is resumed;
	//   - a restart in place;
	//   - an upgrade.
	for name, test := range map[string]struct {
		change change
		want   string
	}{
		"nothing":               {all(), "--- -- - -"},
		"a slow node":           {ails(n0, cluster.NodeSlow), "xxx -- - -"},
		"its own problem":       {all(ails(n1, cluster.NodeFull), lag, notDurable), "--- xx x x"},
		"a stopped flusher":     {ails(n0, cluster.NodeNotPersisting), "xxx xx x x"},
		"its own flusher":       {all(ails(n1, cluster.NodeNotPersisting), awaitDisk("n1")), "--- -- x -"},
		"its flusher and agent": {all(ails(n1, cluster.NodeNotPersisting), noAgent(n1)), "--- xx x x"},
		"a missing agent":       {noAgent(n0), "xxx xx x x"},
		"a failed-over node":    {failedOver(n0), "xxx xx - x"},
		"its own failover":      {failedOver(n1), "--- xx - x"},
		"a stopping node":       {func(s *status, _ *bucket) { s.Stopping = []string{"n0"} }, "--- xx - x"},
		"a maintenance window":  {func(s *status, _ *bucket) { s.Maintenance = &cluster.Maintenance{} }, "xxx xx - x"},
		"a rebalance":           {func(s *status, _ *bucket) { s.State = cluster.Rebalancing }, "xx- xx - x"},
		"a retry":               {func(s *status, _ *bucket) { s.Retry = &cluster.PendingRetry{} }, "xxx xx - x"},
		"its users are behind":  {func(s *status, _ *bucket) { s.UsersBehind = map[string]string{"n1": ""} }, "--- xx x x"},
		"an unfinished flush":   {func(s *status, _ *bucket) { s.Erasing = []cluster.Erasing{{Nodes: []string{"n0"}}} }, "xxx -- - -"},

		"a new warning":   {warn("n0", "new", ""), "xxx -- - -"},
		"its own warning": {warn("n1", "new", ""), "--- -- - -"},
		"a refused file":  {warn("n0", cluster.WarningConfiguration, ""), "xxx -- - -"},
		"few open files":  {warn("n0", cluster.WarningConfiguration, cluster.WarningOpenFiles), "--- -- - -"},
		"an old engine":   {warn("n0", cluster.WarningEngine, ""), "--- -- - -"},
		"an expiry ahead": {warn("n0", cluster.WarningCertificate, ""), "--- -- - -"},
		"no route to n0":  {warn("n0", cluster.WarningUnchecked, ""), "--- -- - -"},
		"a slow disk":     {warn("n0", cluster.WarningUnpersisted, ""), "--- -- - -"},

		"a new problem":           {problem("new"), "xxx xx x x"},
		"a problem of n10":        {problem("new", "n10"), "xxx xx x x"},
		"a shared problem":        {problem("new", "n1", "n10"), "xxx xx x x"},
		"a problem of its copy":   {problem("new", "n1"), "--- xx x x"},
		"a bucket of tombstones":  {problem(cluster.ProblemTombstones), "xxx xx x x"},
		"a cache of tombstones":   {all(cache, problem(cluster.ProblemTombstones)), "xxx xx x -"},
		"a full bucket":           {outOfMemory, "xxx xx x x"},
		"a full cache":            {all(cache, outOfMemory), "xxx xx x -"},
		"a cache on a full disk":  {all(cache, ails(n0, cluster.NodeFull)), "xxx xx x x"},
		"a full cache and bucket": {all(outOfMemory, secondBucket, cache), "xxx xx x x"},
		"a lagging cache":         {all(cache, lag), "xx- xx x x"},

		"clients can't use n0":       {lockOut(connection, "n0"), "xxx xx x x"},
		"clients can't use it":       {lockOut(connection, "n1"), "--- -- - -"},
		"clients can use none":       {lockOut(connection, "n0", "n1", "n10"), "--- -- - -"},
		"n0 has another cause":       {all(lockOut(traffic, "n0"), lockOut(connection, "n1")), "xxx xx x x"},
		"it has left for its reboot": {all(lockOut(connection, "n0"), failedOver(n1)), "--- xx x x"},
		"the management port":        {management(cluster.ProblemManagement), "xxx -- - -"},
		"its own management port":    {management(certificate, "n1"), "--- -- - -"},
		"n0's certificate":           {lockOut(certificate, "n0"), "xxx xx x x"},
		"its own certificate":        {lockOut(certificate, "n1"), "xxx -- - -"},
		"all certificates":           {lockOut(certificate, "n0", "n1", "n10"), "xxx xx x x"},
		"the others' certificates":   {all(lockOut(certificate, "n0", "n10"), failedOver(n1)), "xxx xx x x"},
		"n0's and its manager's":     {all(lockOut(certificate, "n0"), management(certificate, "n1")), "xxx xx x x"},

		"an unreadable copy":   {unreadable("n0"), "xxx xx x x"},
		"its own damaged file": {unreadable("n1"), "--- xx x x"},
		"two damaged files":    {unreadable("n1", "n0"), "xxx xx x x"},
		"copies that differ":   {differ, "xxx -- - -"},
		"an old loss":          {func(_ *status, b *bucket) { b.Losses = make([]cluster.PossibleLoss, 1) }, "--- -- - -"},
		"a held bucket":        {func(_ *status, b *bucket) { b.Hold = "old" }, "xxx xx x x"},
		"a held vbucket":       {func(_ *status, b *bucket) { b.Held = make([]cluster.HeldVBucket, 1) }, "xxx xx x x"},
		"a dead active":        {func(_ *status, b *bucket) { b.Map.Dead = 1 }, "xx- xx x x"},
		"one, and no check":    {func(_ *status, b *bucket) { b.Map.Dead, b.Checked = 1, time.Time{} }, "xxx xx x x"},
		"a lagging replica":    {lag, "xx- xx x x"},
		"no durable writes":    {notDurable, "x-- xx x x"},
		"n0's backfill":        {awaitDisk("n0"), "xx- xx x x"},
		"its own backfill":     {all(awaitDisk("n1"), lag), "--- xx x x"},
		"an imbalance":         {func(_ *status, b *bucket) { b.Map.Moving = 1 }, "x-- x- - x"},
		"too few nodes":        {func(_ *status, b *bucket) { b.Replicas, b.Map.Short, b.Map.Moving = 3, 4, 4 }, "--- xx x x"},
	} {
		s, b := status{State: cluster.Idle}, bucket{Name: "orders", Replicas: 1, Checked: time.Unix(1, 0)}
		for _, node := range []string{"n0", "n1", "n10"} {
			s.Members = append(s.Members, cluster.Member{Name: node, Membership: cluster.Active})
			s.Nodes = append(s.Nodes, cluster.NodeStatus{Node: node, State: cluster.NodeUp})
		}
		test.change(&s, &b)
		s.Buckets = append(s.Buckets, b)
		mark := func(stop Stop, wanted cluster.Condition) string {
			stop.Node = "n1"
			if len(stop.Obstacles(s, wanted)) > 0 {
				return "x"
			}
			return "-"
		}
		const settled = cluster.Settled
		got := mark(Stop{Sort: Permission}, settled) + mark(Stop{Sort: Permission, IsOut: true}, settled) +
			mark(Stop{Sort: Permission, HasBegun: true}, settled) +
			" " + mark(Stop{Sort: Restart}, settled) + mark(Stop{Sort: Restart, IsOut: true}, settled) +
			" " + mark(Stop{Sort: RestartInPlace}, cluster.Healthy) +
			" " + mark(Stop{Sort: Upgrade}, settled)
		assert.Equal(t, test.want, got, name)
		for _, u := range Unmet(s, settled) {
			assert.NotEmpty(t, u.Kind, "%s: %s", name, u.Reason)
		}
	}
}
