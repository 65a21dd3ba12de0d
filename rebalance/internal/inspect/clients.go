package inspect

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/problems"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file reports whether a new client can work, and whether its writes reach the disk.

var (
	clientProblemDesc = newDesc("shearpin_client_problem",
		"1 while new clients can't work, by kind: connection, certificate, management, traffic.", "node", "kind")
	portExpiryDesc = newDesc("shearpin_port_certificate_expiry_timestamp_seconds",
		"When the first certificate expires in the chain that a port presents to clients.", "node", "addr")
	portWarningDesc = newDesc("shearpin_port_certificate_warning_timestamp_seconds",
		"When it is time to renew the chain that a port presents to clients.", "node", "addr")
	unpersistedDesc = newDesc("shearpin_bucket_unpersisted_age_seconds",
		"How long the oldest change has waited for the node's disk.", "bucket", "node")
)

// clientProblems returns what keeps new clients from working on nodes that are up.
func (in *Inspector) clientProblems(docs []store.BucketDoc) []cluster.HealthProblem {
	problems := slices.Clone(in.ClientCheck().Problems)
	for _, doc := range docs {
		if in.Guard.Problem(nodes.Change, doc.Name, "") != nil {
			// The manager refuses to change this bucket, and the status already reports that. Skip
			// the bucket, because its stored map may be wrong.
			continue
		}
		for _, node := range doc.Servers {
			// Only report disabled traffic if the node has no other problem. With a problem such as
			// a full disk, the manager itself may be keeping clients out. That problem is then the
			// real cause, and the status gives separate advice for it.
			n := in.Health.Node(node)
			if n.Problem == "" && n.RefusesTraffic(doc.Name) && summarise(doc).Nodes[node].Active > 0 {
				text := fmt.Sprintf("%s: its engine refuses all writes to bucket %q, because traffic is disabled there", node, doc.Name)
				problems = append(problems, cluster.HealthProblem{Kind: cluster.ProblemTraffic, Nodes: []string{node}, Text: text})
			}
		}
	}
	return problems
}

// connectionWarnings returns the warnings about the nodes' client ports, and about agents'
// certificates that expire soon.
//
// An agent gets one warning per certificate, even if several of its settings use that certificate.
// It gets none for a certificate that a client port presents, because the port's warning covers it.
func (in *Inspector) connectionWarnings(members []cluster.Member) []cluster.NodeWarning {
	ports := in.ClientCheck()
	warnings, onPorts := slices.Clone(ports.Warnings), map[string]bool{}
	for _, e := range ports.Expiries {
		onPorts[e.Fingerprint] = true
	}
	for _, member := range members {
		node, isCovered := in.Health.Node(member.Name), maps.Clone(onPorts)
		for _, e := range node.Machine.Expiring() {
			if node.State == cluster.NodeUp && !isCovered[e.Fingerprint] {
				isCovered[e.Fingerprint] = true
				warnings = append(warnings, cluster.NodeWarning{
					Node: member.Name, Kind: cluster.WarningCertificate, Fingerprint: e.Fingerprint,
					Text: printable.Line(fmt.Sprintf("its agent's %s %s", e.Key, e.Describe(time.Now()))),
				})
			}
		}
	}
	return warnings
}

// adviceForClients returns one cure for each kind of problem.
func adviceForClients(found []cluster.HealthProblem) (cures []cluster.Remedy) {
	affected := map[cluster.ProblemKind][]string{}
	for _, p := range found {
		affected[p.Kind] = lists.Union(affected[p.Kind], p.Nodes)
	}
	for _, kind := range slices.Sorted(maps.Keys(affected)) {
		switch kind {
		case cluster.ProblemConnection:
			cures = append(cures, problems.Remedy(kind, advice.NoClientConnections(affected[kind])))
		case cluster.ProblemCertificate:
			cures = append(cures, problems.Remedy(kind, advice.BadCertificates()))
		case cluster.ProblemManagement:
			cures = append(cures, problems.Remedy(kind, advice.NoManagementPort()))
		default:
			cures = append(cures, problems.Remedy(kind, advice.TrafficDisabled()))
		}
	}
	return cures
}

// adviceForStalledDisks gives advice for nodes that have stopped writing to disk. The advice says
// how to save the changes that those nodes only have in memory.
func adviceForStalledDisks(status cluster.Status, docs []store.BucketDoc) (cures []cluster.Remedy) {
	const kind = cluster.ProblemNotPersisting
	// If an unsafe failover has lost a vbucket, the map no longer says which node had it. Any of
	// the stalled nodes might then hold the only copy.
	hasLostVBuckets := slices.ContainsFunc(docs, func(doc store.BucketDoc) bool {
		return slices.ContainsFunc(doc.Map, func(c vbmap.Chain) bool { return c.Active() == "" })
	})
	for _, n := range status.Nodes {
		if n.Problem != cluster.NodeNotPersisting {
			continue
		}
		returnsByItself := slices.ContainsFunc(status.Returns, func(r cluster.Return) bool { return r.Node == n.Node && !r.Manual })
		isNeeded := hasLostVBuckets || len(catalog.InChains(docs, []string{n.Node})) > 0
		if isFailedOver(status.Members, n.Node) && !returnsByItself && status.State != cluster.FailingOver && isNeeded {
			cures = append(cures, addingBack(kind, n.Node, advice.NotPersistingHalfFailedOver(n.Node)))
		}
		hasOnlyCopy := func(doc store.BucketDoc) bool {
			return slices.ContainsFunc(doc.Map, func(c vbmap.Chain) bool { return slices.Equal(c.Members(), []string{n.Node}) })
		}
		switch {
		case !isNeeded:
			cures = append(cures, forNode(kind, n.Node, advice.NotPersistingHandedOver(n.Node)))
		case hasLostVBuckets, slices.ContainsFunc(docs, hasOnlyCopy):
			remove := forNode(kind, n.Node, advice.NotPersistingOnlyCopies(n.Node))
			remove.Action = cluster.ActionRemove
			cures = append(cures, remove)
		default:
			cures = append(cures, forNode(kind, n.Node, advice.NotPersisting(n.Node)))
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
	for port, e := range in.ClientCheck().Expiries {
		gauge(out, portExpiryDesc, float64(e.At.Unix()), port.Node, port.Addr)
		gauge(out, portWarningDesc, float64(e.WarningTime().Unix()), port.Node, port.Addr)
	}
	for _, doc := range docs {
		for _, node := range doc.Servers {
			if age, isKnown := in.Health.Unpersisted(node, doc.Name); isKnown {
				gauge(out, unpersistedDesc, age.Seconds(), doc.Name, node)
			}
		}
	}
}
