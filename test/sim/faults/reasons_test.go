package faults

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

// An outage that has a cause must have a true reason in the status, and advice that ends it.

// falseReasons returns what the status omits or gets wrong about outages.
func (w *world) falseReasons(outages []outage, status rebalance.Status) (complaints []string) {
	complainf := func(format string, args ...any) { complaints = append(complaints, fmt.Sprintf(format, args...)) }
	for _, o := range outages {
		if !w.isShown(o, status) {
			complainf("no reason: %v", o)
		}
		if len(status.Advice) == 0 && !w.hasRemedy(o.vbucket) {
			complainf("no advice: %v", o)
		}
	}
	for _, n := range status.Nodes {
		switch c := w.conditionOf(w.machines[n.Node]); {
		case w.machines[n.Node].loop != nil: // it is up between its crashes
		case c == working && n.Gone(), c == gone && n.State == rebalance.NodeUp:
			complainf("false reason: %s is %s (%s)", n.Node, n.State, n.Problem)
		}
	}
	if auto := status.AutoFailover; len(outages) > 0 && auto != nil && auto.Decision != nil && !w.isTrue(*auto.Decision, status) {
		complainf("false reason: %+v", *auto.Decision)
	}
	return complaints
}

// isShown reports whether the status counts an outage, or names a problem of one of its nodes that
// is only impaired. The manager can't know what such a node does for clients.
func (w *world) isShown(o outage, status rebalance.Status) bool {
	b, chain := statusOf(status, o.bucket), w.chainOf(o.vbucket)
	switch {
	case len(w.nodesThatAre(impaired, chain.Members())) > 0:
		return !healthy(status)
	case o.readable && w.reaches(chain.Active()):
		return b.Map.NotDurable+len(b.Map.AwaitingDisk) > 0
	}
	return unusableIn(status, b) > 0 || b.Hold != ""
}

// isTrue checks the reason for a refusal. The ledger of writes checks failovers that are allowed.
func (w *world) isTrue(d rebalance.AutoFailoverDecision, status rebalance.Status) bool {
	if truth, clusterWide := w.clusterWideRefusals(status)[d.Refused]; clusterWide {
		return truth
	}
	switch d.Refused {
	case "":
		return true
	case cluster.RefusedBusy:
		return status.State != rebalance.Idle
	case cluster.RefusedNoCopy:
		return slices.ContainsFunc(w.allVBuckets(), func(at vbucket) bool {
			return len(w.nodesThatAre(working, w.chainOf(at).Members())) == 0
		})
	}
	return len(w.nodesThatAre(working, d.Nodes)) == 0
}

var (
	// repairAdvice matches advice that an operator carries out on machines, up to their names.
	repairAdvice = regexp.MustCompile(`^(Start|Start or repair|Make room on|Free up space on the disk of)( n\d,?| and)+`)
	nodeName     = regexp.MustCompile(`n\d`)
)

// obey does what the status advises and nothing else, until there is no outage. Unlike
// [world.recover], it only repairs the machines that the advice names, and never those in lost,
// which the operator switches off if they are impaired. A machine that works is not lost.
func (w *world) obey(lost []string) {
	var done []string
	lost = slices.DeleteFunc(lost, func(node string) bool { return w.conditionOf(w.machines[node]) == working })
	for _, node := range lost {
		if w.conditionOf(w.machines[node]) == impaired {
			w.step("kill " + node)
		}
	}
	w.discards = true
	if !within(healTime, func() bool {
		if len(w.outages()) == 0 {
			return true
		}
		done = append(done, w.obeyOnce(lost))
		elapse(6 * time.Second)
		return false
	}) {
		require.FailNowf(w.t, "the advice does not end the outage", "%v\nafter %q\n%s", w.outages(), slices.Compact(done), w.statusJSON())
	}
	w.counts.claims.add("advice ends the outage")
}

// obeyOnce follows the first advice that is possible, and says what it did.
func (w *world) obeyOnce(lost []string) string {
	for _, advice := range w.advice() {
		words := strings.Fields(advice.Command)
		named := nodeName.FindAllString(repairAdvice.FindString(advice.Text), -1)
		if len(words) > 2 && words[1] == "add-back" { // nobody adds back a node without starting it
			if named = words[2:3]; slices.Contains(lost, words[2]) {
				continue
			}
		}
		named = slices.DeleteFunc(slices.Clone(named), func(node string) bool {
			return slices.Contains(lost, node) || w.conditionOf(w.machines[node]) == working
		})
		switch {
		case len(named) > 0:
			for _, node := range named {
				for _, step := range []string{"join", "mend-disk", "start", "thaw", "start-agent"} {
					w.step(step + " " + node)
				}
			}
			return fmt.Sprint("repair ", named)
		case len(words) > 0 && !strings.Contains(advice.Command, "NAME="):
			// The operator accepts the losses that a check shows.
			return w.step(strings.TrimSuffix(advice.Command, " --check"))
		}
	}
	return "wait"
}
