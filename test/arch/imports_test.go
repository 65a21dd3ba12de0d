package arch

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
)

// mayImport says which of our packages each package may import. A new package needs an entry: first decide in which
// direction its imports should go. The command may import everything but test/.
var mayImport = map[string][]string{
	"actors":           {},
	"actors/actortest": {"actors"},

	"supervisor":                  {"actors"},
	"supervisor/metrics":          {"actors", "supervisor"},
	"supervisor/internal/workers": {"actors", "actors/actortest", "supervisor"},

	"dcp/mcbp":                   {},
	"dcp/kv":                     {"dcp/mcbp"},
	"dcp/relay":                  {"dcp/mcbp"},
	"dcp/kvnode":                 {"dcp/mcbp", "dcp/kvnode/internal/subdoc", "dcp/kvnode/internal/disk"},
	"dcp/kvnode/internal/disk":   {},
	"dcp/kvnode/fault":           {"dcp/mcbp", "dcp/kvnode"},
	"dcp/kvnode/internal/subdoc": {"dcp/mcbp"},
	"dcp":                        {"actors", "supervisor", "dcp/mcbp", "dcp/kv", "dcp/relay"},

	"rebalance/vbmap":              {},
	"rebalance/schedule":           {},
	"rebalance/store":              {"rebalance/vbmap"},
	"rebalance/store/storetest":    {"rebalance/store"},
	"rebalance/store/etcd":         {"rebalance/store", "rebalance/internal/wakeful"},
	"rebalance/client":             {"rebalance/cluster", "rebalance/vbmap", "rebalance/internal/printable"},
	"rebalance/internal/printable": {},
	"rebalance/kvclient":           {"dcp/kv", "dcp/mcbp", "rebalance/vbmap", "rebalance/internal/backoff"},
	"rebalance/internal/backoff":   {},
	"rebalance/internal/wakeful":   {},
	"rebalance/internal/connlimit": {},
	"rebalance/internal/lists":     {},
	"rebalance/internal/mgmt":      {"rebalance/store", "rebalance/internal/connlimit"},
	"rebalance/internal/agent":     {"actors", "rebalance/vbmap", "dcp/mcbp", "dcp/kv"},
	"rebalance/internal/move":      {"rebalance/vbmap", "rebalance/schedule", "rebalance/internal/agent", "rebalance/internal/lists", "dcp/mcbp", "rebalance/cluster"},
	"rebalance/internal/repair":    {"rebalance/cluster", "rebalance/internal/lists", "dcp", "dcp/mcbp", "dcp/kv", "rebalance/vbmap", "rebalance/store", "rebalance/internal/agent", "rebalance/internal/session"},
	"rebalance/internal/logs":      {},
	"rebalance/internal/settings":  {"dcp/kv", "rebalance/cluster", "rebalance/internal/remote/transport", "rebalance/schedule", "rebalance/vbmap"},
	"rebalance/internal/catalog": {
		"actors", "dcp/kv", "rebalance/cluster", "rebalance/internal/agentd", "rebalance/internal/errdata", "rebalance/internal/lists",
		"rebalance/internal/logs", "rebalance/internal/publish", "rebalance/internal/remote/engine", "rebalance/internal/remote/wire",
		"rebalance/internal/session", "rebalance/internal/settings", "rebalance/store",
	},
	"rebalance/internal/nodes": {
		"actors", "dcp", "dcp/kv", "dcp/mcbp", "rebalance/cluster", "rebalance/internal/agent", "rebalance/internal/agentd",
		"rebalance/internal/catalog", "rebalance/internal/erase", "rebalance/internal/errdata", "rebalance/internal/health",
		"rebalance/internal/lists", "rebalance/internal/logs", "rebalance/internal/publish", "rebalance/internal/remote",
		"rebalance/internal/remote/engine", "rebalance/internal/remote/transport", "rebalance/internal/remote/wire",
		"rebalance/internal/session", "rebalance/internal/settings", "rebalance/store", "rebalance/vbmap", "supervisor",
		"rebalance/internal/agentd/command", "rebalance/internal/remote/released",
	},
	"rebalance/internal/planner": {
		"actors", "rebalance/cluster", "rebalance/internal/capacity", "rebalance/internal/catalog", "rebalance/internal/health",
		"rebalance/internal/lists", "rebalance/internal/logs", "rebalance/internal/move", "rebalance/internal/nodes",
		"rebalance/internal/session", "rebalance/internal/settings", "rebalance/store", "rebalance/vbmap",
		"rebalance/internal/agentd/command",
	},
	"rebalance/internal/agentd/command": {"dcp/kv", "dcp/mcbp", "rebalance/internal/health", "rebalance/internal/session", "rebalance/internal/verify", "dcp"},
	"rebalance/internal/remote/released": {
		"dcp/kv", "dcp/mcbp", "rebalance/internal/agentd/command", "rebalance/internal/remote/engine", "rebalance/internal/remote/wire",
		"rebalance/internal/session",
	},
	"rebalance/internal/janitor": {
		"actors", "dcp", "dcp/kv", "dcp/mcbp", "rebalance/cluster", "rebalance/internal/advice", "rebalance/internal/agent",
		"rebalance/internal/catalog", "rebalance/internal/lists", "rebalance/internal/nodes", "rebalance/internal/publish",
		"rebalance/internal/remote", "rebalance/internal/repair", "rebalance/internal/session", "rebalance/internal/settings",
		"rebalance/store", "rebalance/vbmap", "rebalance/internal/agentd/command",
	},
	"rebalance/internal/rebalancer": {
		"actors", "dcp", "rebalance/cluster", "rebalance/internal/agent", "rebalance/internal/catalog", "rebalance/internal/compaction",
		"rebalance/internal/janitor", "rebalance/internal/lists", "rebalance/internal/move", "rebalance/internal/nodes",
		"rebalance/internal/planner", "rebalance/internal/progress", "rebalance/internal/repair", "rebalance/internal/session",
		"rebalance/internal/settings", "rebalance/store", "rebalance/vbmap",
	},
	"rebalance/internal/control": {
		"actors", "dcp", "dcp/kv", "dcp/mcbp", "rebalance/cluster", "rebalance/internal/advice", "rebalance/internal/agent",
		"rebalance/internal/catalog", "rebalance/internal/errdata", "rebalance/internal/janitor", "rebalance/internal/lists",
		"rebalance/internal/nodes", "rebalance/internal/planner", "rebalance/internal/progress", "rebalance/internal/publish",
		"rebalance/internal/rebalancer", "rebalance/internal/remote/engine", "rebalance/internal/session", "rebalance/internal/settings",
		"rebalance/store", "rebalance/vbmap", "rebalance/internal/agentd/command",
	},
	"rebalance/internal/view": {
		"actors", "dcp", "dcp/mcbp", "rebalance/cluster", "rebalance/internal/advice", "rebalance/internal/agent",
		"rebalance/internal/catalog", "rebalance/internal/control", "rebalance/internal/janitor", "rebalance/internal/lists",
		"rebalance/internal/nodes", "rebalance/internal/planner", "rebalance/internal/progress", "rebalance/internal/remote/engine",
		"rebalance/internal/session", "rebalance/internal/settings", "rebalance/internal/verify", "rebalance/store", "rebalance/vbmap",
		"rebalance/internal/agentd/command",
	},
	"rebalance/internal/view/viewtest":         {},
	"rebalance/internal/advice":                {},
	"rebalance/internal/progress":              {"rebalance/cluster", "rebalance/internal/agent", "rebalance/internal/lists", "rebalance/internal/move"},
	"rebalance/internal/progress/progresstest": {"rebalance/cluster"},
	"rebalance/internal/session":               {"actors", "dcp/mcbp", "dcp/kv", "rebalance/cluster", "rebalance/internal/lists"},
	"rebalance/internal/errdata":               {"actors", "dcp", "dcp/mcbp", "dcp/kv"},
	"rebalance/internal/remote/wire":           {"supervisor", "dcp", "dcp/mcbp", "rebalance/internal/agent", "rebalance/internal/errdata"},
	"rebalance/internal/remote":                {"actors", "supervisor", "dcp", "rebalance/vbmap", "rebalance/internal/agent", "rebalance/internal/agentd", "rebalance/internal/errdata", "rebalance/internal/remote/wire", "rebalance/internal/remote/transport"},
	"rebalance/internal/erase":                 {"rebalance/store", "rebalance/internal/publish", "rebalance/internal/agentd/command"},
	"rebalance/internal/verify":                {"dcp/mcbp", "rebalance/vbmap", "rebalance/internal/agent"},
	"rebalance/internal/compaction":            {"actors", "supervisor", "dcp/kv", "rebalance/store", "rebalance/internal/session", "rebalance/internal/agentd/command"},
	"rebalance/internal/health":                {"rebalance/cluster", "actors", "supervisor", "dcp/mcbp", "dcp/kv"},
	"rebalance/internal/capacity":              {"rebalance/cluster", "rebalance/vbmap", "rebalance/internal/health"},
	"rebalance/internal/agentd": {
		"actors", "supervisor", "dcp", "dcp/mcbp", "rebalance/vbmap", "rebalance/internal/agent", "rebalance/internal/session",
		"rebalance/internal/agentd/command",
	},
	"rebalance/internal/publish": {
		"actors", "supervisor", "dcp/mcbp", "dcp/kv", "rebalance/vbmap", "rebalance/store", "rebalance/internal/session",
		"rebalance/internal/agentd/command",
	},
	"rebalance/internal/remote/engine": {
		"rebalance/cluster", "dcp/mcbp", "dcp/kv", "rebalance/internal/session", "rebalance/internal/health", "rebalance/internal/mgmt",
		"rebalance/internal/verify", "rebalance/internal/errdata", "rebalance/internal/agentd/command",
	},
	"rebalance/internal/remote/server": {
		"actors", "supervisor", "dcp", "rebalance/internal/agent", "rebalance/internal/agentd", "rebalance/internal/errdata",
		"rebalance/internal/remote/wire", "rebalance/internal/wakeful",
	},
	"rebalance/cluster": {
		"dcp", "dcp/kv", "dcp/mcbp", "rebalance/store", "rebalance/vbmap", "rebalance/internal/advice", "rebalance/internal/lists",
		"rebalance/schedule",
	},
	"rebalance": {
		"rebalance/cluster", "actors", "supervisor", "supervisor/metrics", "dcp", "dcp/kv", "rebalance/vbmap", "rebalance/store",
		"rebalance/internal/mgmt", "rebalance/internal/session", "rebalance/internal/publish", "rebalance/internal/compaction",
		"rebalance/internal/health", "rebalance/internal/agent", "rebalance/internal/agentd", "rebalance/internal/remote",
		"rebalance/internal/remote/wire", "rebalance/internal/remote/engine", "rebalance/internal/remote/host",
		"rebalance/internal/logs", "rebalance/internal/settings", "rebalance/internal/catalog", "rebalance/internal/nodes",
		"rebalance/internal/planner", "rebalance/internal/janitor", "rebalance/internal/rebalancer", "rebalance/internal/control",
		"rebalance/internal/agentd/command", "rebalance/internal/view",
	},

	// Managers and agents in processes of their own.
	"rebalance/internal/remote/wire/wiretest": {},
	"rebalance/internal/remote/transport":     {"rebalance/internal/connlimit"},
	"rebalance/internal/remote/host": {
		"rebalance/cluster", "actors", "supervisor", "supervisor/metrics", "dcp", "dcp/kv", "rebalance/internal/agent",
		"rebalance/internal/agentd", "rebalance/internal/errdata", "rebalance/internal/health", "rebalance/internal/session",
		"rebalance/internal/remote/engine", "rebalance/internal/remote/server", "rebalance/internal/remote/transport",
		"rebalance/internal/remote/wire", "rebalance/internal/remote/released",
	},
}

// layer is where a package stands, counted from the bottom. Tests may import more than the package that they test,
// such as the embedded node, but nothing from a higher layer.
func layer(dir string) int {
	above := []string{"actors", "supervisor", "dcp", "rebalance", "rebalance/cmd", "test"}
	for i, folder := range slices.Backward(above) {
		if within(dir, folder) {
			return i
		}
	}
	return len(above)
}

func TestImportsGoOneWay(t *testing.T) {
	for _, s := range goFiles(t) {
		allowed, known := mayImport[s.dir]
		top := within(s.dir, "rebalance/cmd") || within(s.dir, "test")
		if !assert.Truef(t, known || top, "%s: package %s has no entry in mayImport", s.file, s.dir) {
			continue
		}
		for _, imported := range s.imports() {
			dir, ok := ours(imported)
			if !ok || dir == s.dir {
				continue
			}
			switch {
			case within(dir, "test") && within(s.dir, "test"):
			case within(dir, "test"):
				assert.Failf(t, "nothing but test/ imports test/", "%s imports %s", s.file, dir)
			case top:
			case s.test:
				assert.LessOrEqualf(t, layer(dir), layer(s.dir), "%s imports %s from a layer above", s.file, dir)
			default:
				assert.Containsf(t, allowed, dir, "%s may not import %s", s.file, dir)
			}
		}
	}
}

// Proto.Actor only runs the mailboxes. Everything about Erlang's processes is implemented by us, in one place.
func TestOnlyOneFileTouchesProtoActor(t *testing.T) {
	const protoActor = "github.com/asynkron/protoactor-go"
	var users []string
	for _, s := range goFiles(t) {
		for _, imported := range s.imports() {
			if within(imported, protoActor) && !within(s.dir, "test") {
				users = append(users, s.file)
				assert.Equalf(t, protoActor+"/actor", imported, "%s: only the package actor is used", s.file)
			}
		}
	}
	assert.Equal(t, []string{"actors/system.go"}, users)
}
