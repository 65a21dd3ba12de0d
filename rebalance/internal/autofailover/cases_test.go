package autofailover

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
)

// The files in testdata have a cluster, a script of what happens to it, and all decisions with their times. The pure parts are real. The nodes' answers to a check come from the script; test/sim/faults has the same with engines.
func TestCases(t *testing.T) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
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

func untilFailover(said []string) (decisions []string) {
	for _, line := range said {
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

// stage is a cluster as its manager sees it.
type stage struct {
	t *testing.T
	facts
	members []cluster.Node
	machine machine
	// pending are problems that the manager has not noticed yet, and flapping has the nodes that come and go, with their period.
	pending  map[string]health.Node
	flapping map[string]int
	// asleep means that no manager runs. answer is the nodes' answer to a check, and meanwhile a script line that runs just before the final check.
	asleep            bool
	answer, meanwhile string
	// rebuilds is how each rebuild ends.
	rebuilds cluster.Outcome
	// Every rebalance of the bucket named broken fails, and the one named tight has no room for a rebuild.
	broken, tight string
	// blocked are the copies that nodes refuse to build.
	blocked  []planner.Copy
	schedule schedule
	// saving is how long the saving of diverged changes takes, and unsaved that it fails. moving is how long the rebalance after it takes, and
	// moves how it ends. until is when the current one of the two is over.
	returns        returnMachine
	saving, moving time.Duration
	unsaved        bool
	moves          cluster.Outcome
	until          time.Time
	// placed are the buckets before any failover, and waits is the last obstacle of each return.
	placed []store.BucketDoc
	waits  map[string]string

	announced *cluster.AutoFailoverDecision
	obstacle  string
	said      []string
}

func play(t *testing.T, d *datadriven.TestData, mode cluster.AutoFailoverMode) []string {
	number := func(key string, usual int) int {
		d.MaybeScanArgs(t, key, &usual)
		return usual
	}
	s := &stage{t: t, pending: map[string]health.Node{}, flapping: map[string]int{}, rebuilds: cluster.Complete}
	s.facts = facts{At: origin, State: cluster.Idle, HalfIsEnough: !d.HasArg("file"), Frozen: 5 * time.Second}
	s.Settings = settings.MergeAutoFailover(cluster.AutoFailoverSettings{
		Mode: mode, After: cluster.Seconds(number("after", 30)), MaxNodes: number("max", 1), RebuildAfter: cluster.Seconds(number("rebuild", -1)),
		KeepDurable: new(!d.HasArg("risk-durable")), StopRebalance: new(!d.HasArg("keep-rebalance")), DiskPeriod: cluster.Seconds(number("disk", -1)),
		AddBackAfter: cluster.Seconds(number("add-back", -1)),
	}, s.Settings)
	s.saving, s.moving = time.Duration(number("saving", 0))*time.Second, time.Duration(number("moving", 5))*time.Second
	s.moves, s.waits = cluster.Complete, map[string]string{}
	s.Count = number("count", 0)
	for i := range number("nodes", 5) {
		s.join(fmt.Sprint("n", i+1), fmt.Sprint(i%number("groups", 100)))
	}
	s.create("a", number("replicas", 1), s.members[:len(s.members)-number("spare", 0)])
	if d.HasArg("b") {
		s.create("b", number("b", 0), s.members[:len(s.members)-number("b-spare", 0)])
	}
	s.placed = slices.Clone(s.Buckets)
	script := strings.Split(strings.TrimSpace(d.Input), "\n")
	for second := range number("for", 100) {
		s.At = origin.Add(time.Duration(second) * time.Second)
		for len(script) > 0 && strings.HasPrefix(script[0], fmt.Sprint(second, " ")) {
			s.happen(strings.Fields(script[0])[1:])
			script = script[1:]
		}
		s.notice(second)
		if !s.asleep {
			s.poll()
		}
	}
	require.Empty(t, script)
	if d.HasArg("story") {
		s.printIncidents()
	}
	return s.said
}

func (s *stage) sayf(format string, args ...any) {
	s.said = append(s.said, fmt.Sprintf("%.0f s: ", s.At.Sub(origin).Seconds())+fmt.Sprintf(format, args...))
}

func (s *stage) join(name, group string) {
	s.members = append(s.members, cluster.Node{Name: name, Group: group})
	s.Nodes = append(s.Nodes, node{Node: health.Node{Name: name, State: cluster.NodeUp}, HasAgent: true, Connected: true})
}

func (s *stage) create(name string, replicas int, on []cluster.Node) {
	shape := fmt.Sprint(replicas, on)
	if generated[shape] == nil {
		m, err := vbmap.Generate(vbmap.Params{VBuckets: 128, Replicas: replicas, Nodes: planner.Places(on)})
		require.NoError(s.t, err)
		generated[shape] = m
	}
	s.Buckets = append(s.Buckets, store.BucketDoc{Name: name, Map: generated[shape].Clone()})
}

// generated keeps the maps, which take longer to generate than a case takes to run.
var generated = map[string]vbmap.Map{}

// happen carries out a line of the script: a word about the cluster, or nodes and their new condition.
func (s *stage) happen(words []string) {
	what := words[len(words)-1]
	switch words[0] {
	case "maintenance":
		s.Maintenance = what == "on"
	case "held":
		s.Held = errors.New("the bucket is held")
	case "manager":
		if s.asleep = what == "frozen" || what == "dead"; what == "new" {
			s.machine, s.returns = machine{}, returnMachine{}
		}
	case "state":
		s.State = cluster.State(strings.Join(words[1:], " "))
	case "reset":
		s.Count = 0
	case "answer":
		s.answer = what
	case "meanwhile":
		s.meanwhile = strings.Join(words[1:], " ")
	case "delete":
		s.Buckets = slices.DeleteFunc(s.Buckets, func(doc store.BucketDoc) bool { return doc.Name == what })
	case "join":
		s.join(what, what)
	case "failover":
		s.failOver(words[1:], func(string) []string { return words[1:] })
	case "rebalanced":
		s.Rebuild = nil
		rebalanceEnded(&s.Healing, &cluster.Report{Outcome: cluster.Outcome(what), Ended: s.At}, len(s.names(node.up)) == len(s.Nodes), false)
		s.sayf("the count is %d", s.Count)
	case "blocked": // a node, and vbuckets of the bucket a
		s.blocked = slices.DeleteFunc(s.blocked, func(c planner.Copy) bool { return c.Node == words[1] })
		for _, word := range words[2:] {
			vb, err := strconv.Atoi(word)
			require.NoError(s.t, err)
			s.blocked = append(s.blocked, planner.Copy{Bucket: "a", VB: uint16(vb), Node: words[1]})
		}
	case "broken":
		s.broken = what
	case "tight":
		s.tight = what
	case "ephemeral":
		s.Ephemeral = words[1:]
	case "saving":
		s.unsaved = what == "fails"
	case "loading": // about a node, whose return waits for its warm-up
		s.node(what).Loading, s.State = true, cluster.Idle
	case "moves":
		s.moves = cluster.Outcome(what)
	case "command": // about a node
		s.EndReturn(what)
	case "rebuilding":
		s.Rebuilding, s.State = what == "on", map[string]cluster.State{"on": cluster.Rebalancing, "off": cluster.Idle}[what]
	case "conflict":
		s.Conflicts = map[string][]string{"on": {"a"}}[what]
	case "loss":
		s.Losses = map[string][]cluster.PossibleLoss{"a": {{Since: cluster.Unwatched, Found: s.At}}}
	case "recent-loss":
		s.Losses = map[string][]cluster.PossibleLoss{"a": {{Since: s.At.Add(-time.Second), Found: s.At}}}
	case "lost":
		s.Buckets[0].Map = s.Buckets[0].Map.Clone()
		s.Buckets[0].Map[0] = vbmap.Chain{}.Aligned(2)
	case "rebuilds":
		s.rebuilds = cluster.Outcome(what)
	default:
		for _, name := range words[:len(words)-1] {
			s.set(name, what)
		}
	}
}

func (s *stage) node(name string) *node {
	if i := slices.IndexFunc(s.Nodes, func(n node) bool { return n.Name == name }); i >= 0 {
		return &s.Nodes[i]
	}
	return &s.Away[slices.IndexFunc(s.Away, func(n node) bool { return n.Name == name })]
}

func (s *stage) set(name, what string) {
	n := s.node(name)
	delete(s.pending, name)
	is := health.Node{Name: name, State: cluster.NodeUp, Since: s.At}
	switch period, flaps := strings.CutPrefix(what, "flaps="); {
	case flaps:
		s.flapping[name], _ = strconv.Atoi(period)
	case what == "up":
	case what == "flapping":
		is.Problem, is.Reason = cluster.NodeFlapping, "it is flapping"
	case what == "stopping":
		is.State, is.Problem, is.Stopping = cluster.NodeDown, cluster.NodeRefused, true
	case what == "exited":
		is.State, is.Problem, is.Reason, is.Exited = cluster.NodeDown, cluster.NodeRefused, "it has exited", true
	case what == "b-full":
		is.Problem, is.Reason, is.FullBuckets = cluster.NodeFull, "b has used up its memory", "b"
	case what == "agent-dead":
		is.Problem = cluster.NodeNoAgent
	case what == "full", what == "disk-fails", what == "disk-hangs":
		is.Problem, is.Full, is.DiskFails, is.DiskWaits = cluster.NodeFull, "writes fail", what == "disk-fails", map[string]time.Duration{"disk-hangs": 1}[what]
		is.Reason = is.Full
	case what == "machine-dead", what == "unconfirmed":
		is.State, is.Problem = cluster.NodeDown, cluster.NodeNoAgent
	default:
		is.State, is.Problem, is.Reason = cluster.NodeDown, cluster.NodeProblem(what), "it is "+what
	}
	n.Witnesses, n.Connected = map[string][]string{"machine-dead": {"n1"}}[what], is.Problem != cluster.NodeNoAgent
	if is.Silent() {
		s.pending[name] = is
	} else {
		n.Node = is
	}
}

// notice simulates the health checks.
func (s *stage) notice(second int) {
	for name, period := range s.flapping {
		if second%period == 0 {
			s.set(name, []string{"refused", "up"}[second/period%2])
		}
	}
	for i, n := range s.Nodes {
		if is, silent := s.pending[n.Name]; silent && s.At.Sub(is.Since) >= s.Frozen {
			s.Nodes[i].Node = is
		}
		if n.DiskWaits > 0 {
			s.Nodes[i].DiskWaits = 1 + s.At.Sub(n.Since)
		}
	}
}

func (s *stage) snapshot() *facts {
	f := s.facts
	f.Nodes = slices.Clone(f.Nodes)
	for _, n := range f.Away {
		f.FailedOver = append(f.FailedOver, n.Name)
	}
	f.classifyFailedOver(f.FailedOver)
	for i, n := range f.Nodes {
		f.Nodes[i].Heard = cmp.Or(s.pending[n.Name].Since, s.At)
	}
	return &f
}

// poll simulates one poll of the process.
func (s *stage) poll() {
	f := s.snapshot()
	if nodes := s.machine.observe(f); nodes != nil {
		s.try(&attempt{nodes: nodes, basis: *f, seen: s.machine.outageSteps(nodes)})
	}
	if d := s.machine.decision; d != s.announced && d != nil && d.Refused != "" {
		s.sayf("not %s: %s%s", strings.Join(d.Nodes, " "), d.Refused, s.waiting(d))
		recordRefusal(&s.Healing, d, s.machine.outageSteps(d.Nodes))
	} else if d != s.announced && d != nil {
		s.sayf("fail over %s%s", strings.Join(d.Nodes, " "), s.waiting(d))
	}
	s.announced = s.machine.decision
	if why := s.snapshot().refusalOver(); why != "" {
		endRefusal(&s.Healing, s.At, why)
	}
	s.bringBack()
	if s.rebuildDue() && s.returns.holdsRebuild(s.snapshot()) == nil {
		s.rebuild()
	}
}

func (s *stage) waiting(d *cluster.AutoFailoverDecision) string {
	if len(d.Waiting) == 0 || len(s.Buckets) == 1 {
		return ""
	}
	return "; waiting: " + strings.Join(d.Waiting, " ")
}

// bringBack simulates how the process and the orchestrator add nodes back.
func (s *stage) bringBack() {
	s.returns.observe(s.snapshot())
	for _, next := range s.returns.statuses {
		if next.Obstacle != s.waits[next.Node] && next.Obstacle != "" {
			s.sayf("%s stays out: %s", next.Node, next.Obstacle)
		}
		s.waits[next.Node] = next.Obstacle
	}
	if s.returns.start(s.snapshot()) != "" {
		s.State, s.Rebuilding, s.until = cluster.ChangingMembers, false, s.At.Add(s.saving)
	}
	nodes := s.returns.running
	switch {
	case s.returns.abandons(s.snapshot()):
		s.sayf("%s gives way", nodes[0])
		s.State = cluster.Idle
		s.returns.tried(errPreempted, s.At)
	case nodes == nil || s.At.Before(s.until):
	case s.returns.preparing && s.unsaved:
		s.sayf("the changes of %s are not saved", nodes[0])
		s.State = cluster.Idle
		s.returns.tried(errors.New("no room"), s.At)
		recordFailedReturn(&s.Healing, nodes[:1], s.At, errors.New("no room"))
	case s.returns.preparing:
		if i := slices.IndexFunc(s.Away, func(n node) bool { return n.Name == nodes[0] }); i >= 0 {
			s.Nodes, s.Away = append(s.Nodes, s.Away[i]), slices.Delete(s.Away, i, i+1)
			doc := &catalog.ClusterDocument{Healing: s.Healing}
			recordAddBack(doc, nodes[0], s.returns.nodes[nodes[0]].healthySince, s.At.Add(-s.saving), s.At)
			s.Healing = doc.Healing
			s.sayf("add back %s", nodes[0])
		}
		s.sayf("rebalance of %s for %s", strings.Join(s.returns.buckets, " "), strings.Join(nodes, " "))
		s.State, s.Returning, s.until = cluster.Rebalancing, true, s.At.Add(s.moving)
		s.returns.tried(nil, s.At)
	default:
		s.endReturn(s.moves, errors.New("no luck"))
	}
}

func (s *stage) endReturn(outcome cluster.Outcome, err error) {
	report := &cluster.Report{ID: "r", Outcome: outcome, Ended: s.At, Err: err}
	s.breakIfAsked(report, s.returns.buckets)
	s.Buckets = slices.Clone(s.Buckets)
	for i, doc := range s.Buckets {
		if report.Outcome == cluster.Complete && slices.Contains(s.returns.buckets, doc.Name) {
			s.Buckets[i].Map = vbmap.Failover(s.placed[i].Map, s.snapshot().FailedOver...)
			report.Buckets = append(report.Buckets, cluster.BucketReport{Name: doc.Name})
		}
	}
	s.State, s.Returning = cluster.Idle, false
	returnEnded(&s.Healing, &s.returns.basis, report, s.returns.ended(report), s.returns.left, len(s.returns.buckets) == len(s.Buckets))
	s.sayf("rebalance: %s; the count is %d", report.Outcome, s.Count)
}

// breakIfAsked makes a rebalance fail if it includes the broken bucket.
func (s *stage) breakIfAsked(report *cluster.Report, buckets []string) {
	if slices.Contains(buckets, s.broken) {
		report.Outcome, report.Err = cluster.Failed, &cluster.RebalanceError{Bucket: s.broken, Err: errors.New("broken")}
	}
}

func (s *stage) try(a *attempt) {
	p := a.basis.plan(a.nodes, map[string]error{"a": s.check(a.nodes)})
	err := p.refusal()
	if err == nil && s.Settings.Mode == cluster.AutoFailoverOn {
		if s.meanwhile != "" {
			s.happen(strings.Fields(s.meanwhile))
		}
		if err = s.snapshot().confirms(a); errors.Is(err, errRecovered) {
			s.machine.checking = false
			return
		}
		if err == nil && s.Returning {
			s.endReturn(cluster.Stopped, &cluster.StoppedByFailover{})
		}
		if err == nil {
			recordFailover(&s.Healing, p, a.seen, s.snapshot())
			s.failOver(p.nodes, func(bucket string) []string { return p.scope[bucket].Nodes })
		}
	}
	s.machine.answered(a.nodes, p, err, s.At)
}

// check fakes the answers of the nodes.
func (s *stage) check(nodes []string) error {
	loss := func(since time.Time, inSync bool) error {
		return &cluster.UnsafeFailover{Nodes: nodes, Incomplete: map[string][]cluster.PossibleLoss{"a": {{Since: since, InSync: inSync, VBuckets: []uint16{7}}}}}
	}
	for _, chain := range s.Buckets[0].Map {
		if copies := chain.Members(); *s.Settings.KeepDurable && len(lists.Exclude(copies, nodes...)) < len(copies)-len(chain)/2 {
			return loss(origin, true)
		}
	}
	return map[string]error{"half-built": loss(cluster.Unwatched, false), "stale": loss(origin, false), "conflict": &cluster.Conflict{}}[s.answer]
}

func (s *stage) failOver(nodes []string, leaving func(bucket string) []string) {
	for _, n := range s.Nodes {
		if slices.Contains(nodes, n.Name) {
			s.Away = append(s.Away, n)
		}
	}
	s.Nodes = slices.DeleteFunc(slices.Clone(s.Nodes), func(n node) bool { return slices.Contains(nodes, n.Name) })
	s.State, s.Buckets = cluster.Idle, slices.Clone(s.Buckets)
	if s.answer == "survivor-dies" {
		s.answer = ""
		s.set("n1", "refused")
		return
	}
	for i, doc := range s.Buckets {
		s.Buckets[i].Map = vbmap.Failover(doc.Map, leaving(doc.Name)...)
		for _, chain := range s.Buckets[i].Map {
			if slices.Contains(s.Ephemeral, doc.Name) && chain.Active() == vbmap.Undefined {
				chain[0], s.Losses = "n1", map[string][]cluster.PossibleLoss{doc.Name: {{Since: cluster.Unwatched, Found: s.At}}}
			}
		}
	}
}

func (s *stage) rebuild() {
	order, err := s.snapshot().rebuildOrder(s.members, s.schedule.failed, func(docs []store.BucketDoc, _ rebalancer.Order) error {
		if slices.Contains(namesOf(docs), s.tight) {
			return errors.New("no room for " + s.tight)
		}
		return nil
	})
	switch err = cmp.Or(s.snapshot().rebuildObstacle(), err); {
	case errors.Is(err, errOnlyFailedLeft):
		s.sayf("%v", err)
		retryLater(&s.Healing, s.At, s.schedule.exhausted())
		return
	case err != nil:
		if err.Error() != s.obstacle {
			s.obstacle = err.Error()
			s.sayf("no rebuild: %s", err)
		}
		return
	case order.Rebuild == planner.NoRebuild:
		s.sayf("%s; the count is %d", s.snapshot().rebuildResult(), s.Count)
		s.EndRebuild(s.At, s.snapshot().rebuildResult())
		return
	}
	report := &cluster.Report{ID: "r", Who: automaticOrigin, Outcome: s.rebuilds, Ended: s.At, Err: errors.New("no luck")}
	s.breakIfAsked(report, order.Buckets)
	for i, doc := range s.Buckets {
		if !slices.Contains(order.Buckets, doc.Name) {
			continue
		}
		filled := planner.Fill(doc, s.members, order.Rebuild, order.Avoid)
		for _, c := range s.blocked {
			if c.Bucket == doc.Name && filled[c.VB].Contains(c.Node) && !doc.Map[c.VB].Contains(c.Node) {
				report.Outcome = cluster.Failed
				report.Err = &cluster.RebalanceError{Bucket: c.Bucket, Err: &cluster.MoveError{VB: c.VB, From: filled[c.VB].Active(), To: c.Node, Err: errors.New("blocked")}}
				break
			}
		}
		if report.Outcome == cluster.Complete {
			report.Moves, s.Buckets[i].Map = report.Moves+len(vbmap.Diff(doc.Map, filled)), filled
		}
	}
	purpose := []string{planner.RebuildDurable: "durable writes", planner.RebuildAll: "the rest"}[order.Rebuild]
	s.sayf("rebuild of %s for %s: %s", strings.Join(order.Buckets, " "), purpose, report.Outcome)
	rebalanceEnded(&s.Healing, report, true, s.schedule.ended(report, len(s.Buckets)))
}

// printIncidents adds the incidents to the output.
func (s *stage) printIncidents() {
	doc := &catalog.ClusterDocument{Healing: s.Healing}
	for _, m := range s.members {
		if slices.ContainsFunc(s.Away, func(n node) bool { return n.Name == m.Name }) {
			doc.Members = append(doc.Members, cluster.Member{Node: m, Membership: cluster.FailedOver})
		}
	}
	for _, incident := range incidents(doc, s.returns.statuses) {
		for _, step := range incident.Steps {
			s.said = append(s.said, fmt.Sprintf("| %s %s", step.At.Format("04:05"), step.Text))
		}
		s.said = append(s.said, "| to do: "+cmp.Or(incident.ToDo, "nothing"))
	}
}
