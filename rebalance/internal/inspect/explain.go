package inspect

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/problems"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// explainTimeout is how long a node may take to describe one copy. It is short, because
// a user is waiting.
const explainTimeout = 3 * time.Second

// Explain implements Cluster.Explain.
func (in *Inspector) Explain(ctx context.Context, bucket string, vb uint16) (*cluster.Explanation, error) {
	doc, err := in.Buckets.Get(ctx, bucket)
	if err != nil {
		return nil, err
	}
	if int(vb) >= len(doc.Map) {
		return nil, &cluster.NoSuchVBucketError{Bucket: bucket, VB: vb, VBuckets: len(doc.Map)}
	}
	// Ask the failed-over nodes too, because they may have the only copy of the vbucket.
	names := lists.Union(doc.Map[vb].Members(), targetOf(doc, vb).Members(), doc.Servers, settings.NamesOf(in.Members.FailedOver()))
	answers, silent := engineconn.Each(names, func(node string) (cluster.ExplainedCopy, error) { return in.ask(ctx, bucket, node, vb) })
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	if doc, err = in.Buckets.Get(ctx, bucket); err != nil { // the vbucket may have moved meanwhile
		return nil, err
	}
	active, failedOver := in.Members.ByMembership()
	facts := vbucketFacts{
		doc: doc, vb: vb, active: settings.NamesOf(active), failedOver: settings.NamesOf(failedOver),
		hold: in.Guard.Problem(nodes.Change, bucket, ""), manager: in.Snapshot(), maintenance: in.Maintenance.On(),
	}
	docs, err := in.Buckets.List(ctx)
	if err != nil {
		return nil, err
	}
	status, err := in.ReadStatus(ctx, false)
	if err != nil {
		return nil, err
	}
	facts.problems = problems.Of(status, time.Now())
	if reports, err := in.Reports.All(ctx); err == nil { // including reports from before the manager started
		facts.manager.Reports = reports
	}
	for _, node := range names {
		c, answered := answers[node]
		if !answered {
			c = cluster.ExplainedCopy{Node: node, Error: causeText(silent[node])}
			if health := in.Health.Node(node); health.State == cluster.NodeDown {
				c.DownSince = health.Since
			}
		}
		facts.copies = append(facts.copies, c)
	}
	explanation, plans := facts.explain(), in.plans(ctx, docs, in.AutoFailover.Returns())
	for i, finding := range explanation.Findings {
		explanation.Findings[i].Remedies = plans.reconcile(finding.Remedies)
	}
	deferTo(explanation, facts.problems.Advice(status.Advice))
	dropRepeated(explanation)
	return explanation, nil
}

// clusterWide lists the kinds of problem whose remedies act on whole nodes, or on all vbuckets.
var clusterWide = []cluster.ProblemKind{
	cluster.ProblemOutage, cluster.ProblemAgent, cluster.ProblemFailedOver, cluster.ProblemNoActive, cluster.ProblemTooFewReplicas,
	cluster.ProblemUnfinished, cluster.ProblemUnbalanced, cluster.ProblemRollingRestart,
}

// deferTo replaces an explanation's cluster-wide remedies with the advice of the status, if that
// has any such remedy. One vbucket doesn't show what has to be done first, or what would be
// refused.
func deferTo(e *cluster.Explanation, ofStatus []cluster.Remedy) {
	isClusterWide := func(r cluster.Remedy) bool { return slices.Contains(clusterWide, r.Kind) }
	if !slices.ContainsFunc(ofStatus, isClusterWide) {
		return
	}
	for i, finding := range e.Findings {
		if slices.ContainsFunc(finding.Remedies, isClusterWide) {
			e.Findings[i].Remedies = slices.Clone(ofStatus)
		}
	}
}

// ask fetches the state of a node's copy of a vbucket, and of the DCP stream that feeds the copy.
// It reads the copy's state on a separate connection, so that it doesn't queue behind other
// requests.
func (in *Inspector) ask(ctx context.Context, bucket, node string, vb uint16) (cluster.ExplainedCopy, error) {
	explainedCopy := cluster.ExplainedCopy{Node: node}
	output, err := enginecmd.Ask(ctx, in.Engines, explainTimeout, node, bucket, enginecmd.ReadCopy{VB: vb})
	explainedCopy.State = output.State.String()
	explainedCopy.Seqno = output.High
	explainedCopy.Persisted = output.Persisted
	for _, entry := range output.History {
		explainedCopy.History = append(explainedCopy.History, cluster.HistoryBranch{
			UUID: fmt.Sprintf("%x", entry.UUID), Seqno: entry.Seqno,
		})
	}
	if engineconn.WithoutBucket(err) {
		return explainedCopy, errNoBucketThere
	}
	if err != nil {
		return explainedCopy, err
	}
	if stream, err := in.Workers.Replication(ctx, explainTimeout, bucket, node, vb); err == nil && stream.Producer+stream.Wanted != "" {
		explainedCopy.Stream = &cluster.ExplainedStream{
			From: stream.Wanted, Live: stream.Producer != "", Problem: stream.Problem, RetryAt: stream.RetryAt,
		}
		if explainedCopy.Stream.Live {
			explainedCopy.Stream.From = stream.Producer
		}
	}
	return explainedCopy, nil // the copy's state is useful even without the stream's
}

var errNoBucketThere = errors.New("the node answers, but does not have the bucket, or is still loading it")

// causeText returns the text of an error without the name of the node.
func causeText(err error) string {
	causes := cluster.Causes(err)
	if len(causes) == 0 {
		return "no answer"
	}
	return causes[len(causes)-1]
}

// Roles of a [cluster.ExplainedCopy].
const (
	roleActive  = "active"
	roleReplica = "replica"
)

func roleIn(chain vbmap.Chain, node string) string {
	switch slices.Index(chain, node) {
	case -1:
		return ""
	case 0:
		return roleActive
	}
	return roleReplica
}

// vbucketFacts is everything known about one vbucket. The findings are derived from these facts,
// without querying any node.
type vbucketFacts struct {
	doc store.BucketDoc
	vb  uint16
	// copies are the vbucket's copies, as reported by the nodes.
	copies []cluster.ExplainedCopy
	// failedOver names the members that are failed over, and active names all other members.
	active, failedOver []string
	// problems are those of the whole cluster.
	problems problems.List
	// hold is why the manager refuses to change the whole bucket.
	hold    error
	manager orchestrator.View
	// maintenance means that the janitor does not run by itself.
	maintenance bool
}

// targetOf returns a rebalance's target chain for vb, or nil if the current map already
// has that chain.
func targetOf(doc store.BucketDoc, vb uint16) vbmap.Chain {
	if int(vb) >= len(doc.Target) || doc.Target[vb].Equal(doc.Map[vb]) {
		return nil
	}
	return doc.Target[vb]
}

func (f *vbucketFacts) explain() *cluster.Explanation {
	e := &cluster.Explanation{Bucket: f.doc.Name, VB: f.vb, Chain: f.doc.Map[f.vb], Target: targetOf(f.doc, f.vb)}
	for i := range f.copies {
		f.copies[i].Role, f.copies[i].Next = roleIn(e.Chain, f.copies[i].Node), roleIn(e.Target, f.copies[i].Node)
	}
	active := f.copyOn(e.Chain.Active())
	e.Served = active != nil && active.State == mcbp.VBucketActive.String()
	for _, c := range f.copies {
		if e.Served && c.Error == "" && active.Seqno > c.Seqno {
			c.Behind = active.Seqno - c.Seqno
		}
		if c.Role+c.Next != "" || copyExists(c) || (slices.Contains(f.failedOver, c.Node) && c.Error != "") {
			e.Copies = append(e.Copies, c)
		}
	}
	if run := f.manager.Running; run != nil {
		for _, m := range run.Progress.InFlight {
			if m.Bucket == e.Bucket && m.VB == e.VB {
				e.Move = &m
			}
		}
	}
	for _, find := range []func(*cluster.Explanation) []cluster.Finding{
		f.explainHeld, f.explainSilent, f.explainActiveNode, f.explainStates, f.explainStreams, f.explainDiverged,
		f.explainMissingReplicas, f.explainMoves,
	} {
		e.Findings = append(e.Findings, find(e)...)
	}
	return e
}

// copyExists reports whether the node has a copy.
func copyExists(c cluster.ExplainedCopy) bool {
	return c.State != "" && c.State != mcbp.VBucketMissing.String()
}

// copyOn returns the vbucket's copy on node.
func (f *vbucketFacts) copyOn(node string) *cluster.ExplainedCopy {
	i := slices.IndexFunc(f.copies, func(c cluster.ExplainedCopy) bool { return c.Node == node })
	if i < 0 {
		return nil
	}
	return &f.copies[i]
}

// dropRepeated keeps only the first of several equal remedies.
func dropRepeated(e *cluster.Explanation) {
	output := map[string]bool{}
	for i := range e.Findings {
		e.Findings[i].Remedies = slices.DeleteFunc(e.Findings[i].Remedies, func(r cluster.Remedy) bool {
			what := cmp.Or(r.Command, r.Text)
			repeated := output[what]
			output[what] = true
			return repeated
		})
	}
}

// explainHeld says why the janitor doesn't repair the vbucket, if it doesn't. The manager may
// refuse to change the whole bucket, the janitor may have found no safe repair, or the vbucket may
// be lost.
func (f *vbucketFacts) explainHeld(e *cluster.Explanation) (found []cluster.Finding) {
	if f.hold != nil {
		finding := cluster.Finding{Code: cluster.FoundBucketHeld, Text: "The whole bucket is left alone: " + f.hold.Error()}
		var unconfirmed *cluster.StoreUnconfirmedError
		var exchanged *cluster.ExchangedNodesError
		switch {
		case errors.As(f.hold, new(*cluster.StoreOlderError)):
			finding.Remedies = problems.Remedies(cluster.ProblemHold, advice.StoreOlder(e.Bucket))
		case errors.As(f.hold, &exchanged):
			finding.Remedies = problems.Remedies(cluster.ProblemHold, advice.Exchanged(exchanged.Addrs))
		case errors.As(f.hold, &unconfirmed):
			finding.Remedies = problems.Remedies(cluster.ProblemHold,
				advice.Silent(unconfirmed.Nodes), advice.StoreUnconfirmed(e.Bucket, unconfirmed.Nodes))
		}
		found = append(found, finding)
	}
	why := f.manager.Repairs[e.Bucket].Bucket.Held[e.VB]
	switch {
	case why != nil && !wasRecreated(f.doc, e.VB, why):
		found = append(found, cluster.Finding{Code: cluster.FoundHeld, Text: sentence(why.Error()), Remedies: f.releaseAdvice(why)})
	case e.Chain.Active() == vbmap.Undefined:
		found = append(found, cluster.Finding{
			Code: cluster.FoundLost, Text: "The map has no active for this vbucket: clients can neither read nor write it.",
			Remedies: recoverLost(f.failedOver),
		})
	}
	return found
}

// releaseAdvice says what an operator can do about a vbucket that the janitor has left unrepaired
// for the given reason.
func (f *vbucketFacts) releaseAdvice(why error) []cluster.Remedy {
	var (
		waiting  *cluster.WaitingForNodes
		history  *cluster.HistoryNeeded
		unknown  *cluster.UnknownVBucket
		conflict *cluster.Conflict
		orphaned *cluster.OrphanedData
		half     *cluster.HalfBuilt
	)
	switch {
	case errors.As(why, &waiting):
		return reach(waiting.Nodes)
	case errors.As(why, &history):
		return reach(history.Nodes)
	case errors.As(why, &unknown):
		return reach(unknown.Nodes)
	case errors.As(why, &conflict):
		ways := make([]advice.Advice, len(conflict.Copies))
		for i, kept := range conflict.Copies {
			ways[i] = advice.Conflict(conflict.Bucket, conflict.VB, kept.Node, kept.HighSeqno)
		}
		return problems.Remedies(cluster.ProblemHeldVBuckets, ways...)
	case errors.As(why, &half):
		fullest := half.Nodes[0]
		if copies := f.fullestFirst(half.Nodes); len(copies) > 0 {
			fullest = copies[0].Node
		}
		return problems.Remedies(cluster.ProblemHeldVBuckets, advice.Incomplete(f.doc.Name, f.vb, fullest))
	case errors.As(why, &orphaned):
		return f.chooseAmong(orphaned.Nodes)
	}
	return recoverLost(f.failedOver)
}

// chooseAmong returns the advice for a vbucket whose data is only on the given nodes, which are
// outside its chain. The advice offers each of their copies for promotion, starting with the copy
// that has the highest seqno.
func (f *vbucketFacts) chooseAmong(nodes []string) (ways []cluster.Remedy) {
	if len(f.doc.Map[f.vb].Members()) > 0 {
		ways = []cluster.Remedy{{Kind: cluster.ProblemHeldVBuckets, Text: "Start the nodes of its chain with the files that they had"}}
	}
	for _, kept := range f.fullestFirst(nodes) {
		ways = append(ways, problems.Remedy(cluster.ProblemHeldVBuckets, advice.Conflict(f.doc.Name, f.vb, kept.Node, kept.Seqno)))
	}
	return ways
}

// fullestFirst returns the copies on the given nodes, sorted by descending seqno.
func (f *vbucketFacts) fullestFirst(nodes []string) []cluster.ExplainedCopy {
	copies := slices.DeleteFunc(slices.Clone(f.copies), func(c cluster.ExplainedCopy) bool { return !slices.Contains(nodes, c.Node) })
	slices.SortStableFunc(copies, func(a, b cluster.ExplainedCopy) int { return cmp.Compare(b.Seqno, a.Seqno) })
	return copies
}

// reach is the remedy for nodes that don't answer, until the status knows whether they are down.
func reach(nodes []string) []cluster.Remedy {
	return problems.Remedies(cluster.ProblemOutage, advice.Silent(nodes))
}

// explainSilent finds nodes that should have a copy, but did not report it.
func (f *vbucketFacts) explainSilent(e *cluster.Explanation) (found []cluster.Finding) {
	var silent []string
	others := false
	for _, c := range e.Copies {
		if c.Error != "" && c.Role+c.Next != "" {
			silent = append(silent, c.Node)
		}
		others = others || (c.Role != "" && copyExists(c))
	}
	for _, c := range e.Copies {
		if !slices.Contains(silent, c.Node) {
			continue
		}
		finding := cluster.Finding{
			Code: cluster.FoundSilent, Text: fmt.Sprintf("%s did not report on its copy: %s.", c.Node, strings.TrimSuffix(c.Error, ".")),
		}
		switch {
		case c.Role != roleActive:
		case others:
			finding.Text += " It has the active, so clients can neither read nor write this vbucket."
		default:
			finding.Text += " No other copy answers: without this node, the vbucket's documents are lost."
		}
		finding.Remedies = reach(silent)
		found = append(found, finding)
	}
	return found
}

// explainActiveNode returns the problems with which the active's node turns clients away, although
// it answers the manager.
func (f *vbucketFacts) explainActiveNode(e *cluster.Explanation) (found []cluster.Finding) {
	for _, p := range f.problems {
		isFenced := p.Kind == cluster.ProblemFenced && p.Bucket == e.Bucket
		turnsAway := isFenced || p.Kind == cluster.ProblemFull || (p.IsOfClients && !p.IsManagement)
		if turnsAway && slices.Contains(p.Nodes, e.Chain.Active()) {
			found = append(found, cluster.Finding{Code: cluster.FoundNodeProblem, Text: p.Text + ".", Remedies: p.Remedies})
		}
	}
	return found
}

// explainStates reports the copies whose state doesn't match their role in the map. It reports
// nothing while the vbucket is moving, because such mismatches are normal then.
func (f *vbucketFacts) explainStates(e *cluster.Explanation) (found []cluster.Finding) {
	if e.Move != nil {
		return nil
	}
	for _, c := range e.Copies {
		text := ""
		switch {
		case c.Error != "" || c.State == c.Role:
		case c.Role != "":
			text = fmt.Sprintf("%s should have the %s, but its copy is %s.", c.Node, c.Role, c.State)
		case c.State == mcbp.VBucketActive.String():
			text = fmt.Sprintf("%s has an active copy too, which no map shows.", c.Node)
		}
		if text != "" {
			found = append(found, cluster.Finding{Code: cluster.FoundState, Text: text, Remedies: f.repairAdvice()})
		}
	}
	return found
}

// repairAdvice returns advice on how to get the janitor to repair the vbucket. It returns nothing
// if the janitor deliberately leaves the vbucket or its whole bucket unchanged, because another run
// wouldn't help.
func (f *vbucketFacts) repairAdvice() []cluster.Remedy {
	if f.hold != nil || f.manager.Repairs[f.doc.Name].Bucket.Held[f.vb] != nil {
		return nil
	}
	if f.manager.State != cluster.Idle {
		text := fmt.Sprintf("The janitor will repair this automatically once the manager is idle (now: %s)", f.manager.State)
		return []cluster.Remedy{{Text: text, Kind: cluster.ProblemRepair}}
	}
	if f.maintenance {
		return problems.Remedies(cluster.ProblemMaintenance, advice.WrongInMaintenance()...)
	}
	return problems.Remedies(cluster.ProblemRepair, advice.Wrong())
}

// explainStreams finds replicas that get no changes.
func (f *vbucketFacts) explainStreams(e *cluster.Explanation) (found []cluster.Finding) {
	for _, c := range e.Copies {
		if e.Move != nil || !e.Served || c.Role != roleReplica || c.State != roleReplica || (c.Stream != nil && c.Stream.Live) {
			continue
		}
		text := fmt.Sprintf("%s gets no changes from %s", c.Node, e.Chain.Active())
		if c.Stream != nil && c.Stream.Problem != "" {
			text += ": " + strings.TrimSuffix(c.Stream.Problem, ".")
		}
		found = append(found, cluster.Finding{Code: cluster.FoundNoStream, Text: text + ".", Remedies: f.repairAdvice()})
	}
	return found
}

// explainDiverged reports the copies that no chain needs, but that the janitor keeps because they
// have changes that the active lacks.
func (f *vbucketFacts) explainDiverged(e *cluster.Explanation) (found []cluster.Finding) {
	for _, c := range f.manager.Repairs[e.Bucket].Bucket.KeptChanges {
		if c.VB != e.VB {
			continue
		}
		ways := problems.Remedies(cluster.ProblemDiverged, advice.Diverged(c.Node), advice.DivergedVBucket(e.Bucket, e.VB, c.Node))
		if c.Changes > c.Missing { // the advice that loses the least comes first
			slices.Reverse(ways)
		}
		found = append(found, cluster.Finding{Code: cluster.FoundDiverged, Remedies: ways, Text: fmt.Sprintf(
			"%s has a copy that no chain needs, with up to %d changes that the active lacks. "+
				"The active has up to %d changes that this copy lacks. "+
				"The copy is kept, and no rebalance overwrites it.",
			c.Node, c.Changes, c.Missing,
		)})
	}
	return found
}

// explainMissingReplicas finds out why there are too few replicas.
func (f *vbucketFacts) explainMissingReplicas(e *cluster.Explanation) []cluster.Finding {
	has, wants := len(e.Chain.Replicas()), f.doc.Replicas
	if has >= wants || e.Chain.Active() == vbmap.Undefined {
		return nil
	}
	finding := cluster.Finding{Code: cluster.FoundShort, Text: fmt.Sprintf("It has %d of %d replicas.", has, wants)}
	if len(f.active) > len(e.Chain.Members()) {
		finding.Remedies = []cluster.Remedy{buildReplicas()}
	} else {
		finding.Text += " There is no node left to hold another replica."
		finding.Remedies = []cluster.Remedy{findNode(f.failedOver)}
	}
	return []cluster.Finding{finding}
}

// explainMoves explains whether and why a rebalance moves the vbucket. It always returns a finding.
func (f *vbucketFacts) explainMoves(e *cluster.Explanation) []cluster.Finding {
	run := f.manager.Running
	switch {
	case e.Move != nil:
		return []cluster.Finding{f.moving(e)}
	case run != nil:
		return []cluster.Finding{f.explainWaiting(e, run.Progress)}
	case e.Target != nil:
		return []cluster.Finding{f.explainUnmoved(e)}
	}
	next := problems.ToBalance()
	finding := cluster.Finding{Code: cluster.FoundInPlace, Text: "No rebalance is running, and none has left its move unfinished."}
	if e.Served && len(e.Findings) == 0 {
		finding.Text = "The vbucket is where it should be: no rebalance is running, and none has left its move unfinished."
	}
	if done := f.manager.Reports; len(done) > 0 && done[0].Outcome != cluster.Complete && done[0].Outcome != cluster.Partial {
		finding.Text = fmt.Sprintf("Rebalance %s ended as %s, and the next one may move the vbucket.", done[0].ID, done[0].Outcome)
		finding.Remedies = next
	}
	if joined := lists.Exclude(f.active, f.doc.Servers...); len(joined) > 0 {
		finding.Text += fmt.Sprintf(" %s will get a share of the bucket in the next rebalance.", advice.And(joined))
		finding.Remedies = next
	}
	return []cluster.Finding{finding}
}

func (f *vbucketFacts) moving(e *cluster.Explanation) cluster.Finding {
	m := e.Move
	step := cmp.Or(string(m.Step), "before the first")
	finding := cluster.Finding{
		Code: cluster.FoundMoving, Text: fmt.Sprintf("It is being moved to %v, and is at the step %s", e.Target, step),
	}
	if m.WaitingFor != "" {
		finding.Text += ", waiting for " + m.WaitingFor
	}
	finding.Text += "."
	switch m.Step {
	case "", cluster.StepFiles, cluster.StepReplica, cluster.StepStream, cluster.StepBackfill,
		cluster.StepPersist, cluster.StepTopology, cluster.StepBarrier, cluster.StepVerify:
		finding.Remedies = problems.Remedies(cluster.ProblemMoves, advice.Moving(e.Bucket, e.VB))
	}
	return finding
}

// explainWaiting explains why a running rebalance does not move the vbucket now.
func (f *vbucketFacts) explainWaiting(e *cluster.Explanation, p cluster.Progress) cluster.Finding {
	switch {
	case p.Bucket != e.Bucket && e.Target == nil:
		text := "The running rebalance has not started on its first bucket yet."
		if p.Bucket != "" {
			text = fmt.Sprintf("The running rebalance is busy with the bucket %s, number %d of %d, and is not moving this vbucket now.",
				p.Bucket, p.BucketNumber, p.Buckets)
		}
		return cluster.Finding{Code: cluster.FoundInPlace, Text: text}
	case e.Target == nil:
		return cluster.Finding{
			Code: cluster.FoundInPlace, Text: "The running rebalance leaves this vbucket where it is, or has moved it already.",
		}
	}
	text := fmt.Sprintf("It will move to %v, but its turn has not come: %d of %d moves are done", e.Target, p.MovesDone, p.MovesPlanned)
	finding := cluster.Finding{Code: cluster.FoundWaiting, Text: text}
	nodes, busy := lists.Union(e.Chain.Members(), e.Target.Members()), 0
	for _, m := range p.InFlight {
		if slices.Contains(nodes, m.From) || slices.Contains(nodes, m.To) {
			busy++
		}
	}
	if busy > 0 {
		finding.Text += fmt.Sprintf(", and its nodes are busy with %d of the running moves", busy)
	}
	finding.Text += "."
	switch p.State {
	case cluster.Paused:
		finding.Text += " The rebalance is paused."
		finding.Remedies = problems.Remedies(cluster.ProblemPaused, advice.Paused())
	case cluster.Stopping:
		finding.Text += " The rebalance is being stopped, so the vbucket will not move."
	}
	return finding
}

// explainUnmoved explains why a rebalance did not move the vbucket.
func (f *vbucketFacts) explainUnmoved(e *cluster.Explanation) cluster.Finding {
	finding := cluster.Finding{
		Code: cluster.FoundUnmoved, Text: fmt.Sprintf("An earlier rebalance planned to move it to %v", e.Target),
		Remedies: []cluster.Remedy{problems.Doing(cluster.ActionRebalance, cluster.ProblemUnfinished, advice.Unfinished())},
	}
	if len(f.manager.Reports) > 0 {
		last := &f.manager.Reports[0]
		finding.Text = fmt.Sprintf("Rebalance %s planned to move it to %v, but ended as %s", last.ID, e.Target, last.Outcome)
		why := last.Cause
		for _, b := range last.Buckets {
			for _, v := range b.VBuckets {
				if b.Name == e.Bucket && v.VB == e.VB && len(v.Cause) > 0 {
					why = v.Cause
				}
			}
		}
		if len(why) > 0 {
			finding.Text += ": " + strings.Join(why, ": ")
		}
	}
	finding.Text += "."
	if retry := f.manager.Retry; retry != nil {
		finding.Text += " The rebalance will be retried automatically."
	}
	return finding
}

// sentence turns the text of an error into a sentence.
func sentence(text string) string {
	return strings.ToUpper(text[:1]) + strings.TrimSuffix(text[1:], ".") + "."
}
