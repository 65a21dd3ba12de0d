package configs

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/goccy/go-yaml"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// The command is the name of a file. An input line edits the template of the donor n0 or the heir
// n1: NAME|OLD|NEW. The output has the sections in which the result differs from the heir's
// template.
func TestInheritance(t *testing.T) {
	c := layout.New(3, "/opt/couchbase/bin/memcached", "orders")
	c.Hosts = []layout.Host{{Name: "n0", Address: "10.0.0.1"}, {Name: "n1", Address: "10.0.0.2"}, {Name: "n2", Address: "10.0.0.3"}}
	datadriven.RunTest(t, "testdata/inherit", func(t *testing.T, d *datadriven.TestData) string {
		texts := map[string][]byte{}
		for _, h := range c.Hosts {
			text, err := Render(c, d.Cmd, h)
			require.NoError(t, err)
			texts[h.Name] = text
		}
		defaults := texts["n1"]
		for line := range strings.Lines(d.Input) {
			parts := strings.Split(strings.ReplaceAll(strings.TrimSpace(line), `\n`, "\n"), "|")
			require.Contains(t, string(texts[parts[0]]), parts[1])
			texts[parts[0]] = bytes.Replace(texts[parts[0]], []byte(parts[1]), []byte(parts[2]), 1)
		}
		in, err := NewInheritance(c, c.Hosts[1], []byte("node: n0"))
		require.NoError(t, err)
		merged, err := in.Merge(d.Cmd, texts["n0"], texts["n1"])
		require.NoError(t, err)
		require.NoError(t, checkRendered(d.Cmd, merged))
		require.Equal(t, firstLine(defaults), firstLine(merged))

		var was, now map[string]any
		require.NoError(t, errors.Join(yaml.Unmarshal(defaults, &was), yaml.Unmarshal(merged, &now)))
		var lines []string
		for _, key := range lists.Union(slices.Sorted(maps.Keys(was)), slices.Sorted(maps.Keys(now))) {
			if !reflect.DeepEqual(was[key], now[key]) {
				lines = append(lines, fmt.Sprint(key, ": ", now[key]))
			}
		}
		return strings.Join(slices.Concat(lines, in.Notes, []string{fmt.Sprint("files: ", slices.Sorted(maps.Keys(in.Files)))}), "\n")
	})
}
