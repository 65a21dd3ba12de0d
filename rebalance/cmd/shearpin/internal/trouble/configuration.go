package trouble

import (
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/problems"
)

// configuration says where the cluster differs from its configuration file.
func configuration(s client.Status) (found problems.List) {
	config := s.Configuration
	for _, b := range config.Missing {
		if hasFinding(s.Status, b.Node) {
			b.Reason = ""
		}
		found = append(found, problems.Warning(OfConfiguration, "%s", b))
	}
	if len(config.Errors) > 0 {
		p := problems.Warning(OfConfiguration, "%s has changes that were not applied:", config.File)
		p.Details = config.Errors
		found = append(found, p)
	}
	found = append(found, certificates(s, time.Now())...)
	if len(config.Restart) > 0 {
		found = append(found, problems.Note(OfConfiguration, "%s: changed, but needs a restart: %s",
			config.File, strings.Join(config.Restart, ", ")))
	}
	for _, d := range config.Differences {
		found = append(found, problems.Note(OfConfiguration, "%s:%d: %s", config.File, d.Line, d.Text))
	}
	return found
}

// hasFinding reports whether the node has a problem that is reported separately: a conflict over
// its KV engine, or a problem with its agent.
func hasFinding(s cluster.Status, node string) bool {
	return slices.ContainsFunc(s.Contested, func(m cluster.ContestedMember) bool { return m.Node == node }) ||
		slices.ContainsFunc(s.Nodes, func(n cluster.NodeStatus) bool { return n.Node == node && n.Agent != nil && n.Agent.Reason != "" })
}
