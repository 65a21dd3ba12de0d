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

// versionOf returns the version to display for the release string that a manager or an agent has
// reported.
//
// Releases before 0.8 reported no usable version, and are shown as "0.7 or older". Their managers
// reported nothing, and their agents reported what the go command had recorded, such as "(devel)"
// or "v0.0.0-...".
func versionOf(release string) string {
	version, isOurs := strings.CutPrefix(release, "shearpin ")
	if version == "" || (isOurs && (strings.HasPrefix(version, "(") || strings.HasPrefix(version, "v0.0.0-"))) {
		return "0.7 or older"
	}
	return version
}
