// Package reconcile decides which step brings a cluster closer to its wanted nodes.
//
// The steps are the same operations that an operator can run, with all their checks, and never use
// an option that accepts data loss. Nothing is stored, so a new [Machine] can take over at any
// time. The new machine retries failed steps at once, and may ask for consent where its predecessor
// knew that none was needed.
package reconcile

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// Kind is the kind of a [Step].
type Kind string

// The kinds, most urgent first.
const (
	Move      Kind = "change of address"
	Announce  Kind = "announcement of new addresses"
	Failover  Kind = "failover"
	Edit      Kind = "change of settings"
	Add       Kind = "addition"
	AddBack   Kind = "add-back"
	Rebalance Kind = "rebalance"
	Remove    Kind = "removal"
)

// Step is one operation.
type Step struct {
	Kind Kind
	// Nodes are the nodes to change, or those that a rebalance keeps. Edit, Add, AddBack and Remove
	// have exactly one.
	Nodes []string
	// Leaving are the nodes that a rebalance empties and removes.
	Leaving []string
	// Save lists the nodes whose diverged changes must be saved first. A rebalance then discards
	// those changes.
	Save []string
}

func (s Step) String() string {
	if len(s.Nodes) == 0 {
		return "the " + string(s.Kind)
	}
	return fmt.Sprintf("the %s of %s", s.Kind, strings.Join(s.Nodes, ", "))
}

func (s Step) key() string { return fmt.Sprint(s.Kind, s.Nodes, s.Leaving, s.Save) }

// Machine keeps the state that a status doesn't show. The zero value is ready to use.
type Machine struct {
	// situation summarises the state of the nodes. When it changes, earlier failures no longer
	// predict the result of a new attempt.
	situation string
	failures  map[string]failure
	// refused says why nodes could not be given their wanted addresses.
	refused map[string]error
	// unrelated records, for each reported data loss and member, whether the member is known not to
	// have the lost writes.
	unrelated map[lossOn]bool
	// rejoining is the set of members that were absent from a bucket's map, and may still have
	// copies from before they left it.
	rejoining map[string]bool
}

type failure struct {
	kind  Kind
	err   error
	count int
	retry time.Time
}

type lossOn struct {
	node, bucket string
	found        int64
}

// The backoff after a failure doubles up to 32 s. A rebalance is expensive and leaves a report, so
// its backoff grows to about 8 min.
const (
	firstPause         = 2 * time.Second
	doublings          = 4
	rebalanceDoublings = 8
)

// Next returns the state of the reconciliation, and the step to take now, if any. The caller must
// pass the step's result to [Machine.HandleResult].
func (m *Machine) Next(f Facts) (cluster.Reconciliation, *Step) {
	d := decision{Facts: f, memory: m, members: f.members()}
	m.observeSituation(f.Wanted, d.members)
	m.observeCopies(&f, d.members)
	d.decide()
	if d.result.Converged {
		clear(m.failures)
	}
	return d.result, d.step
}

// Result returns the state of the reconciliation after the step that Next has chosen
// for these facts.
func (m *Machine) Result(f Facts, taken Step) cluster.Reconciliation {
	d := decision{Facts: f, memory: m, members: f.members(), step: &taken}
	d.decide()
	return d.result
}

// HandleResult records how a step has ended.
func (m *Machine) HandleResult(step Step, err error, now time.Time) {
	if err == nil {
		delete(m.failures, step.key())
		return
	}
	count, limit := m.failures[step.key()].count, doublings
	if step.Kind == Rebalance {
		limit = rebalanceDoublings
	}
	m.failures[step.key()] = failure{kind: step.Kind, err: err, count: count + 1, retry: now.Add(firstPause << min(count, limit))}
}

// HandleRefusals records which nodes a [Move] has left out, and why.
func (m *Machine) HandleRefusals(refused map[string]error) { m.refused = refused }

// hasFailed reports whether a step of the given kind has failed. It ignores an operator's stop and
// a lack of memory or disk space, because a failover would help with neither.
func (m *Machine) hasFailed(kind Kind) bool {
	for _, f := range m.failures {
		if f.kind == kind && !errors.Is(f.err, cluster.ErrStopped) && !errors.As(f.err, new(*cluster.NoRoomError)) {
			return true
		}
	}
	return false
}

func (m *Machine) observeSituation(wanted []cluster.Node, members []member) {
	var parts []string
	for _, node := range wanted {
		parts = append(parts, fmt.Sprint(node))
	}
	for _, n := range members {
		parts = append(parts, fmt.Sprint(n.Member, n.health.Gone()))
	}
	slices.Sort(parts)
	if situation := fmt.Sprint(parts); situation != m.situation {
		m.situation, m.failures, m.refused = situation, map[string]failure{}, nil
	}
}

// observeCopies tracks which members may still hold writes that the cluster has lost. It applies
// the same rule as the automatic return: a node may have the writes of any data loss, unless that
// loss was reported before the node left the map. A node is also ruled out once it has rejoined the
// map and the janitor has found no diverged copy on it.
func (m *Machine) observeCopies(f *Facts, members []member) {
	unrelated, rejoining := map[lossOn]bool{}, map[string]bool{}
	for _, n := range members {
		for _, b := range f.Buckets {
			isInMap := n.isActive && b.Map.Nodes[n.Name] != (cluster.CopyCount{})
			isClean := isInMap && len(b.KeptChanges.On(n.Name)) == 0
			isCompared := isClean && n.isUp() && f.State == cluster.Idle && !b.Checked.IsZero() && len(b.Problems)+len(b.Held) == 0
			if !isInMap || m.rejoining[n.Name] && !isCompared {
				rejoining[n.Name] = true
			}
			for _, loss := range b.Losses {
				key := lossOn{n.Name, b.Name, loss.Found.UnixNano()}
				switch before, isKnown := m.unrelated[key]; {
				case n.isInTheWay && n.Agent == "": // the janitor may have seen another node's engine instead
					unrelated[key] = false
				case isKnown:
					unrelated[key] = before || isCompared
				case !b.Checked.IsZero() && !loss.Found.After(f.Now): // a later loss may be newer than the map
					unrelated[key] = isClean && !rejoining[n.Name]
				}
			}
		}
	}
	m.unrelated, m.rejoining = unrelated, rejoining
}

// missingWrites describes writes that the cluster may lack and a node may have, or returns "".
func (m *Machine) missingWrites(buckets []cluster.BucketStatus, node string) string {
	for _, b := range buckets {
		if b.Map.Lost > 0 {
			return fmt.Sprintf("vbuckets of %q are lost", b.Name)
		}
		for _, loss := range b.Losses {
			if !m.unrelated[lossOn{node, b.Name, loss.Found.UnixNano()}] {
				return fmt.Sprintf("in bucket %q, %s", b.Name, loss)
			}
		}
	}
	return ""
}
