package console

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
)

// versions returns the manager's version, followed by any agent versions that differ from it. An
// agent that isn't connected is omitted, because it may have been upgraded since it last reported.
func versions(s client.Status) string {
	text := versionOf(s.Release)
	others := map[string][]string{}
	for _, n := range s.Nodes {
		if n.Agent == nil || n.Agent.State != rebalance.AgentConnected {
			continue
		}
		if version := versionOf(n.Agent.Release); version != text {
			others[version] = append(others[version], n.Node)
		}
	}
	for _, version := range slices.Sorted(maps.Keys(others)) {
		agents := "agent on " + strings.Join(others[version], ", ")
		if len(others[version]) > namedNodes {
			agents = fmt.Sprintf("%d agents", len(others[version]))
		}
		text += fmt.Sprintf("; %s: %s", agents, version)
	}
	return text
}

// versionOf returns the version to display for the release that a manager or an agent has reported.
func versionOf(release string) string { return strings.TrimPrefix(release, "shearpin ") }
