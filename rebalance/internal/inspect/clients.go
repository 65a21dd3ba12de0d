package inspect

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file reports whether a new client can work, and whether its writes reach the disk.

var (
	clientProblemDesc = newDesc("shearpin_client_problem",
		"1 while new clients can't work, by kind: connection, certificate, management, traffic.", "node", "kind")
	unpersistedDesc = newDesc("shearpin_bucket_unpersisted_age_seconds",
		"How long the oldest change has waited for the node's disk.", "bucket", "node")
)

// clientProblems returns what keeps new clients from working on nodes that are up.
func (in *Inspector) clientProblems(docs []store.BucketDoc) []cluster.HealthProblem {
	problems := slices.Clone(in.ClientCheck().Problems)
	for _, doc := range docs {
		if in.Guard.Problem(nodes.Change, doc.Name, "") != nil {
			continue // the hold says more, and the map may be wrong
		}
		for _, node := range doc.Servers {
			if in.Health.Node(node).RefusesTraffic(doc.Name) && summarise(doc).Nodes[node].Active > 0 {
				text := fmt.Sprintf("%s: its engine refuses all writes to bucket %q, because traffic is disabled there", node, doc.Name)
				problems = append(problems, cluster.HealthProblem{Kind: cluster.ProblemTraffic, Nodes: []string{node}, Text: text})
			}
		}
	}
	return problems
}

// adviceForClients returns one cure for each kind of problem.
func adviceForClients(problems []cluster.HealthProblem) (cures []cluster.Remedy) {
	affected := map[cluster.ProblemKind][]string{}
	for _, p := range problems {
		affected[p.Kind] = lists.Union(affected[p.Kind], p.Nodes)
	}
	for _, kind := range slices.Sorted(maps.Keys(affected)) {
		switch kind {
		case cluster.ProblemConnection:
			cures = append(cures, cluster.Remedy(advice.NoClientConnections(affected[kind])))
		case cluster.ProblemCertificate:
			cures = append(cures, cluster.Remedy(advice.BadCertificates()))
		case cluster.ProblemManagement:
			cures = append(cures, cluster.Remedy(advice.NoManagementPort()))
		default:
			cures = append(cures, cluster.Remedy(advice.TrafficDisabled()))
		}
	}
	return cures
}

// adviceForStalledDisks says how to save what the nodes that don't write to disk have in memory.
func adviceForStalledDisks(status cluster.Status, docs []store.BucketDoc) (cures []cluster.Remedy) {
	for _, n := range status.Nodes {
		if n.Problem != cluster.NodeNotPersisting {
			continue
		}
		hasOnlyCopy := func(doc store.BucketDoc) bool {
			return slices.ContainsFunc(doc.Map, func(c vbmap.Chain) bool { return slices.Equal(c.Members(), []string{n.Node}) })
		}
		if slices.ContainsFunc(docs, hasOnlyCopy) {
			cures = append(cures, cluster.Remedy(advice.NotPersistingOnlyCopies(n.Node)))
		} else {
			cures = append(cures, cluster.Remedy(advice.NotPersisting(n.Node)))
		}
	}
	return cures
}

func (in *Inspector) unpersistedWarnings(doc store.BucketDoc) (warnings []cluster.NodeWarning) {
	for _, node := range doc.Servers {
		age, _ := in.Health.Unpersisted(node, doc.Name)
		if why := health.WhyUnpersisted(doc.Name, age); why != "" {
			warnings = append(warnings, cluster.NodeWarning{Node: node, Kind: cluster.WarningUnpersisted, Text: why})
		}
	}
	return warnings
}

func (in *Inspector) collectClients(out chan<- prometheus.Metric, docs []store.BucketDoc) {
	type series struct{ node, kind string }
	problems := map[series]bool{} // several buckets or ports may have the same problem
	for _, p := range in.clientProblems(docs) {
		problems[series{strings.Join(p.Nodes, ","), string(p.Kind)}] = true
	}
	for s := range problems {
		gauge(out, clientProblemDesc, 1, s.node, s.kind)
	}
	for _, doc := range docs {
		for _, node := range doc.Servers {
			if age, isKnown := in.Health.Unpersisted(node, doc.Name); isKnown {
				gauge(out, unpersistedDesc, age.Seconds(), doc.Name, node)
			}
		}
	}
}
