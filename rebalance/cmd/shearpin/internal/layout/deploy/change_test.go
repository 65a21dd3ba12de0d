package deploy

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/folder"
	"github.com/shearpin/shearpin/test/long"
)

var random = regexp.MustCompile(`\b([A-Z2-7]{26}|[0-9a-f]{64})\b`)

// new starts a cluster, alter is a later call of init, and finish stands for running its script. An
// input line has a host or -NAME for --retire.
func TestTheStepsOfAChange(t *testing.T) {
	long.Only(t)
	var dir string
	datadriven.RunTest(t, "testdata/changes", func(_ *testing.T, d *datadriven.TestData) string {
		var hosts []layout.Host
		var retire []string
		for word := range strings.FieldsSeq(d.Input) {
			if name, found := strings.CutPrefix(word, "-"); found {
				retire = append(retire, name)
				continue
			}
			h, err := layout.ParseHost(word)
			require.NoError(t, err)
			hosts = append(hosts, h)
		}
		managers := 0
		d.MaybeScanArgs(t, "managers", &managers)
		if d.Cmd == "new" {
			dir = t.TempDir()
			c := layout.New(managers, "embedded", "orders")
			c.Hosts = hosts
			require.NoError(t, folder.Write(c, dir, false))
			return ""
		}
		c, err := layout.Read(dir)
		require.NoError(t, err)
		if d.Cmd == "finish" {
			require.NoError(t, layout.WriteFile(filepath.Join(dir, layout.Private, layout.Finished), []byte(c.Change.ID+"\n"), 0o600))
			return ""
		}
		before := ""
		if c.Change != nil {
			before = c.Change.ID
		}
		changes, err := c.Alter(dir, retire, hosts, managers)
		if err != nil {
			return err.Error()
		}
		require.True(t, changes)
		require.NoError(t, folder.Write(c, dir, false))
		if c.Change.ID == before {
			return "the same script"
		}
		output := fmt.Sprintln("managers:", layout.Names(c.ManagerHosts()))
		if d.HasArg("steps") {
			output += random.ReplaceAllString(describe(For(c, "cluster").ChangePlan()), "X")
		}
		return output
	})
}
