package deploy

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/assert"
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

// If the machines have different releases, only the leader's command is sure to give consent in the
// form that the leader expects.
func TestConsentIsGivenOnTheLeadersMachine(t *testing.T) {
	dir := t.TempDir()
	replaced := layout.New(3, "embedded", "orders")
	replaced.Hosts = []layout.Host{{Name: "n0", Address: "a"}, {Name: "n1", Address: "b"}, {Name: "n2", Address: "c"}}
	require.NoError(t, folder.Write(replaced, dir, false))
	_, err := replaced.Alter(dir, []string{"n2"}, []layout.Host{{Name: "n3", Address: "d"}}, 0)
	require.NoError(t, err)

	dir = t.TempDir()
	require.NoError(t, os.CopyFS(filepath.Join(dir, layout.Private), os.DirFS("../testdata/recovering")))
	recovered, err := layout.Read(dir)
	require.NoError(t, err)

	fakePrograms(t, map[string]string{"ssh": `shift $(($# - 6)); echo shearpin-output-follows
		case $6 in *shearpin.sock*) [ "$5" = "root@$LEADER" ] ;; *) echo "$5 ${6##*; }"; esac`})
	for _, c := range []struct {
		cluster                  *layout.Cluster
		leader, chosen, consents string
	}{
		{replaced, "b", "b", "retire_nodes n2"},
		{replaced, "nobody", "a", "retire_nodes n2"},
		{recovered, recovered.Hosts[1].Address, recovered.Hosts[1].Address, "allowing --allow-loss rebalance"},
	} {
		t.Setenv("LEADER", c.leader)
		p := For(c.cluster, "cluster").ChangePlan()
		p.Steps = slices.DeleteFunc(p.Steps, func(s Step) bool {
			return s.Name != "Find a manager" && s.Name != "Find the leader" && !strings.HasSuffix(s.Run, c.consents)
		})
		output, err := runPlan(t, p)
		require.NoError(t, err, output)
		assert.Contains(t, output, "root@"+c.chosen+" "+c.consents)
	}
}
