package faults

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file decides whether an outage is needless. It relies on the maps and the injected faults,
// because even a stuck manager usually reports a plausible reason.

const (
	// healTime is how long a cluster may take to heal after the last fault, if automatic failover
	// has short delays. It covers the 2 min that a stopped engine is given, and one retry of a
	// rebuild.
	healTime = 3 * time.Minute
	// catchUpTime is how long a copy may take to be in sync after a fault, and the
	// manager to see it.
	catchUpTime = 15 * time.Second
)

// condition is the true state of a machine.
type condition int

const (
	working condition = iota
	// gone means that neither the manager nor the nodes on its side get an answer from the engine,
	// or that it is slow to load its data.
	gone
	// impaired is any other fault: of the disk, the agent, the resolver or single links.
	impaired
)

func (w *world) conditionOf(m *machine) condition {
	hasBadLink := func(other string) bool {
		return w.wiring.side[other] == "" && (!w.wiring.sound(m.name, other) || !w.wiring.sound(other, m.name))
	}
	switch {
	case w.wiring.side[m.name] != "":
		return gone
	case !w.around.knows(managerHost, m.name) || !w.around.resolves(m.name):
		return impaired
	case m.engine == nil || m.frozen || w.isLoading(m):
		return gone
	case !w.reaches(m.name) || m.diskFails || m.flusherHasStopped || m.consumersHang || slices.ContainsFunc(w.names, hasBadLink):
		return impaired
	}
	return working
}

// history holds the facts about a story's earlier steps that the outage rules need.
type history struct {
	// managerStarted is zero for the first manager.
	managerStarted time.Time
	// intervened means that an operator has given a command, which may cancel rebuilds and returns.
	intervened bool
	// hasFailedOver means that an operator has failed a node over, before any older store returned.
	hasFailedOver bool
	// filesReplaced means that an engine was given older files or none, so that copies may
	// conflict.
	filesReplaced bool
	// cleanSince is the time from which there were only clean stops. It is zero after any other
	// fault, until the cluster is whole again.
	cleanSince time.Time
	delays     delays
	// fencesChanged is when a step last turned the agents' fences on or off.
	fencesChanged time.Time
	// reportDelay makes a story report only its first needless wait.
	reportDelay sync.Once
}

// cleanSteps give a persistent bucket no reason to lose anything.
var cleanSteps = strings.Fields(`stop start kill-agent start-agent stop-manager start-manager announce shut-down boot
	aim spring latency halt-manager maintenance
	auto watch clients save wait settle buckets durable incidents losses status usable`)

// record adds a step to the history before it is carried out. Call the result afterwards.
func (w *world) record(step string) (done func()) {
	if !slices.Contains(cleanSteps, step) {
		w.cleanSince = time.Time{}
	}
	if step != "wait" && step != "settle" {
		w.delays = nil
	}
	if step == "maintenance" || step == "auto" {
		w.fencesChanged = time.Now()
	}
	w.filesReplaced = w.filesReplaced || step == "wipe" || step == "restore"
	manager := w.manager
	return func() {
		if w.manager != manager {
			w.managerStarted = time.Now()
		}
		w.checkFences()
		for _, m := range w.machines {
			if now := w.conditionOf(m); now != m.condition || step == "renumber" {
				if m.condition == working {
					m.recovered, m.failed = m.changed, time.Now()
				}
				m.condition, m.changed = now, time.Now()
			}
		}
	}
}

// nodesThatAre returns those of the nodes that are in a condition.
func (w *world) nodesThatAre(c condition, nodes []string) []string {
	return slices.DeleteFunc(slices.Clone(nodes), func(node string) bool { return w.conditionOf(w.machines[node]) != c })
}

// outage is a vbucket that takes no durable writes, and maybe no reads either.
type outage struct {
	vbucket
	readable bool
}

func (o outage) String() string {
	if o.readable {
		return fmt.Sprintf("vb %d of %s takes no durable writes", o.vb, o.bucket)
	}
	return fmt.Sprintf("vb %d of %s is offline", o.vb, o.bucket)
}

func (w *world) outages() (all []outage) {
	failing := w.failing(w.allVBuckets(), 2*requestTimeout, (*client).writesDurably)
	unreadable := w.failing(failing, 0, (*client).reads)
	for _, at := range failing {
		all = append(all, outage{at, !slices.Contains(unreadable, at)})
	}
	return all
}

// settle leaves the faults as they are. Within [healTime], every outage must either have ended, or
// have a good cause that the status explains.
func (w *world) settle() {
	stopJudging := w.judgeDelays()
	defer stopJudging()
	w.wait(settleTime)
	var complaints, causes []string
	if !within(healTime-settleTime, func() bool {
		complaints, causes = nil, nil
		outages, status := w.outages(), w.status()
		for _, o := range outages {
			if cause := w.causeOf(o, status); cause == "" {
				complaints = append(complaints, fmt.Sprintf("needless outage: %v, with the chain %q", o, w.chainOf(o.vbucket)))
			} else {
				causes = append(causes, cause)
			}
		}
		if complaints = append(complaints, w.falseReasons(outages, status)...); len(complaints) > 0 {
			elapse(5 * time.Second) // each round adds writes to the ledger
		}
		return len(complaints) == 0
	}) {
		require.FailNowf(w.t, "the cluster does not settle", "at %s:\n%s\n%s",
			time.Now().Format(time.TimeOnly), strings.Join(complaints, "\n"), w.statusJSON())
	}
	w.counts.claims.add("no needless outage")
	for _, cause := range slices.Compact(slices.Sorted(slices.Values(causes))) {
		w.counts.events.add("outages with a cause: " + cause)
	}
	if stopJudging(); w.cleanSince.IsZero() && len(w.nodesThatAre(working, w.names)) == w.nodes && healthy(w.status()) {
		w.cleanSince = time.Now()
	}
}

func (w *world) statusJSON() []byte {
	text, err := json.Marshal(w.status())
	require.NoError(w.t, err)
	return text
}

// causeOf returns why an outage can't end without an operator, or "" if it is needless. No cause
// depends on another bucket.
func (w *world) causeOf(o outage, status rebalance.Status) string {
	b, chain, servers := w.bucket(o.bucket), w.chainOf(o.vbucket), w.serversOf(o.bucket)
	up, down := w.nodesThatAre(working, chain.Members()), w.nodesThatAre(gone, servers)
	switch {
	case chain.Active() == vbmap.Undefined && w.unsafe.Load():
		return "an operator has given up the last copy"
	case (w.unsafe.Load() || w.filesReplaced) && needsDecision(status, o.vbucket):
		return "the copies conflict"
	case len(w.stores) > 1 && w.hasFailedOver && needsDecision(status, o.vbucket):
		return "the copies conflict, and an older store doesn't know which of them was failed over"
	case w.isUndisturbed(chain) && !w.intervened && (!o.readable || isMajority(up, chain)):
		return ""
	case status.Maintenance != nil, status.State == rebalance.Paused, w.around.readOnly.Load():
		return "the manager may not act"
	case len(w.nodesThatAre(impaired, servers)) > 0:
		return "a disk, an agent or a link is impaired"
	case len(up) == len(chain.Members()) && (!o.readable || isMajority(up, chain)) && !w.dependsOn(down, o.vbucket):
		return ""
	case w.isDriven(down) && len(down) > 0:
		return w.missingCopies(b)
	case w.isDriven(down):
		return w.missingRoom(b)
	case status.AutoFailover == nil || status.AutoFailover.Mode != rebalance.AutoFailoverOn:
		return "automatic failover is off"
	case len(down) > 0:
		return w.failoverObstacle(b, down, status)
	}
	return w.rebuildObstacle(b, status)
}

func isMajority(nodes []string, chain vbmap.Chain) bool { return len(nodes) > len(chain)/2 }

// isUndisturbed reports whether the active of a chain has never had a fault, and so needs nothing
// from the manager to go on serving.
func (w *world) isUndisturbed(chain vbmap.Chain) bool {
	return chain.Active() != vbmap.Undefined && w.machines[chain.Active()].changed.IsZero() && len(w.manager.Incidents()) == 0
}

// dependsOn reports whether a vbucket may have to wait for nodes that are down and outside its
// chain. They may have taken it over in a move, or have a stray copy that is the best one left. And
// a restarted engine is admitted for the whole bucket, once all its copies have been compared.
func (w *world) dependsOn(down []string, at vbucket) bool {
	doc, err := w.maps.Get(w.t.Context(), at.bucket)
	require.NoError(w.t, err)
	return slices.ContainsFunc(down, func(absent string) bool {
		since, members := w.machines[absent].failed.Add(-catchUpTime), doc.Map[at.vb].Members()
		disturbed := slices.DeleteFunc(slices.Clone(members), func(node string) bool { return w.machines[node].changed.Before(since) })
		isShared := func(c vbmap.Chain) bool { return c.Contains(absent) && slices.ContainsFunc(disturbed, c.Contains) }
		return doc.Target != nil || isMajority(disturbed, members) || slices.ContainsFunc(doc.Map, isShared)
	})
}

func needsDecision(status rebalance.Status, at vbucket) bool {
	return slices.ContainsFunc(statusOf(status, at.bucket).Held, func(held cluster.HeldVBucket) bool {
		return held.VB == at.vb && (held.Kind == rebalance.HeldConflict || held.Kind == rebalance.HeldOrphaned)
	})
}

func statusOf(status rebalance.Status, bucket string) rebalance.BucketStatus {
	return status.Buckets[slices.IndexFunc(status.Buckets, func(b rebalance.BucketStatus) bool { return b.Name == bucket })]
}

// clusterWideRefusals returns the cluster-wide reasons for a refusal that currently apply.
func (w *world) clusterWideRefusals(status rebalance.Status) map[cluster.AutoFailoverRefusal]bool {
	active := slices.DeleteFunc(w.activeExcept(nil), w.isLate)
	serving := slices.Clone(active)
	for _, b := range status.Buckets {
		serving = append(serving, b.Servers...)
	}
	serving = slices.Compact(slices.Sorted(slices.Values(serving)))
	down := len(active) - len(w.nodesThatAre(working, active))
	return map[cluster.AutoFailoverRefusal]bool{
		cluster.RefusedMaintenance: status.Maintenance != nil,
		cluster.RefusedNoMajority:  2*len(w.nodesThatAre(working, serving)) <= len(serving),
		cluster.RefusedMaxNodes:    down > 0 && status.AutoFailover.Count+down > status.AutoFailover.MaxNodes,
	}
}

// failoverObstacle returns why the nodes that are down may have to stay in a bucket, or "".
func (w *world) failoverObstacle(b bucket, down []string, status rebalance.Status) string {
	refusals := w.clusterWideRefusals(status)
	for _, kind := range slices.Sorted(maps.Keys(refusals)) {
		if refusals[kind] {
			return "a cluster-wide refusal: " + string(kind)
		}
	}
	if w.intervened && len(w.activeExcept(down))+len(down) > len(w.activeExcept(nil)) {
		return "an operator has taken charge"
	}
	return w.missingCopies(b)
}

// missingCopies returns why a failover of the nodes that are gone may lose data, or "".
func (w *world) missingCopies(b bucket) string {
	for _, at := range vbucketsOf(b.Name) {
		chain := w.chainOf(at)
		lost, left := w.nodesThatAre(gone, chain.Members()), w.nodesThatAre(working, chain.Members())
		switch {
		case len(lost) == 0:
		case b.Kind == rebalance.Ephemeral && !slices.ContainsFunc(lost, w.mayRun):
		case len(left) == 0:
			return "a vbucket has no other copy"
		case isMajority(lost, chain) && slices.Contains(lost, chain.Active()):
			return "a majority of a vbucket's copies is gone"
		case slices.ContainsFunc(lost, func(node string) bool { return w.mayBeBehind(left, w.machines[node]) }):
			return "the remaining copies may be behind"
		}
	}
	return ""
}

// mayRun reports whether the manager lacks proof that a node's engine has exited.
func (w *world) mayRun(node string) bool { return w.machines[node].engine != nil || !w.reaches(node) }

// mayBeBehind reports whether survivors can't be expected to be provably in sync with a machine
// that is gone, because there was another fault just before it went, or since.
func (w *world) mayBeBehind(survivors []string, lost *machine) bool {
	since := lost.failed.Add(-catchUpTime)
	return lost.recovered.After(since) || lost.changed.After(lost.failed) || w.managerStarted.After(since) ||
		slices.ContainsFunc(survivors, func(node string) bool { return w.machines[node].changed.After(since) })
}

// rebuildObstacle returns why a bucket whose servers all work may stay short of replicas, or "".
func (w *world) rebuildObstacle(b bucket, status rebalance.Status) string {
	auto := status.AutoFailover
	up := len(w.nodesThatAre(working, w.names[:w.nodes-w.spares]))
	returns := auto.AddBackAfter > 0 && up == w.nodes-w.spares && len(statusOf(status, b.Name).Losses) == 0
	switch {
	case w.intervened:
		return "an operator has taken charge"
	case returns:
		return ""
	case auto.RebuildAfter == cluster.Never:
		return "rebuilds are off"
	}
	return w.missingRoom(b)
}

// missingRoom returns why a bucket's servers can't hold a majority of each chain, or "".
func (w *world) missingRoom(b bucket) string {
	switch nodes := len(w.serversOf(b.Name)); {
	case nodes <= (b.Replicas+1)/2:
		return "too few nodes are left"
	case !b.fitsOn(nodes):
		return "the remaining nodes have no room"
	}
	return ""
}

// checkNoFalseLoss requires that clean stops cause no report of a loss in a persistent bucket.
func (w *world) checkNoFalseLoss(b rebalance.BucketStatus) {
	for _, loss := range b.Losses {
		if !w.cleanSince.IsZero() && loss.Found.After(w.cleanSince) && w.bucket(b.Name).Kind != rebalance.Ephemeral {
			w.accusef("there were only clean stops since %s, but %s reports the loss %+v", w.cleanSince.Format(time.TimeOnly), b.Name, loss)
			w.cleanSince = time.Time{} // once is enough
		}
	}
}
