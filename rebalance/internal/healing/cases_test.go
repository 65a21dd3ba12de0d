package healing

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
)

// The files in testdata have a cluster, a script of what happens to it, and all decisions with
// their times. The pure parts are real. The nodes' answers to a check come from the script;
// test/sim/faults has the same with engines.
func TestCases(t *testing.T) {
	race.Never(t)
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		if filepath.Ext(path) == ".txt" { // for TestDecisions
			return
		}
		if filepath.Base(path) != "cases" {
			long.Only(t) // hours pass in these files
		}
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			acting, watching := play(t, d, cluster.AutoFailoverOn), play(t, d, cluster.AutoFailoverWatch)
			// Until the first failover, the mode "watch" has to make the same decisions.
			if !d.HasArg("acts") {
				assert.Equal(t, untilFailover(acting), untilFailover(watching), d.Cmd)
			}
			return cmp.Or(strings.Join(acting, "\n"), "nothing")
		})
	})
}

func untilFailover(output []string) (decisions []string) {
	for _, line := range output {
		if !strings.HasPrefix(line, "|") {
			decisions = append(decisions, line)
		}
		if strings.Contains(line, "s: fail over") {
			break
		}
	}
	return decisions
}

var origin = time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)

// fakeCluster is a cluster as its manager sees it.
type fakeCluster struct {
	t *testing.T
	facts
	memory  *memory
	machine machine
	// pending are problems that the manager has not noticed yet, and flapping has the nodes that
	// come and go, with their period.
	pending  map[string]health.Node
	flapping map[string]int
	// asleep means that no manager runs. answer is the nodes' answer to a check, and meanwhile a
	// script line that runs just before the final check.
	asleep            bool
	answer, meanwhile string
	// rebuilds is how each rebuild ends.
	rebuilds cluster.Outcome
	// Every rebalance of the bucket named broken fails, and the one named tight has no
	// room for a rebuild.
	broken, tight string
	// blocked are the copies that nodes refuse to build.
	blocked []planner.Copy
	// saving is how long the saving of diverged changes takes, and unsaved that it fails. moving is
	// how long the rebalance after it takes, and moves how it ends. until is when the current one
	// of the two is over.
	returns        []cluster.Return
	saving, moving time.Duration
	unsaved        bool
	moves          cluster.Outcome
	until          time.Time
	// placed are the buckets before any failover, and waits is the last obstacle of each return.
	placed []store.BucketDoc
	waits  map[string]string

	announced *cluster.AutoFailoverDecision
	obstacle  string
	output    []string
}

func play(t *testing.T, d *datadriven.TestData, mode cluster.AutoFailoverMode) []string {
	number := func(key string, usual int) int {
		d.MaybeScanArgs(t, key, &usual)
		return usual
	}
	fc := &fakeCluster{t: t, memory: newMemory(), pending: map[string]health.Node{}, flapping: map[string]int{}, rebuilds: cluster.Complete}
	fc.facts = facts{At: origin, State: cluster.Idle, KnowsDamage: true, HalfIsEnough: !d.HasArg("file"), Frozen: 5 * time.Second}
	fc.Settings = settings.MergeAutoFailover(cluster.AutoFailoverSettings{
		Mode: mode, After: cluster.Seconds(number("after", 30)),
		MaxNodes: number("max", 1), RebuildAfter: cluster.Seconds(number("rebuild", -1)),
		KeepDurable: new(!d.HasArg("risk-durable")), StopRebalance: new(!d.HasArg("keep-rebalance")),
		DiskPeriod:   cluster.Seconds(number("disk", -1)),
		AddBackAfter: cluster.Seconds(number("add-back", -1)),
	}, fc.Settings)
	fc.saving, fc.moving = time.Duration(number("saving", 0))*time.Second, time.Duration(number("moving", 5))*time.Second
	fc.moves, fc.waits = cluster.Complete, map[string]string{}
	fc.Count = number("count", 0)
	for i := range number("nodes", 5) {
		fc.join(fmt.Sprint("n", i+1), fmt.Sprint(i%number("groups", 100)))
	}
	fc.create("a", number("replicas", 1), fc.Members[:len(fc.Members)-number("spare", 0)])
	if d.HasArg("b") {
		fc.create("b", number("b", 0), fc.Members[:len(fc.Members)-number("b-spare", 0)])
	}
	fc.placed = slices.Clone(fc.Buckets)
	script := strings.Split(strings.TrimSpace(d.Input), "\n")
	for second := range number("for", 100) {
		fc.At = origin.Add(time.Duration(second) * time.Second)
		for len(script) > 0 && strings.HasPrefix(script[0], fmt.Sprint(second, " ")) {
			fc.happen(strings.Fields(script[0])[1:])
			script = script[1:]
		}
		fc.notice(second)
		if !fc.asleep {
			fc.poll()
		}
	}
	require.Empty(t, script)
	if d.HasArg("story") {
		fc.printIncidents()
	}
	return fc.output
}

func (fc *fakeCluster) sayf(format string, args ...any) {
	fc.output = append(fc.output, fmt.Sprintf("%.0f s: ", fc.At.Sub(origin).Seconds())+fmt.Sprintf(format, args...))
}

func (fc *fakeCluster) join(name, group string) {
	fc.Members = append(fc.Members, cluster.Node{Name: name, Group: group})
	fc.Nodes = append(fc.Nodes, node{Name: name, State: cluster.NodeUp, HasAgent: true, Connected: true})
}

func (fc *fakeCluster) create(name string, replicas int, on []cluster.Node) {
	shape := fmt.Sprint(replicas, on)
	if generated[shape] == nil {
		m, err := vbmap.Generate(vbmap.Params{VBuckets: 128, Replicas: replicas, Nodes: planner.Places(on)})
		require.NoError(fc.t, err)
		generated[shape] = m
	}
	fc.Buckets = append(fc.Buckets, store.BucketDoc{Name: name, Map: generated[shape].Clone()})
}

// generated keeps the maps, which take longer to generate than a case takes to run.
var generated = map[string]vbmap.Map{}

// happen carries out a line of the script: a word about the cluster, or nodes and their new
// condition.
func (fc *fakeCluster) happen(words []string) {
	what := words[len(words)-1]
	switch words[0] {
	case "maintenance":
		fc.Maintenance = what == "on"
	case "held":
		fc.Held = errors.New("the bucket is held")
	case "manager":
		if fc.asleep = what == "frozen" || what == "dead"; what == "new" {
			fc.machine, fc.memory, fc.Run = machine{}, newMemory(), ""
		}
	case "state":
		fc.State = cluster.State(strings.Join(words[1:], " "))
	case "reset":
		fc.ResetCount()
	case "answer":
		fc.answer = what
	case "meanwhile":
		fc.meanwhile = strings.Join(words[1:], " ")
	case "delete":
		fc.Buckets = slices.DeleteFunc(fc.Buckets, func(doc store.BucketDoc) bool { return doc.Name == what })
	case "join":
		fc.join(what, what)
	case "failover":
		fc.failOver(words[1:], func(string) []string { return words[1:] })
	case "rebalanced":
		fc.Rebuild = nil
		rebalanceEnded(&fc.Healing, &cluster.Report{Outcome: cluster.Outcome(what), Ended: fc.At},
			nil, len(fc.names(node.up)) == len(fc.Nodes))
		fc.sayf("the count is %d", fc.Count)
	case "blocked": // a node, and vbuckets of the bucket a
		fc.blocked = slices.DeleteFunc(fc.blocked, func(c planner.Copy) bool { return c.Node == words[1] })
		for _, word := range words[2:] {
			vb, err := strconv.Atoi(word)
			require.NoError(fc.t, err)
			fc.blocked = append(fc.blocked, planner.Copy{Bucket: "a", VB: uint16(vb), Node: words[1]})
		}
	case "broken":
		fc.broken = what
	case "tight":
		fc.tight = what
	case "ephemeral":
		fc.Ephemeral = words[1:]
	case "saving":
		fc.unsaved = what == "fails"
	case "loading": // about a node, whose return waits for its warm-up
		fc.node(what).Loading, fc.State = true, cluster.Idle
	case "moves":
		fc.moves = cluster.Outcome(what)
	case "command": // about a node
		fc.EndReturn(what)
	case "rebuilding":
		fc.Run, fc.State = rebalancer.Rebuild, cluster.Rebalancing
	case "conflict":
		fc.Conflicts = map[string][]string{"on": {"a"}}[what]
	case "diverged":
		fc.Diverged = map[string]cluster.Divergence{"a": {{Node: what}}}
	case "loss":
		fc.Losses = map[string][]cluster.PossibleLoss{"a": {{Since: cluster.Unwatched, Found: fc.At}}}
	case "recent-loss":
		fc.Losses = map[string][]cluster.PossibleLoss{"a": {{Since: fc.At.Add(-time.Second), Found: fc.At}}}
	case "lost":
		fc.Buckets[0].Map = fc.Buckets[0].Map.Clone()
		fc.Buckets[0].Map[0] = vbmap.Chain{}.Aligned(2)
	case "rebuilds":
		fc.rebuilds = cluster.Outcome(what)
	default:
		for _, name := range words[:len(words)-1] {
			fc.set(name, what)
		}
	}
}

func (fc *fakeCluster) node(name string) *node {
	if i := slices.IndexFunc(fc.Nodes, func(n node) bool { return n.Name == name }); i >= 0 {
		return &fc.Nodes[i]
	}
	return &fc.Away[slices.IndexFunc(fc.Away, func(n node) bool { return n.Name == name })]
}

func (fc *fakeCluster) set(name, what string) {
	n := fc.node(name)
	delete(fc.pending, name)
	node := health.Node{Name: name, State: cluster.NodeUp, Since: fc.At}
	switch period, flaps := strings.CutPrefix(what, "flaps="); {
	case flaps:
		fc.flapping[name], _ = strconv.Atoi(period)
	case what == "up":
	case what == "flapping":
		node.Problem, node.Reason = cluster.NodeFlapping, "it is flapping"
	case what == "stopping":
		node.State, node.Problem, node.WasShutDown = cluster.NodeDown, cluster.NodeRefused, true
	case what == "exited":
		node.State, node.Problem, node.Reason, node.Exited = cluster.NodeDown, cluster.NodeRefused, "it has exited", true
	case what == "b-full":
		node.Problem, node.Reason, node.FullBuckets = cluster.NodeFull, "b has used up its memory", "b"
	case what == "agent-dead":
		node.Problem = cluster.NodeNoAgent
	case what == "full", what == "disk-fails", what == "disk-hangs":
		node.Problem, node.Full, node.DiskFails, node.DiskWaits = cluster.NodeFull,
			"writes fail", what == "disk-fails", map[string]time.Duration{"disk-hangs": 1}[what]
		node.Reason = node.Full
	case what == "machine-dead", what == "unconfirmed":
		node.State, node.Problem = cluster.NodeDown, cluster.NodeNoAgent
	default:
		node.State, node.Problem, node.Reason = cluster.NodeDown, cluster.NodeProblem(what), "it is "+what
	}
	n.Witnesses, n.Connected = map[string][]string{"machine-dead": {"n1"}}[what], node.Problem != cluster.NodeNoAgent
	if node.Silent() {
		fc.pending[name] = node
	} else {
		n.Node = node
	}
}

// notice simulates the health checks.
func (fc *fakeCluster) notice(second int) {
	for name, period := range fc.flapping {
		if second%period == 0 {
			fc.set(name, []string{"refused", "up"}[second/period%2])
		}
	}
	for i, n := range fc.Nodes {
		if node, silent := fc.pending[n.Name]; silent && fc.At.Sub(node.Since) >= fc.Frozen {
			fc.Nodes[i].Node = node
		}
		if n.DiskWaits > 0 {
			fc.Nodes[i].DiskWaits = 1 + fc.At.Sub(n.Since)
		}
	}
}

func (fc *fakeCluster) snapshot() *facts {
	f := fc.facts
	f.Nodes = slices.Clone(f.Nodes)
	for _, n := range f.Away {
		f.FailedOver = append(f.FailedOver, n.Name)
	}
	f.classifyFailedOver(f.FailedOver)
	for i, n := range f.Nodes {
		f.Nodes[i].Heard = cmp.Or(fc.pending[n.Name].Since, fc.At)
	}
	return &f
}

// poll simulates one poll of the process.
func (fc *fakeCluster) poll() {
	f := fc.snapshot()
	if nodes := fc.machine.observe(f); nodes != nil {
		fc.try(&attempt{nodes: nodes, basis: *f, seen: fc.machine.outageSteps(nodes)})
	}
	if d := fc.machine.decision; d != fc.announced && d != nil && d.Refused != "" {
		fc.sayf("not %s: %s%s", strings.Join(d.Nodes, " "), d.Refused, fc.waiting(d))
		recordRefusal(&fc.Healing, d, fc.machine.outageSteps(d.Nodes), f.remedy(d))
	} else if d != fc.announced && d != nil {
		fc.sayf("fail over %s%s", strings.Join(d.Nodes, " "), fc.waiting(d))
	}
	fc.announced = fc.machine.decision
	if why := fc.snapshot().refusalOver(); why != "" {
		endRefusal(&fc.Healing, fc.At, why)
	}
	fc.heal()
}

func (fc *fakeCluster) waiting(d *cluster.AutoFailoverDecision) string {
	if len(d.Waiting) == 0 || len(fc.Buckets) == 1 {
		return ""
	}
	return "; waiting: " + strings.Join(d.Waiting, " ")
}

// heal simulates how the process takes steps.
func (fc *fakeCluster) heal() {
	f := fc.snapshot()
	fc.memory.observe(f)
	if f.mayReleaseCount() && len(fc.memory.running) == 0 {
		releaseCount(&fc.Healing, f)
	}
	d := decide(f, fc.memory)
	fc.returns = nil
	for _, next := range d.returns {
		fc.returns = append(fc.returns, next.Return)
		if next.Obstacle != fc.waits[next.Node] && next.Obstacle != "" {
			fc.sayf("%s stays out: %s", next.Node, next.Obstacle)
		}
		fc.waits[next.Node] = next.Obstacle
	}
	if why := d.rebuildWaitsFor(); why != "" && d.step == nil && why != fc.obstacle {
		fc.obstacle = why
		fc.sayf("no rebuild: %s", why)
	}
	switch {
	case d.step == nil:
	case d.step.kind == diskStep: // test/clusters has the moves
	case d.step.kind == rebuildStep:
		fc.rebuild(d.step)
	default:
		fc.memory.running[returnStep] = d.step
		fc.State, fc.Run = cluster.ChangingMembers, ""
		fc.until = fc.At.Add(fc.saving)
	}
	if s := fc.memory.running[returnStep]; s != nil {
		fc.bringBack(s, d.abandonsReturn())
	}
}

func (fc *fakeCluster) end(s *step, report *cluster.Report, err error) {
	if report != nil && report.Outcome != cluster.Complete {
		err = resultOf(report)
	}
	fc.State, fc.Run = cluster.Idle, ""
	fc.memory.handleEnd(s, err, report != nil, fc.At)
	if !errors.Is(err, errPreempted) {
		recordEnd(&fc.Healing, s, report, fc.memory.failures[s.subject()], fc.At)
	}
}

func (fc *fakeCluster) bringBack(s *step, isAbandoned bool) {
	switch name, preparing := s.nodes[0], fc.Run != rebalancer.Return; {
	case preparing && isAbandoned:
		fc.sayf("%s gives way", name)
		fc.end(s, nil, errPreempted)
	case fc.At.Before(fc.until):
	case preparing && fc.unsaved:
		fc.sayf("the changes of %s are not saved", name)
		fc.end(s, nil, errors.New("no room"))
	case preparing:
		if i := slices.IndexFunc(fc.Away, func(n node) bool { return n.Name == name }); i >= 0 {
			fc.Nodes = append(fc.Nodes, fc.Away[i])
			fc.Away = slices.Delete(fc.Away, i, i+1)
			doc := &catalog.ClusterDocument{Healing: fc.Healing}
			recordAddBack(doc, name, s.basis.HealthySince[name], s.basis.At, fc.At)
			fc.Healing = doc.Healing
			fc.sayf("add back %s", name)
		}
		fc.sayf("rebalance of %s for %s", strings.Join(s.order.Buckets, " "), strings.Join(s.nodes, " "))
		fc.State, fc.Run = cluster.Rebalancing, rebalancer.Return
		fc.until = fc.At.Add(fc.moving)
	default:
		fc.endReturn(fc.moves, errors.New("no luck"))
	}
}

func (fc *fakeCluster) endReturn(outcome cluster.Outcome, err error) {
	s := fc.memory.running[returnStep]
	report := &cluster.Report{ID: "r", Outcome: outcome, Ended: fc.At, Err: err}
	fc.breakIfAsked(report, s.order.Buckets)
	fc.Buckets = slices.Clone(fc.Buckets)
	for i, doc := range fc.Buckets {
		if report.Outcome == cluster.Complete && slices.Contains(s.order.Buckets, doc.Name) {
			fc.Buckets[i].Map = vbmap.Failover(fc.placed[i].Map, fc.snapshot().FailedOver...)
			report.Buckets = append(report.Buckets, cluster.BucketReport{Name: doc.Name})
		}
	}
	fc.end(s, report, nil)
	fc.sayf("rebalance: %s; the count is %d", report.Outcome, fc.Count)
}

// breakIfAsked makes a rebalance fail if it includes the broken bucket.
func (fc *fakeCluster) breakIfAsked(report *cluster.Report, buckets []string) {
	if slices.Contains(buckets, fc.broken) {
		report.Outcome, report.Err = cluster.Failed, &cluster.RebalanceError{Bucket: fc.broken, Err: errors.New("broken")}
	}
}

func (fc *fakeCluster) try(a *attempt) {
	p := a.basis.plan(a.nodes, map[string]error{"a": fc.check(a.nodes)})
	err := p.refusal()
	if err == nil && fc.Settings.Mode == cluster.AutoFailoverOn {
		if fc.meanwhile != "" {
			fc.happen(strings.Fields(fc.meanwhile))
		}
		if err = fc.snapshot().confirms(a); errors.Is(err, errRecovered) {
			fc.machine.checking = false
			return
		}
		if err == nil && fc.Run == rebalancer.Return {
			fc.endReturn(cluster.Stopped, &cluster.StoppedByFailover{})
		}
		if err == nil {
			recordFailover(&fc.Healing, p, a.seen, fc.snapshot())
			fc.failOver(p.nodes, func(bucket string) []string { return p.scope[bucket].Nodes })
		}
	}
	fc.machine.handleCheckResult(a.nodes, p, err, fc.At)
}

// check fakes the answers of the nodes.
func (fc *fakeCluster) check(nodes []string) error {
	loss := func(since time.Time, inSync bool) error {
		return &cluster.UnsafeFailover{
			Nodes: nodes, Incomplete: map[string][]cluster.PossibleLoss{"a": {{Since: since, InSync: inSync, VBuckets: []uint16{7}}}},
		}
	}
	for _, chain := range fc.Buckets[0].Map {
		if copies := chain.Members(); *fc.Settings.KeepDurable && len(lists.Exclude(copies, nodes...)) < len(copies)-len(chain)/2 {
			return loss(origin, true)
		}
	}
	return map[string]error{
		"half-built": loss(cluster.Unwatched, false), "stale": loss(origin, false), "conflict": &cluster.Conflict{},
	}[fc.answer]
}

func (fc *fakeCluster) failOver(nodes []string, leaving func(bucket string) []string) {
	for _, n := range fc.Nodes {
		if slices.Contains(nodes, n.Name) {
			fc.Away = append(fc.Away, n)
		}
	}
	fc.Nodes = slices.DeleteFunc(slices.Clone(fc.Nodes), func(n node) bool { return slices.Contains(nodes, n.Name) })
	fc.State, fc.Buckets = cluster.Idle, slices.Clone(fc.Buckets)
	if fc.answer == "survivor-dies" {
		fc.answer = ""
		fc.set("n1", "refused")
		return
	}
	for i, doc := range fc.Buckets {
		fc.Buckets[i].Map = vbmap.Failover(doc.Map, leaving(doc.Name)...)
		for _, chain := range fc.Buckets[i].Map {
			if slices.Contains(fc.Ephemeral, doc.Name) && chain.Active() == vbmap.Undefined {
				chain[0], fc.Losses = "n1", map[string][]cluster.PossibleLoss{doc.Name: {{Since: cluster.Unwatched, Found: fc.At}}}
			}
		}
	}
}

func (fc *fakeCluster) rebuild(s *step) {
	order := s.order
	var err error
	order.Buckets, err = withRoom(named(fc.Buckets, order.Buckets), func(docs []store.BucketDoc) error {
		if slices.Contains(namesOf(docs), fc.tight) {
			return errors.New("no room for " + fc.tight)
		}
		return nil
	})
	if order.Buckets == nil {
		fc.sayf("%s; the count is %d", s.basis.rebuildResult(), fc.Count)
	}
	if order.Buckets == nil || err != nil {
		fc.end(s, nil, err)
		return
	}
	report := &cluster.Report{ID: "r", Outcome: fc.rebuilds, Ended: fc.At, Err: errors.New("no luck")}
	fc.breakIfAsked(report, order.Buckets)
	for i, doc := range fc.Buckets {
		if !slices.Contains(order.Buckets, doc.Name) {
			continue
		}
		filled := planner.Fill(doc, fc.Members, order.Rebuild, order.Avoid)
		for _, c := range fc.blocked {
			if c.Bucket == doc.Name && filled[c.VB].Contains(c.Node) && !doc.Map[c.VB].Contains(c.Node) {
				report.Outcome = cluster.Failed
				report.Err = &cluster.RebalanceError{Bucket: c.Bucket, Err: &cluster.MoveError{
					VB: c.VB, From: filled[c.VB].Active(), To: c.Node, Err: errors.New("blocked"),
				}}
				break
			}
		}
		if report.Outcome == cluster.Complete {
			report.Moves, fc.Buckets[i].Map = report.Moves+len(vbmap.Diff(doc.Map, filled)), filled
		}
	}
	purpose := []string{planner.RebuildDurable: "durable writes", planner.RebuildAll: "the rest"}[order.Rebuild]
	fc.sayf("rebuild of %s for %s: %s", strings.Join(order.Buckets, " "), purpose, report.Outcome)
	fc.end(s, report, nil)
}

// printIncidents adds the incidents to the output.
func (fc *fakeCluster) printIncidents() {
	doc := &catalog.ClusterDocument{Healing: fc.Healing}
	for _, m := range fc.Members {
		if slices.ContainsFunc(fc.Away, func(n node) bool { return n.Name == m.Name }) {
			doc.Members = append(doc.Members, cluster.Member{Node: m, Membership: cluster.FailedOver})
		}
	}
	for _, incident := range incidents(doc, fc.returns) {
		for _, step := range incident.Steps {
			fc.output = append(fc.output, fmt.Sprintf("| %s %s", step.At.Format("04:05"), step.Text))
		}
		fc.output = append(fc.output, "| to do: "+cmp.Or(incident.ToDo, "nothing"))
	}
}
