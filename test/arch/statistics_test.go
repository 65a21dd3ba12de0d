package arch

import (
	"go/ast"
	"regexp"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
)

// statisticsFiles may spell the names of an engine's statistics. Package stat has all that more
// than one package reads. The health checks keep those that only they read, to measure usage.
var statisticsFiles = []string{
	"dcp/kv/stat/names.go", "dcp/kv/stat/stat.go", "rebalance/internal/health/resources.go", "rebalance/internal/health/ephemeral.go",
}

// The embedded node has its own names, because it shares no logic with the code that reads them.
func TestEachStatisticIsNamedInOnePlace(t *testing.T) {
	statistic := regexp.MustCompile(`^"((ep|vb)_.*|curr_items|mem_used)"$`)
	namedIn := map[string]string{}
	for _, s := range goFiles(t) {
		if s.test || within(s.dir, "test") || within(s.dir, "dcp/kvnode") {
			continue
		}
		for n := range ast.Preorder(s.ast) {
			literal, ok := n.(*ast.BasicLit)
			if !ok || !statistic.MatchString(literal.Value) {
				continue
			}
			assert.Truef(t, slices.Contains(statisticsFiles, s.file), "%s: use package stat for %s", s.at(n), literal.Value)
			if other, isNamed := namedIn[literal.Value]; isNamed && len(literal.Value) > len(`"ep_"`) {
				assert.Equalf(t, other, s.dir, "%s is named in two packages", literal.Value)
			}
			namedIn[literal.Value] = s.dir
		}
	}
	assert.Contains(t, namedIn, `"ep_degraded_mode"`)
}
