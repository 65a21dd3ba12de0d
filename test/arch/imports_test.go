package arch

import (
	"go/ast"
	"go/types"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// layers orders our packages from the bottom up. A package may only import packages of lower
// layers, so those in one layer don't know of each other. "~" stands for rebalance/internal/. The
// command is above all of them.
var layers = [][]string{
	{"dcp/mcbp", "actors/task"},
	{"dcp/kvnode/internal/disk", "dcp/kvnode/internal/subdoc"},
	{"dcp/kvnode", "dcp/kv/stat"}, // the node shares nothing but the wire format with the code that is tested against it
	{"dcp/kvnode/fault", "dcp/kv", "dcp/relay", "actors"},
	{"actors/actortest", "supervisor"},
	{"supervisor/metrics", "dcp"},

	// Helpers, data types and storage.
	{"~util"},
	{"~advice", "~clocks", "~handover", "~record", "~stall"},
	{"rebalance/schedule", "rebalance/vbmap", "~maxttl", "~remote/transport", "~vbstream"},
	{"~route"},
	{"rebalance/store", "rebalance/kvclient", "~workercmd"},
	{"rebalance/cluster", "rebalance/store/etcd", "rebalance/store/storetest", "~collections", "~verify", "~remote/wire"},
	{"~mgmt", "~backlog", "~problems"},
	{
		"rebalance/client", "~backup", "~clientcheck", "~conditions", "~settings", "~diverged", "~engineconn", "~findings", "~health",
		"~insync", "~move", "~remote/admission",
	},

	// Work on one node, or on one bucket.
	{"~enginecmd", "~capacity", "~guardrail", "~mirror", "~progress", "~repair"},
	{"~bucketworker", "~compaction", "~publish", "~remote/engine"},
	{"~catalog", "~erase", "~maintenance", "~remote"},
	{"~nodes", "~remote/nodeagent", "~reports", "~users"},

	// Work on the whole cluster.
	{"~cache", "~comparison", "~failover", "~fence", "~janitor", "~planner", "~scrub"},
	{"~rebalancer"},
	{"~orchestrator"},
	{"~bucketadmin", "~nodeadmin"},
	{"~healing", "~inspect"},
	{"rebalance"},
	{testKit},
}

// testKit is only compiled into tests, so it may use the embedded node and the test bed.
const testKit = "rebalance/rebalancetest"

// testHelpers are the packages under test that any test may import, besides those in test/support.
var testHelpers = []string{"test/engine/daemon", "test/long", "test/memnet", "test/needs", "test/race", "test/seeds"}

// layer returns the position of a package in layers, or -1.
func layer(dir string) int {
	if within(dir, "rebalance/cmd") {
		return len(layers)
	}
	if within(dir, "rebalance/internal/util") {
		dir = "rebalance/internal/util"
	}
	name := strings.Replace(dir, "rebalance/internal/", "~", 1)
	return slices.IndexFunc(layers, func(packages []string) bool { return slices.Contains(packages, name) })
}

// folder returns the position of a package's top-level folder. Tests may import more than the
// package that they test, such as the embedded node, but nothing from a later folder.
func folder(dir string) int {
	for i, top := range slices.Backward([]string{"actors", "supervisor", "dcp", "rebalance", "rebalance/cmd"}) {
		if within(dir, top) {
			return i
		}
	}
	return -1
}

func TestImportsGoOneWay(t *testing.T) {
	for _, s := range goFiles(t) {
		if within(s.dir, "test") || !assert.GreaterOrEqualf(t, layer(s.dir), 0, "%s: add package %s to layers", s.file, s.dir) {
			continue
		}
		for _, imported := range s.imports() {
			dir, ok := ours(imported)
			switch {
			case !ok, dir == s.dir:
			case s.dir == testKit && (dir == "test/support/testbed" || within(dir, "dcp/kvnode")):
			case dir == testKit && !s.test:
				assert.Failf(t, "only tests use the test kit", "%s imports %s", s.file, dir)
			case within(dir, "test"):
				assert.Truef(t, s.test && (slices.Contains(testHelpers, dir) || within(dir, "test/support")), "%s imports %s", s.file, dir)
			case folder(dir) > folder(s.dir):
				assert.Failf(t, "an import goes the wrong way", "%s imports %s", s.file, dir)
			case s.test, within(s.dir, "rebalance/cmd"):
			case within(dir, "dcp/kvnode") && !within(s.dir, "dcp/kvnode"):
				assert.Failf(t, "only tests and the command use the embedded node", "%s imports %s", s.file, dir)
			default:
				assert.Lessf(t, layer(dir), layer(s.dir), "%s imports %s, which is not in a lower layer", s.file, dir)
			}
		}
	}
}

// A struct that embeds a part of the manager from another package hands all of that part's fields
// and methods to its own users.
func TestNoStructEmbedsManagerPartFromAnotherPackage(t *testing.T) {
	for _, s := range goFiles(t) {
		if s.test || !within(s.dir, "rebalance/internal") {
			continue
		}
		ast.Inspect(s.ast, func(n ast.Node) bool {
			if n, ok := n.(*ast.StructType); ok {
				for _, field := range n.Fields.List {
					from, _, foreign := strings.Cut(strings.TrimPrefix(types.ExprString(field.Type), "*"), ".")
					embeds := field.Names == nil && foreign && layer("rebalance/internal/"+from) >= layer("rebalance/internal/nodes")
					assert.Falsef(t, embeds, "%s: name the parts of package %s that are used", s.at(field), from)
				}
			}
			return true
		})
	}
}
