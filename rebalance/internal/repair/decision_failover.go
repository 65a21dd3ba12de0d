package repair

import (
	"cmp"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// FailoverCase describes one vbucket during a failover, and is the input of [DecideFailover]. The
// surviving nodes have reported their copies after their streams from the failed-over nodes had
// ended.
type FailoverCase struct {
	Case
	// AllowUnsafe accepts any loss of data.
	AllowUnsafe bool
	// RiskDurable allows a failover that may lose the latest durable writes. One of the surviving
	// copies must still have kept up with the active until it was last checked.
	RiskDurable bool
	// Emptied means that the failed-over nodes are proven to have lost their copies, so waiting for
	// them can't save any data. The best survivor then takes over, even if it lacks changes. If
	// there is no survivor, the vbucket is recreated empty.
	Emptied bool
	// HasNoDisk means that the bucket is ephemeral and the active's engine has exited, so the
	// active can't return with its data.
	HasNoDisk bool
	// WasEmpty means that the active was still empty a few seconds before it was lost, so the
	// vbucket has no older documents.
	WasEmpty bool
	// Fed has the survivors that still replicate the vbucket from a failed-over node, although the
	// failover should have ended those streams. It maps each such survivor to the node that it
	// replicates from.
	Fed map[string]string
	// Lacks and Endangered describe two ways in which the failover could lose acknowledged writes.
	// Each is nil if there is no such risk.
	//
	// Lacks is set if some writes may be missing from every surviving copy: see
	// insync.Tracker.Lacks.
	//
	// Endangered is set if a surviving active has yet to commit durable writes that the previous
	// active may have acknowledged. The engine may abort those writes if the failover leaves too
	// few copies for a majority: see insync.Tracker.Endangered.
	Lacks, Endangered *cluster.PossibleLoss
}

// FailoverDecision is what to do with one vbucket.
type FailoverDecision struct {
	Decision
	// Promoted means that there is a new active.
	Promoted bool
	// Overruled means that no copy has the data of all others, and one was chosen anyway.
	Overruled bool
	// HalfBuilt means that the new active was still receiving its first snapshot, and may lack
	// documents of any age. It was promoted because no copy has more data.
	HalfBuilt bool
	// Lost means that no copy is left. The chain is empty.
	Lost bool
}

// DecideFailover is like [Decide], but also removes the failed-over nodes from the vbucket's chain.
// The chain keeps its number of slots. DecideFailover never deletes a copy.
//
// If the failover could lose more data than the [FailoverCase] allows, the vbucket and its chain
// stay unchanged. The decision's [Hold] gives the reason.
func DecideFailover(c FailoverCase) FailoverDecision {
	decision, hold := decideFailover(c)
	if hold != nil {
		return FailoverDecision{VB: c.VB, Hold: hold, Chain: c.Chain.Clone()}
	}
	decision.VB = c.VB
	decision.Promoted = decision.Chain.Active() != c.Chain.Active() && !decision.Lost
	decision.Actions = slices.DeleteFunc(decision.Actions, func(a Action) bool { return a.State == mcbp.VBucketMissing })
	return decision
}

func decideFailover(c FailoverCase) (FailoverDecision, *Hold) {
	if !c.isAffected() {
		return FailoverDecision{}, &Hold{Why: NotConcerned}
	}
	// An interrupted move may already have made a survivor active, which must then stay so.
	isTakenOver := len(newView(c.Case).inState(mcbp.VBucketActive)) > 0
	if hold := c.awaitsActive(); hold != nil && !isTakenOver {
		return FailoverDecision{}, hold
	}
	if c.Endangered != nil && !c.AllowUnsafe {
		return FailoverDecision{}, &Hold{Why: Incomplete, Nodes: c.Chain[:1], Since: c.Endangered.Since}
	}
	if c.FastForward == nil {
		serving := c.isServing()
		c.Unneeded = lists.Keep(c.Chain.Members(), func(node string) bool {
			mayBeBest := c.Emptied && c.Lacks != nil
			return (c.Gaps[node].Excluded && !mayBeBest) || (serving && node != c.Chain.Active())
		})
	}
	v := newView(c.Case)
	for _, node := range v.members() {
		if producer := c.Fed[node]; producer != vbmap.Undefined {
			return FailoverDecision{}, &Hold{Why: StillFed, Nodes: []string{node, producer}}
		}
	}
	survivors := v.chain.Members()
	accepted := c.Lacks == nil || c.AllowUnsafe || c.Emptied || (c.RiskDurable && c.Lacks.InSync)
	// Only report that the survivors may lack changes if all of them have answered. One that hasn't
	// answered may have all the changes. In that case, the code below holds the vbucket with the
	// reason NoAnswer.
	if !accepted && len(survivors) > 0 && len(v.silentNodes(survivors)) == 0 && !c.isServing() {
		return FailoverDecision{}, &Hold{Why: Incomplete, Nodes: sorted(survivors), Since: c.Lacks.Since}
	}
	if len(c.Unfenced) > 0 || len(v.silentNodes(v.members())) > 0 || len(v.inState(mcbp.VBucketActive)) > 0 {
		// Either the vbucket has to be held, or a survivor is already active. Decide handles both.
		decision := Decide(c.Case)
		return FailoverDecision{Decision: decision}, decision.Hold
	}
	// Servers outside the chain only have to answer if a move may have been running, because only a
	// move could have made one of their copies active, or sent it the last writes. An unfinished
	// move always leaves a fast-forward chain behind, so without that chain these servers don't
	// matter.
	if silent := v.silentNodes(v.servers); c.FastForward != nil && len(silent) > 0 {
		return FailoverDecision{}, &Hold{Why: NoAnswer, Nodes: silent}
	}
	return v.replaceActive(c)
}

// isAffected reports whether the chain names a node that is failed over.
func (c FailoverCase) isAffected() bool { return slices.ContainsFunc(c.FailedOver, c.Chain.Contains) }

// isServing reports whether the vbucket has a healthy active. That is so if the map's active isn't
// being failed over, really is in the active state, and isn't suspected of missing any changes.
func (c FailoverCase) isServing() bool {
	active := c.Chain.Active()
	_, incomplete := c.Gaps[active]
	return !incomplete && c.Copies[active].State == mcbp.VBucketActive && !slices.Contains(c.FailedOver, active)
}

// replaceActive chooses the new active. The caller must have checked that no survivor is active,
// and that no required answer from a survivor is missing.
func (v *view) replaceActive(c FailoverCase) (FailoverDecision, *Hold) {
	members := lists.Keep(v.members(), func(node string) bool { return v.copies[node].exists() })
	holders := v.withData(v.servers)
	candidates := v.withData(members)
	switch {
	case len(holders) == 0 && len(v.halfBuiltNodes()) > 0:
		return v.promoteHalfBuilt(c)
	case len(candidates) == 0 && len(holders) > 0:
		return v.declareLost(c.AllowUnsafe, &Hold{Why: OrphanedData, Nodes: sorted(holders)})
	case len(members) == 0 && c.Emptied && len(v.servers) > 0:
		return v.recreate()
	case len(members) == 0:
		return v.declareLost(c.AllowUnsafe, &Hold{Why: NoData})
	case len(candidates) == 0: // an empty vbucket
		decision, hold := v.apply(members[0], v.chainWithActive(members[0]))
		return FailoverDecision{Decision: decision}, hold
	}
	best, hold := v.pickMember(candidates, holders)
	if best != vbmap.Undefined {
		best, hold = v.preferGood(best, lists.Union(candidates, []string{best}))
	}
	if best != vbmap.Undefined && hold == nil {
		if heir, wait := v.withRightClock(best, candidates); !wait.isForWrongCopy() || !c.acceptsWrongCopy() {
			best, hold = heir, wait
		}
	}
	switch {
	case hold != nil:
		return FailoverDecision{}, hold
	case best != vbmap.Undefined:
		decision, hold := v.apply(best, v.chainWithActive(best))
		return FailoverDecision{Decision: decision}, hold
	case !c.AllowUnsafe:
		return FailoverDecision{}, v.conflict(lists.Union(candidates, holders)...)
	}
	return v.chooseDespiteConflict(candidates)
}

// recreate creates an empty active for a vbucket whose copies are all gone. The vbucket's number
// chooses the server, which spreads the recreated vbuckets evenly. All servers must have answered,
// because any of them might have a leftover copy with data.
func (v *view) recreate() (FailoverDecision, *Hold) {
	if silent := v.silentNodes(v.servers); len(silent) > 0 {
		return FailoverDecision{}, &Hold{Why: NoAnswer, Nodes: silent}
	}
	active := v.servers[int(v.vb)%len(v.servers)]
	decision, hold := v.apply(active, v.chainWithActive(active))
	return FailoverDecision{Decision: decision}, hold
}

// promoteHalfBuilt decides on a vbucket whose surviving copies were all still receiving their first
// snapshot. It promotes the copy that has received the most, if that is safe or the caller accepts
// the loss.
func (v *view) promoteHalfBuilt(c FailoverCase) (FailoverDecision, *Hold) {
	half := v.halfBuiltNodes()
	best := v.mostAdvanced(half)
	// An incomplete snapshot may lack documents of any age, but a failover may only lose recent
	// writes. So require that the vbucket was still empty a few seconds before the failure. Being
	// in sync at the last poll isn't enough, because the copy may have been rolled back to zero
	// since.
	safe := c.WasEmpty && c.Lacks == nil && v.inSync(best)
	if !safe && !c.AllowUnsafe && !c.Emptied {
		return FailoverDecision{}, &Hold{Why: HalfBuilt, Nodes: sorted(half)}
	}
	decision, hold := v.apply(best, v.chainWithActive(best))
	return FailoverDecision{Decision: decision, HalfBuilt: !safe}, hold
}

// declareLost empties the chain of a vbucket that has no usable copy left. If the caller doesn't
// allow an unsafe failover, it instead returns the given [Hold], which leaves the vbucket
// unchanged.
func (v *view) declareLost(unsafe bool, hold *Hold) (FailoverDecision, *Hold) {
	if !unsafe {
		return FailoverDecision{}, hold
	}
	return FailoverDecision{Chain: vbmap.Chain{}.Aligned(len(v.chain)), Lost: true}, nil
}

// chooseDespiteConflict promotes the most advanced candidate, although no copy has the data of all
// others. Copies with data that the new active lacks are left out of the chain, because as replicas
// they would be rolled back. Outside the chain they keep their data.
func (v *view) chooseDespiteConflict(candidates []string) (FailoverDecision, *Hold) {
	best := v.mostAdvanced(candidates)
	chain := vbmap.Chain{best}
	for _, node := range v.chain.Without(best).Members() {
		if contains(v.copies[best], v.copies[node]) == yes {
			chain = append(chain, node)
		}
	}
	decision, hold := v.apply(best, chain.Aligned(len(v.chain)))
	return FailoverDecision{Decision: decision, Overruled: true}, hold
}

// mostAdvanced returns the node whose copy has the latest durable write. In a tie, it prefers the
// copy whose last complete snapshot ends later, then the one with the higher seqno, and then the
// node that is listed first.
func (v *view) mostAdvanced(nodes []string) string {
	return slices.MaxFunc(nodes, func(x, y string) int {
		a, b := v.copies[x], v.copies[y]
		return cmp.Or(cmp.Compare(a.HighPrepared, b.HighPrepared),
			cmp.Compare(a.completeSeqno(), b.completeSeqno()), cmp.Compare(a.HighSeqno, b.HighSeqno))
	})
}

// ReadmitCase describes one vbucket when the bucket is joined by nodes that may still have old
// copies, such as nodes that are added back after a failover.
type ReadmitCase struct {
	Chain vbmap.Chain
	// Joining are the nodes that join, in order of preference.
	Joining []string
	// Copies has the copies of the chain's active and of the joining nodes.
	Copies map[string]Copy
	// Finding is as in [Case].
	Finding findings.Finding
}

// Readmit fills the empty slots in a vbucket's chain with joining nodes that still have an old
// copy, and returns the new chain. These copies become replicas, and resume where they left off.
// Call Readmit before the next [Decide], which may delete them for being in no chain.
//
// An old copy is not reused in these cases:
//   - It has data that the active lacks.
//   - It can't safely catch up: see decision_stale.go.
//   - It is mentioned in c.Finding, the record of copies that differ or are unreadable.
//
// If the whole chain is empty, the old copy that has the data of all the others becomes the active.
func Readmit(c ReadmitCase) (vbmap.Chain, *Hold) {
	v := &view{chain: c.Chain, servers: c.Joining, copies: c.Copies, finding: c.Finding}
	returning := v.withData(lists.Exclude(c.Joining, c.Chain...))
	active := c.Chain.Active()
	if len(c.Chain.Members()) == 0 && len(returning) > 0 {
		best, hold := v.pick(returning, returning)
		if hold != nil || best == vbmap.Undefined {
			return c.Chain, hold
		}
		active = best
	} else if c.Copies[active].State != mcbp.VBucketActive {
		return c.Chain, nil // the vbucket has to be repaired first
	}
	members := lists.Union(c.Chain.Members(), vbmap.Chain{active}.Members())
	empty := lists.Keep(c.Joining, func(node string) bool { return c.Copies[node].exists() && c.Copies[node].HighSeqno == 0 })
	for _, node := range lists.Exclude(slices.Concat(returning, empty), members...) {
		if len(members) >= len(c.Chain) {
			break
		}
		switch contains(c.Copies[active], c.Copies[node]) {
		case yes:
			stale, hold := v.staleNodes(active, []string{node})
			if hold != nil {
				return c.Chain, hold
			}
			if len(stale) == 0 && !c.Finding.Names(node) && canFollow(c.Copies[active], c.Copies[node]) {
				members = append(members, node)
			}
		case unread:
			return c.Chain, v.needHistory([]string{active, node})
		case no:
		}
	}
	return vbmap.Chain(members).Aligned(len(c.Chain)), nil
}

// canFollow reports whether an old copy may become a replica of the given active. It may not if it
// has durable writes that the active lacks.
//
// Even uncommitted writes count, because in a replica they look like successful writes whose
// commits have yet to arrive.
func canFollow(active, old Copy) bool {
	old.State = mcbp.VBucketReplica
	return !lacksDurable(active, old)
}
