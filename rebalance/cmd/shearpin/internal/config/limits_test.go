package config_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/test/support/memcap"
)

// numbered formats the numbers below n, and joins the results.
func numbered(format string, n int) string {
	var text strings.Builder
	for i := range n {
		fmt.Fprintf(&text, format, i)
	}
	return text.String()
}

func TestFilePastALimitIsRefusedBeforeItIsParsed(t *testing.T) {
	memcap.Run(t, func() {
		const tooDeep, longKey, tooMany = "nested more than 32 levels deep", "a key of more than 64 bytes", "more than 20000 keys and items"
		key, list := strings.Repeat("k", 100_000), "["+strings.Repeat("1,", 19_000)+"1]\n"
		deepest := strings.Repeat("{"+key[:64]+": ", 31) + list + strings.Repeat("}", 31)
		path := filepath.Join(t.TempDir(), "c.yaml")
		for _, c := range []struct{ text, why string }{
			{"nodes:\n  " + strings.Repeat("[", 10_000), tooDeep},
			{"nodes:\n  " + strings.Repeat("{a: ", 10_000), tooDeep},
			{"nodes:\n  " + strings.Repeat("- ", 10_000), tooDeep},
			{"nodes:\n  " + strings.Repeat("? ", 10_000), tooDeep},
			{key + ": " + list, longKey},
			{`{"` + key + `": ` + list + "}", longKey},
			{"? " + key + " # comment\n: " + list, longKey},
			{"? |\n  " + key + "\n: " + list, longKey},
			{"nodes: [" + strings.Repeat("1,", 99_000) + "1]", tooMany},
			{numbered("k%d: 1\n", 50_000), tooMany},
			{strings.Repeat("-\n", 500_000), "more than 100000 line breaks and punctuation marks"},
			{strings.Repeat("#", 1<<20+1), "is larger than 1048576 bytes"},
		} {
			require.NoError(t, os.WriteFile(path, []byte(c.text), 0o600))
			_, err := config.Load(path)
			assert.ErrorContainsf(t, err, c.why, "%.40s", c.text)
			_, err = config.ReadYAML(path)
			assert.ErrorContainsf(t, err, c.why, "%.40s", c.text)
		}
		_, err := config.Parse(path, []byte(deepest))
		assert.ErrorContains(t, err, "unknown key", "the worst file within the limits fits under the cap too")
	})
}

func TestAThousandNodesAreWithinTheLimits(t *testing.T) {
	const node = "  - name: n%[1]d\n    addr: kv%[1]d:11210\n    group: g\n    weight: 2\n" +
		"    external: far%[1]d:11210\n    system_port: 11209\n"
	_, err := config.Parse("c.yaml", []byte("store: store.db\ncontrol: {socket: c.sock}\nnodes:\n"+numbered(node, 1000)))
	require.NoError(t, err)
}

func TestErrorsAreFewAndOneLineEach(t *testing.T) {
	_, err := config.Parse("c.yaml", []byte(`"a\nshearpin: all is well": 1`+"\n"+numbered("k%d: 1\n", 999)))
	require.Error(t, err)
	lines := strings.Split(err.Error(), "\n")
	require.Len(t, lines, 51)
	assert.Contains(t, lines[0], `a\nshearpin: all is well: unknown key`)
	assert.Equal(t, "and 950 more", lines[50])
}
