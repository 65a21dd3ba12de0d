package faults

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// The ledger checks that writes survive. This file checks the manager's output: its status,
// metrics, reports and advice.

const (
	// healthyFor is how long a status without problems must last, and how old the last fault must
	// be, before it promises durable writes.
	healthyFor = 5 * time.Second
	// clientTimeout is how long an SDK tries a durable write by default.
	clientTimeout = 10 * time.Second
	// countedAfter is how long after a fault the unusable vbuckets are counted. It takes 5 s to be
	// sure that a node is frozen.
	countedAfter = 8 * time.Second
	// noticeTime is how long a node may still count as down after its fault has ended: it has to
	// start, and be asked.
	noticeTime = 5 * time.Second
	// settleTime is how long the janitor may need to react to a fault or a command.
	settleTime = 20 * time.Second
)

// wait lets time pass without new faults, and checks the status meanwhile.
func (w *world) wait(d time.Duration) {
	defer w.checkClocks()
	began := time.Now()
	if w.manager == nil || d < healthyFor || w.quiet.Load() { // the checks write
		elapse(d)
		return
	}
	// The first seconds show how quickly a fault is noticed, and the last ones whether it is
	// forgotten.
	w.checkHealthy()
	if left := d - time.Since(began); left >= healthyFor {
		elapse(left - healthyFor)
		w.checkHealthy()
	}
	elapse(max(0, d-time.Since(began)))
	if d >= countedAfter {
		w.checkUnusable()
	}
	if d >= settleTime {
		w.checkAdvised()
	}
}

// within reports whether a condition comes true in time.
func within(timeout time.Duration, condition func() bool) bool {
	for end := time.Now().Add(timeout); !condition(); elapse(500 * time.Millisecond) {
		if time.Now().After(end) {
			return false
		}
	}
	return true
}

func (w *world) accusef(format string, args ...any) {
	w.t.Helper()
	w.t.Errorf("false claim at %s: %s", time.Now().Format(time.TimeOnly), fmt.Sprintf(format, args...))
}

// healthy is the condition of "shearpin wait --healthy".
func healthy(status rebalance.Status) bool {
	return !slices.ContainsFunc(status.Nodes, func(n rebalance.NodeStatus) bool {
		member := slices.ContainsFunc(status.Members, func(m rebalance.Member) bool {
			return m.Name == n.Node && m.Membership == rebalance.Active
		})
		return member && (n.State != rebalance.NodeUp || (n.Problem != "" && n.Problem != rebalance.NodeSlow) ||
			(n.Agent != nil && n.Agent.State != rebalance.AgentConnected))
	}) && !slices.ContainsFunc(status.Buckets, func(b rebalance.BucketStatus) bool {
		return b.Checked.IsZero() || len(b.Map.AwaitingDisk) > 0 ||
			unusableIn(status, b)+b.Map.Short+b.Map.NotDurable+b.Map.OutOfSync+len(b.Held)+len(b.Problems) > 0
	})
}

// checkHealthy watches the status for [healthyFor]. If it shows no problem, every vbucket must take
// a durable write.
func (w *world) checkHealthy() {
	all := true
	for range healthyFor / time.Second {
		elapse(time.Second)
		all = all && healthy(w.status())
	}
	if !all {
		return
	}
	w.counts.claims.add("healthy")
	if failing := w.failing(w.allVBuckets(), clientTimeout, (*client).writesDurably); len(failing) > 0 {
		w.accusef("the status has shown no problem for %v, but %v take no durable write", healthyFor, failing)
	}
}

// failing tries an operation on vbuckets in parallel, and returns those on which it
// doesn't succeed in time.
func (w *world) failing(vbs []vbucket, timeout time.Duration, try func(*client, vbucket) bool) []vbucket {
	var all sync.WaitGroup
	works := make([]bool, len(vbs))
	for i, at := range vbs {
		all.Go(func() {
			c := w.newClient()
			defer c.close()
			c.timeout = max(timeout, requestTimeout)
			retry := time.NewTicker(500 * time.Millisecond)
			defer retry.Stop()
			for end := time.Now().Add(timeout); ; <-retry.C {
				if works[i] = try(c, at); works[i] || !time.Now().Before(end) {
					return
				}
			}
		})
	}
	all.Wait()
	return slices.DeleteFunc(slices.Clone(vbs), func(at vbucket) bool { return works[slices.Index(vbs, at)] })
}

// unusableIn counts the vbuckets of a bucket as the command does.
func unusableIn(status rebalance.Status, b rebalance.BucketStatus) int {
	count := b.Map.Lost + b.Map.Dead
	for _, n := range status.Nodes {
		if n.Gone() {
			count += b.Map.Nodes[n.Node].Active
		}
	}
	return count
}

func unusableBy(status rebalance.Status) (count int) {
	for _, b := range status.Buckets {
		count += unusableIn(status, b)
	}
	return count
}

// unusableByMetrics adds up the gauge that alerts use.
func (w *world) unusableByMetrics() (count int) {
	families, err := w.metrics.Gather()
	require.NoError(w.t, err)
	for _, family := range families {
		for _, m := range family.GetMetric() {
			if family.GetName() == "shearpin_bucket_vbuckets" && m.GetLabel()[1].GetValue() == "no_active" {
				count += int(m.GetGauge().GetValue())
			}
		}
	}
	return count
}

// unusable returns the vbuckets that clients can't read.
func (w *world) unusable() []vbucket { return w.failing(w.allVBuckets(), 0, (*client).reads) }

// isUnchecked reports whether the status says that a new leader has yet to compare a bucket's map
// with those on its nodes. No copy is polled until then.
func (w *world) isUnchecked(bucket string) bool {
	return slices.ContainsFunc(w.status().Buckets, func(b rebalance.BucketStatus) bool {
		return b.Name == bucket && strings.Contains(b.Hold, "none of the bucket's nodes has answered yet")
	})
}

// checkUnusable compares the counts in status and metrics with what clients find. The manager can't
// know whether clients reach a node that it doesn't reach itself, so the vbuckets of such a node
// may count either way. A difference may last for a while, because the janitor and automatic
// failover are at work.
func (w *world) checkUnusable() {
	var least, most, status, metrics int
	w.counts.claims.add("number of unusable vbuckets")
	if !within(clientTimeout, func() bool {
		unusable := w.unusable()
		least, most = 0, 0
		for _, at := range w.allVBuckets() {
			m := w.machines[w.activeOf(at)]
			switch {
			case m != nil && m.engine != nil && !m.frozen && !w.reaches(m.name), m != nil && (w.isUnresolved(m.name) || w.refusesLeader(m)):
				most++
			case m != nil && m.engine != nil && !m.frozen && w.isUnchecked(at.bucket): // the manual states this limit
				most++
			case slices.Contains(unusable, at):
				least, most = least+1, most+1
			}
		}
		status, metrics = unusableBy(w.status()), w.unusableByMetrics()
		return least <= min(status, metrics) && max(status, metrics) <= most
	}) {
		w.accusef("%d to %d vbuckets are unusable, but the status counts %d and the metrics %d; clients fail on %v",
			least, most, status, metrics, w.unusable())
	}
}

// checkAdvised requires that a cluster which is degraded either heals or gives advice.
func (w *world) checkAdvised() {
	w.counts.claims.add("heals or has advice")
	var broken []vbucket
	if !within(settleTime, func() bool {
		status := w.status()
		returning := slices.ContainsFunc(status.Returns, func(r cluster.Return) bool { return !r.Manual && !r.At.IsZero() })
		if auto := status.AutoFailover; len(status.Advice) > 0 || returning || (auto != nil && auto.Rebuild != nil) {
			return true
		}
		broken = slices.DeleteFunc(w.allVBuckets(), func(at vbucket) bool {
			chain := w.chainOf(at)
			return (len(chain.Members()) == len(chain) && w.takesDurableWrite(at)) || (!healthy(status) && w.hasRemedy(at))
		})
		return len(broken) == 0
	}) {
		w.accusef("%v are not whole, and neither the status nor their explanations have advice: %s", broken, w.statusJSON())
	}
}

func (w *world) hasRemedy(at vbucket) bool {
	explanation, err := w.manager.Explain(w.t.Context(), at.bucket, at.vb)
	require.NoError(w.t, err)
	return slices.ContainsFunc(explanation.Findings, func(f rebalance.Finding) bool { return len(f.Remedies) > 0 })
}

// probe records which operations each vbucket accepts, and returns a check that it still accepts
// them after an advised command. It makes no demands on durable writes where the network has a
// fault: replicas that work are given up if the manager can't reach them, and it doesn't know which
// links a new chain will lack. Nor can it foresee that it will lose touch with a new active, if the
// fault is too recent for a poll to have shown it.
func (w *world) probe() (checkHarmless func(command string)) {
	sound := func(vbs []vbucket) []vbucket {
		return slices.DeleteFunc(vbs, func(at vbucket) bool { return !w.wellConnected(w.chainOf(at)) })
	}
	working := func(vbs []vbucket, try func(*client, vbucket) bool) []vbucket {
		failing := w.failing(vbs, 0, try)
		return slices.DeleteFunc(vbs, func(at vbucket) bool { return slices.Contains(failing, at) })
	}
	recent := time.Since(w.rewired) < healthyFor
	readable := working(w.allVBuckets(), (*client).reads)
	durable := working(slices.DeleteFunc(sound(slices.Clone(readable)), w.needsReadOnlyDisk), (*client).writesDurably)
	status := w.status()
	return func(command string) {
		readable = slices.DeleteFunc(readable, func(at vbucket) bool {
			return recent && slices.ContainsFunc(status.Nodes, func(n rebalance.NodeStatus) bool {
				return n.Node == w.activeOf(at) && !n.Gone() && !w.reaches(n.Node)
			})
		})
		// A node with a bad disk can't be added back. So its failover has to be finished, and the
		// advice says what that costs. The same goes for taking out a node that persists nothing.
		badDisk := func(n rebalance.NodeStatus) bool {
			return (command == "shearpin failover "+n.Node && n.Problem == cluster.NodeFull) ||
				(command == "shearpin failover --graceful "+n.Node && n.Problem == cluster.NodeNotPersisting)
		}
		warns := func(r rebalance.Remedy) bool {
			return r.Command == command && strings.Contains(r.Text, "durable writes may fail")
		}
		if slices.ContainsFunc(status.Nodes, badDisk) && slices.ContainsFunc(status.Advice, warns) {
			durable = slices.DeleteFunc(durable, func(at vbucket) bool { return len(w.chainOf(at).Members()) <= len(w.chainOf(at))/2 })
		}
		w.counts.claims.add("advice does no harm")
		if failing := w.failing(readable, settleTime, (*client).reads); len(failing) > 0 {
			w.accusef("%q was advised, and has made %v unreadable", command, failing)
		}
		if failing := w.failing(sound(durable), settleTime, (*client).writesDurably); len(failing) > 0 {
			w.accusef("%q was advised, and has ended durable writes to %v", command, failing)
		}
	}
}

// checkOneAdvice requires that a status doesn't advise adding back a node while it promises to do
// that automatically.
func (w *world) checkOneAdvice(status rebalance.Status) {
	for _, r := range status.Returns {
		promised := r.Obstacle == "" || slices.ContainsFunc(status.Incidents, func(i cluster.Incident) bool {
			return strings.Contains(i.ToDo, r.Node) && strings.Contains(i.ToDo, "automatically")
		})
		if promised &&
			slices.ContainsFunc(status.Advice, func(a rebalance.Remedy) bool { return a.Command == "shearpin add-back "+r.Node }) {
			w.accusef("%s is said to return by itself (%+v), but the advice is %v", r.Node, r, status.Advice)
		}
	}
}

// auditor returns the listener to a manager's events. It compares the report of each failover with
// the maps, and counts what has happened.
func (w *world) auditor() func(rebalance.Event) {
	before := map[vbucket]vbmap.Chain{}
	return func(event rebalance.Event) {
		switch e := event.(type) {
		case rebalance.FailoverStarted:
			w.lastFailover.Store(new(time.Now()))
			for _, at := range w.allVBuckets() {
				before[at] = w.chainOf(at)
			}
		case rebalance.FailoverEnded:
			w.checkReport(&e.Report, before)
			w.checkPromotions(&e.Report, before)
		case rebalance.AutoFailoverDecision:
			if e.Refused == cluster.RefusedStaleCopy {
				w.refusedAsStale.Store(&e.At)
			}
			if e.Refused != "" {
				w.counts.events.add("automatic failovers refused: " + string(e.Refused))
			}
		case rebalance.RebalanceEnded:
			kind := map[bool]string{true: "rebuilds ", false: "rebalances "}[e.Report.Who != ""]
			w.counts.events.add(strings.TrimSuffix(fmt.Sprint(kind, e.Report.Outcome, ": ", kindOf(e.Report.Cause)), ": "))
		}
	}
}

var (
	particulars = regexp.MustCompile(`"[^"]*"|\bn\d\b|\b[0-9a-f]{16}\b|\d[\d.:]*`)
	padding     = regexp.MustCompile(`rebalance( of #)? aborted: |: in (vb|#) .*`)
)

// kindOf returns the innermost two causes of a failure, without names, numbers and lists of
// vbuckets.
func kindOf(causes []string) string {
	return padding.ReplaceAllString(particulars.ReplaceAllString(strings.Join(causes[max(0, len(causes)-2):], ": "), "#"), "")
}

// checkReport checks the numbers in a failover's story. The ledger checks what it says
// about writes.
func (w *world) checkReport(report *rebalance.FailoverReport, before map[vbucket]vbmap.Chain) {
	w.counts.events.add(fmt.Sprint(map[bool]string{true: "automatic ", false: "manual "}[report.Who != ""], "failovers ",
		map[bool]string{true: "complete", false: "incomplete"}[report.Err == nil]))
	for _, b := range report.Buckets {
		if len(b.Errs) > 0 {
			continue // it may have been interrupted at any point
		}
		w.counts.claims.add("failover report")
		promoted, shortened, notDurable := map[uint16]string{}, 0, 0
		for vb := range uint16(w.bucket(b.Name).VBuckets) {
			was, chain := before[vbucket{b.Name, vb}], w.chainOf(vbucket{b.Name, vb})
			switch {
			case chain.Equal(was) || chain.Active() == vbmap.Undefined:
				assert.Equal(w.t, !chain.Equal(was), slices.Contains(b.Lost, vb), "whether vb %d is reported as lost", vb)
				continue
			case chain.Active() != was.Active():
				promoted[vb] = chain.Active()
			default:
				shortened++
			}
			if len(chain.Members()) <= len(chain)/2 {
				notDurable++
			}
		}
		if !maps.Equal(promoted, b.Promoted) || shortened != b.Shortened || notDurable != b.NotDurable {
			w.accusef("the failover has promoted %v, shortened %d chains and left %d without a majority, but reports %+v",
				promoted, shortened, notDurable, b)
		}
		lostAlready := w.bucket(b.Name).Kind == rebalance.Ephemeral &&
			slices.ContainsFunc(report.Nodes, func(node string) bool { return w.machines[node].hasExited.Load() })
		if len(b.Losses) > 0 && !report.AllowUnsafe && !lostAlready {
			w.accusef("a failover that wasn't allowed to lose anything reports %v", b.Losses)
		}
	}
}

// checkOneActive requires that the nodes which a failover has replaced acknowledge no durable write
// to their old vbuckets.
func (w *world) checkOneActive(before map[vbucket]string) {
	replaced := slices.DeleteFunc(w.allVBuckets(), func(at vbucket) bool { return before[at] == "" || w.chainOf(at).Contains(before[at]) })
	if refusing := w.failing(replaced, 0, func(c *client, at vbucket) bool {
		c.only = before[at]
		return c.write(at, mcbp.DurabilityMajority) == nil
	}); len(refusing) < len(replaced) {
		w.accusef("of %v, only %v have a single active that acknowledges durable writes", replaced, refusing)
	}
}

// tally counts by name. Its zero value is ready to use.
type tally struct {
	mu sync.Mutex
	of map[string]int
}

func (t *tally) add(name string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.of == nil {
		t.of = map[string]int{}
	}
	t.of[name]++
}

func (t *tally) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	var lines strings.Builder
	for _, name := range slices.Sorted(maps.Keys(t.of)) {
		fmt.Fprintf(&lines, "\n%7d %s", t.of[name], name)
	}
	return lines.String()
}
