package console

import (
	"fmt"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/demo"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// Summary prints the outcome of the demo: each rebalance with the causes of its failure, the
// results of the checks, and the verdict last, where people look first.
func (c *Console) Summary(r *demo.Result) {
	var b strings.Builder
	b.WriteString("\n")
	for i, run := range r.Rebalances {
		fmt.Fprintf(&b, "Rebalance %d   %s: %d of %d moves in %.2f s\n", i+1, run.Outcome, run.Moves, run.MovesPlanned, run.Seconds)
		for _, cause := range Because(run.Cause) {
			fmt.Fprintf(&b, "              %s\n", cause)
		}
	}
	if f := r.Fault; f != nil && len(f.Leaders) == 2 {
		fmt.Fprintf(&b, "Fault         %s; %s was the leader; after %.1f s without a leader, %s took over and resumed the rebalance\n",
			f.Kind, f.Leaders[0], float64(*f.LeaderlessMS)/1000, f.Leaders[1])
		fmt.Fprintf(&b, "Vbuckets      %d were seen active on two nodes at once\n", f.TwoActives)
	} else if f != nil && f.ResumeMS != nil {
		fmt.Fprintf(&b, "Fault         %s; a second manager resumed the rebalance %.0f ms later\n", f.Kind, float64(*f.ResumeMS))
	} else if f != nil {
		where := fmt.Sprintf("on vb %d, %s→%s", f.VB, f.Producer, f.Consumer)
		if f.VB < 0 {
			where = "of " + f.Consumer
		}
		fmt.Fprintf(&b, "Fault         %s %s", f.Kind, where)
		if f.AbortMS != nil {
			fmt.Fprintf(&b, "; the rebalance was reported as failed %.2f ms later", float64(*f.AbortMS))
		}
		b.WriteString("\n")
	}
	if h := r.Healing; h != nil {
		fmt.Fprintf(&b, "Outage        after %s died, non-durable writes were unavailable for %.1f s, durable writes for %.1f s\n",
			h.Node, h.PlainSeconds, h.DurableSeconds)
		fmt.Fprintf(&b, "Meanwhile     %d durable writes acknowledged, %d lost; %d non-durable writes acknowledged, %d lost\n",
			h.DurableWrites, h.DurableLost, h.PlainWrites, h.PlainLost)
	}
	if r.Interrupted {
		fmt.Fprintf(&b, "Writes        %d acknowledged, not checked\n", r.AckedWrites)
		if r.Error != nil {
			fmt.Fprintf(&b, "Result        %s\n", *r.Error)
		}
		c.write(b.String())
		return
	}
	fmt.Fprintf(&b, "Writes        %d acknowledged, %d lost\n", r.AckedWrites, r.LostWrites)
	fmt.Fprintf(&b, "Replicas      %d differ from their active\n", r.MismatchedReplicas)
	fmt.Fprintf(&b, "Supervision   %s of consumer connections, %s\n",
		printable.Count(r.ConnectionRestarts, "restart"), printable.Count(r.JanitorRuns, "janitor run"))
	if r.Error != nil {
		fmt.Fprintf(&b, "Error         %s\n", *r.Error)
	}
	for _, failure := range r.Failures {
		fmt.Fprintf(&b, "Unexpected    %s\n", failure)
	}
	fmt.Fprintf(&b, "Result        %s, in %.1f s\n", r.Status, r.Seconds)
	c.write(b.String())
}
