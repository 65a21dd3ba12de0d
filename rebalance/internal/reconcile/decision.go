package reconcile

import (
	"errors"
	"fmt"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/conditions"
	"github.com/shearpin/shearpin/rebalance/internal/diverged"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// decision proposes all steps that are safe now, most urgent first, and picks the first that hasn't
// failed recently. So a step that keeps failing only blocks the steps that depend on it.
type decision struct {
	Facts
	memory  *Machine
	members []member

	result cluster.Reconciliation
	step   *Step
}

func (d *decision) decide() {
	unmet := conditions.Reasons(conditions.Unmet(d.Status, cluster.Healthy, cluster.Balanced))
	differing := d.names(func(m member) bool { return m.Node != m.wanted || !m.isActive })
	d.reportDamage()
	switch {
	case len(unmet)+len(differing)+len(d.missing()) == 0 && !d.Unannounced:
		d.result.Converged = d.result.Loss == nil
	case d.Maintenance != nil:
		d.waitf("a maintenance window is open")
	case d.State == cluster.Idle:
		d.proposeSteps()
	}
	d.result.Waiting = lists.Union(d.result.Waiting, unmet)
}

func (d *decision) proposeSteps() {
	if moving := d.names(member.hasNewAddress); moving != nil {
		d.propose(Step{Kind: Move, Nodes: moving})
	}
	if d.Unannounced {
		d.propose(Step{Kind: Announce})
	}
	if lost := d.names(d.needsFailover); lost != nil {
		d.propose(Step{Kind: Failover, Nodes: lost})
	}
	for _, name := range d.names(member.hasNewSettings) {
		d.propose(Step{Kind: Edit, Nodes: []string{name}})
	}
	for _, node := range d.missing() {
		if other := d.memberAt(node.Addr); other != "" {
			d.waitf("%s can't be added while %s has its address", node.Name, other)
		} else {
			d.propose(Step{Kind: Add, Nodes: []string{node.Name}})
		}
	}
	for _, m := range d.members {
		if !m.isActive && (m.isWanted || m.isNeeded) {
			d.proposeAddBack(m)
		}
	}
	isBalanced := d.proposeRebalance()
	for _, m := range d.members {
		switch {
		case m.isWanted:
		// A failed-over node's old copies are a last resort until the replicas have been rebuilt.
		case !m.isNeeded && (isBalanced || m.isActive || m.isInTheWay):
			d.proposeRemoval(m)
		default:
			d.waitf("%s has yet to leave", m.Name)
		}
	}
}

// needsFailover reports whether m has to be failed over. It returns false for a wanted node that is
// merely down, which is left to automatic failover.
func (d *decision) needsFailover(m member) bool {
	switch {
	case !m.isActive && !m.isNeeded:
		return false
	case m.isWanted:
		isUnfinished := !m.isActive && !m.isReturning && !slices.Contains(d.Awaited, m.Name)
		return d.isReplaced(m) || isUnfinished && m.isDead()
	case !m.isNeeded: // if it can't be removed, it must at least not count when balance is judged
		return d.memory.missingWrites(d.Buckets, m.Name) != "" || d.memory.hasFailed(Remove)
	}
	return m.isDead() || m.hasBadDisk() && (!m.isActive || d.memory.hasFailed(Rebalance))
}

// isReplaced reports whether a member's data is neither at its old address nor at the wanted one.
func (d *decision) isReplaced(m member) bool {
	err := d.memory.refused[m.Name]
	if !errors.As(err, new(*cluster.AnotherEngineError)) && !errors.As(err, new(*cluster.SameEngineError)) {
		return false
	}
	// Without an agent, an engine that has taken over the member's old address is mistaken for the
	// member. But if the new address belongs to a member with data, the caller may just have mixed
	// up two working nodes.
	return m.isDead() || m.isInTheWay && conditions.BucketsOn(d.Status, d.memberAt(m.wanted.Addr)) == nil
}

// proposeAddBack proposes to add m back, if appropriate. Even an unwanted node is added back if it
// still has vbuckets, so that they can be moved.
func (d *decision) proposeAddBack(m member) {
	switch {
	case m.hasNewAddress(), !m.isUp():
		d.waitf("%s is failed over, and has not come back", m.Name)
	case m.isWanted && (m.hasBadDisk() || m.health.Problem == cluster.NodeFlapping):
		d.waitf("%s stays failed over: %s", m.Name, m.health.Reason)
	case m.isWanted && m.isReturning:
		d.waitf("%s will be added back automatically", m.Name)
	case m.isNeeded, !d.mayDiscard(m): // the cluster may need its copies, and adding it back deletes none
		d.propose(Step{Kind: AddBack, Nodes: []string{m.Name}})
	default:
		d.propose(Step{Kind: AddBack, Nodes: []string{m.Name}, Save: []string{m.Name}})
	}
}

func (d *decision) mayDiscard(m member) bool {
	return d.memory.rejoining[m.Name] && d.memory.missingWrites(d.Buckets, m.Name) == ""
}

// proposeRebalance proposes a rebalance if one is needed, but only once all wanted nodes are
// present, so that the cluster doesn't shrink while a replacement is late. It reports whether the
// data is already where it should be.
func (d *decision) proposeRebalance() (isBalanced bool) {
	isUsable := func(m member) bool { return m.isActive && m.isUp() }
	if d.has(func(m member) bool { return m.isNeeded && !isUsable(m) }) || slices.ContainsFunc(d.Buckets, isBlocked) {
		return false
	}
	step := Step{
		Kind: Rebalance, Nodes: d.names(func(m member) bool { return m.isWanted }),
		Leaving: d.names(func(m member) bool { return !m.isWanted && m.isNeeded }),
		Save:    d.names(func(m member) bool { return m.isActive && d.mayDiscard(m) }),
	}
	isPending := func(m member) bool {
		if m.isWanted {
			return !isUsable(m) || m.Node != m.wanted || m.isReturning
		}
		return m.isActive && !m.isNeeded
	}
	switch inTheWay := lists.Intersect(step.Leaving, d.names(func(m member) bool { return m.isInTheWay })); {
	case len(inTheWay) > 0: // a wanted node can only join once this one has left
		step.Leaving = nil // its removal is a step of its own, because the rebalance may find a loss
		step.Nodes = d.names(func(m member) bool { return m.Name != inTheWay[0] && isUsable(m) && (m.isNeeded || m.Node == m.wanted) })
		if step.Nodes == nil {
			d.waitf("no other node can take the data of %s", inTheWay[0])
			return false
		}
	case d.missing() != nil, d.has(isPending):
		return false
	case step.Leaving == nil && !slices.ContainsFunc(d.Buckets, func(b cluster.BucketStatus) bool { return b.Map.Moving > 0 }):
		return true
	}
	d.propose(step)
	return false
}

// isBlocked reports whether a bucket's rebalance would fail, or it is too early to tell.
func isBlocked(b cluster.BucketStatus) bool {
	return b.Hold != "" || b.Checked.IsZero() || b.Map.Planning || slices.ContainsFunc(b.Held, needsChoice)
}

func needsChoice(h cluster.HeldVBucket) bool {
	return h.Kind == cluster.HeldConflict || h.Kind == cluster.HeldOrphaned
}

func (d *decision) proposeRemoval(m member) {
	switch missing := d.memory.missingWrites(d.Buckets, m.Name); {
	case missing != "":
		d.askConsent(fmt.Errorf("%s may have writes that the cluster lacks: %s", m.Name, missing), "RemoveNode")
	case m.isInTheWay, m.isDead():
		d.propose(Step{Kind: Remove, Nodes: []string{m.Name}})
	default:
		d.propose(Step{Kind: Remove, Nodes: []string{m.Name}, Save: []string{m.Name}})
	}
}

// reportDamage reports the losses that no step can avoid.
func (d *decision) reportDamage() {
	for _, b := range d.Buckets {
		if i := slices.IndexFunc(b.Held, needsChoice); i >= 0 {
			d.askConsent(fmt.Errorf("in bucket %q, %s", b.Name, b.Held[i].Reason), "Promote")
		}
		if i := slices.IndexFunc(b.Losses, func(l cluster.PossibleLoss) bool { return l.Emptied }); i >= 0 {
			d.askConsent(fmt.Errorf("in bucket %q, %s", b.Name, b.Losses[i]), "AcknowledgeLosses")
		}
	}
}

// propose selects step, unless another step has been selected or step has failed recently. It
// reports the step's last failure even during a retry, so that the result doesn't flicker.
func (d *decision) propose(step Step) {
	last := d.memory.failures[step.key()]
	if d.step == nil && !d.Now.Before(last.retry) {
		d.step = &step
	}
	switch call := consentFor(step.Kind, last.err); {
	case call != "":
		d.askConsent(last.err, call)
	case last.err != nil:
		d.waitf("%s has failed, and will be tried again: %v", step, last.err)
	case d.step.key() == step.key():
		d.waitf("%s has begun", step)
	default:
		d.waitf("%s is due", step)
	}
}

// consentFor returns the call with which an operator can override the refusal in err, or "" if err
// is not a refusal that protects data.
func consentFor(kind Kind, err error) string {
	isDiverged := errors.Is(err, diverged.ErrCannotSave) || errors.As(err, new(*cluster.DivergedCopies))
	unsafe := []cluster.AutoFailoverRefusal{
		cluster.RefusedNoCopy, cluster.RefusedDurableMajority,
		cluster.RefusedIncompleteCopy, cluster.RefusedStaleCopy, cluster.RefusedConflict,
	}
	switch {
	case kind == Failover && slices.Contains(unsafe, cluster.RefusalOf(err)):
		return "Failover with AllowUnsafe"
	case isDiverged && kind == Remove:
		return "RemoveNode"
	case isDiverged:
		return "AddBack with DiscardDiverged"
	case errors.As(err, new(*cluster.LostVBuckets)):
		return "RemoveNode for any failed-over node, and then Rebalance"
	case errors.As(err, new(*cluster.HalfBuilt)):
		return "Promote"
	}
	return ""
}

func (d *decision) askConsent(loss error, call string) {
	d.result.Loss = errors.Join(d.result.Loss, fmt.Errorf("%w; to accept the loss, call %s", loss, call))
}

func (d *decision) waitf(format string, args ...any) {
	d.result.Waiting = append(d.result.Waiting, fmt.Sprintf(format, args...))
}

// missing returns the wanted nodes that aren't members.
func (d *decision) missing() (nodes []cluster.Node) {
	for _, node := range d.Wanted {
		if !d.has(func(m member) bool { return m.Name == node.Name }) {
			nodes = append(nodes, node)
		}
	}
	return nodes
}

func (d *decision) has(matches func(member) bool) bool {
	return slices.ContainsFunc(d.members, matches)
}

func (d *decision) names(matches func(member) bool) (names []string) {
	for _, m := range d.members {
		if matches(m) {
			names = append(names, m.Name)
		}
	}
	return names
}
