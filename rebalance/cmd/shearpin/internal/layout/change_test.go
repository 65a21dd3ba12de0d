package layout

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/long"
)

var random = regexp.MustCompile(`\b([A-Z2-7]{26}|[0-9a-f]{64})\b`)

// new starts a cluster, alter is a later call of init, and finish stands for running its script. An input line has a host or -NAME for --retire.
func TestTheStepsOfAChange(t *testing.T) {
	long.Only(t)
	var dir string
	datadriven.RunTest(t, "testdata/changes", func(_ *testing.T, d *datadriven.TestData) string {
		var hosts []Host
		var retire []string
		for _, word := range strings.Fields(d.Input) {
			if name, found := strings.CutPrefix(word, "-"); found {
				retire = append(retire, name)
				continue
			}
			h, err := ParseHost(word)
			require.NoError(t, err)
			hosts = append(hosts, h)
		}
		managers := 0
		d.MaybeScanArgs(t, "managers", &managers)
		if d.Cmd == "new" {
			dir = t.TempDir()
			c := New(managers, "embedded", "orders")
			c.Hosts = hosts
			require.NoError(t, c.Write(dir, false))
			return ""
		}
		c, err := Read(dir)
		require.NoError(t, err)
		if d.Cmd == "finish" {
			require.NoError(t, write(filepath.Join(dir, private, finished), []byte(c.Change.ID+"\n"), 0o600))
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
		require.NoError(t, c.Write(dir, false))
		if c.Change.ID == before {
			return "the same script"
		}
		said := fmt.Sprintln("managers:", Names(c.managers()))
		if d.HasArg("steps") {
			said += random.ReplaceAllString(describe(c.ChangePlan("cluster")), "X")
		}
		return said
	})
}

func threeHosts(t *testing.T) (dir string, read func(string) string) {
	dir, c := t.TempDir(), New(3, "embedded", "orders")
	c.Hosts = []Host{{Name: "n0", Address: "10.0.0.1"}, {Name: "n1", Address: "10.0.0.2"}, {Name: "n2", Address: "fd00::3"}}
	require.NoError(t, c.Write(dir, false))
	return dir, func(name string) string {
		text, err := os.ReadFile(filepath.Join(dir, name))
		require.NoError(t, err)
		return string(text)
	}
}

func replace(t *testing.T, dir, name string, with Host) error {
	c, err := Read(dir)
	require.NoError(t, err)
	_, err = c.Alter(dir, []string{name}, []Host{with}, 0)
	require.NoError(t, err)
	return c.Write(dir, false)
}

func TestASuccessorGetsNewKeysOnceEvenIfInitIsInterrupted(t *testing.T) {
	long.Only(t)
	dir, read := threeHosts(t)
	old, same := read("n1/agent.key"), Host{Name: "n1", Address: "10.0.0.2"}
	obstacle := filepath.Join(dir, prometheusFolder, "agents.json")
	require.NoError(t, os.Remove(obstacle))
	require.NoError(t, os.MkdirAll(obstacle+"/full", 0o700))
	require.Error(t, replace(t, dir, "n1", same))
	key := read("n1/agent.key")
	assert.NotEqual(t, old, key)

	require.NoError(t, os.RemoveAll(obstacle))
	require.NoError(t, replace(t, dir, "n1", same))
	assert.Equal(t, key, read("n1/agent.key"))
}

func TestAReplacementKeepsTheOperatorsEdits(t *testing.T) {
	long.Only(t)
	dir, read := threeHosts(t)
	edited := strings.NewReplacer("prefix: /shearpin", "prefix: /mine # shared",
		"after: 30s}", "after: 9m} # mine", `  - {name: "n2", `, "  # the big one\n  - {name: \"n2\", weight: 2, ").Replace(read("n0/cluster.yaml"))
	require.NoError(t, write(filepath.Join(dir, "n0/cluster.yaml"), []byte(edited), shared))
	require.NoError(t, replace(t, dir, "n1", Host{Name: "n3", Address: "10.0.0.4"}))
	for _, want := range []string{
		"# the big one\n  - name: n2\n    weight: 2\n", "/mine # shared", "after: 9m} # mine",
		"10.0.0.4:11207", "10.0.0.4:2379", "10.0.0.4:8092", "\n\n# For commands",
	} {
		assert.Contains(t, read("n0/cluster.yaml"), want)
	}
	for _, name := range []string{"n0/cluster.yaml", "n2/etcd.yaml", "n3/cluster.yaml", "_prometheus/managers.json"} {
		assert.NotContains(t, read(name), "10.0.0.2", name)
	}

	require.NoError(t, write(filepath.Join(dir, "n0/cluster.yaml"), []byte("{nodes: [],\n store: a}"), shared))
	require.ErrorContains(t, replace(t, dir, "n1", Host{Name: "n3", Address: "10.0.0.4"}), "cannot be updated")
}

func TestAnUnfinishedChangeOfFormat3Opens(t *testing.T) {
	long.Only(t)
	dir, _ := threeHosts(t)
	require.NoError(t, os.Remove(filepath.Join(dir, private, description)))
	require.NoError(t, os.CopyFS(filepath.Join(dir, private), os.DirFS("testdata/format3")))
	c, err := Read(dir)
	require.NoError(t, err)
	require.Error(t, c.CheckFinished())
	assert.Regexp(t, `on 10.0.0.4 'shearpin etcd promote'\n.*etcd remove "https://10.0.0.2:2380"'`, c.ChangePlan(dir).Script())
}

func TestANewManagerOnlyAddsNodesBackIfItsClusterDoes(t *testing.T) {
	long.Only(t)
	for addsBack, want := range map[bool]string{true: "rebuild_after: 1s, add_back_after: 30s}", false: `{mode: "on", after: 2m}`} {
		dir, c := t.TempDir(), New(3, "embedded", "orders")
		require.True(t, c.AddsBack)
		c.Hosts, c.AddsBack = []Host{{"n0", "10.0.0.1", ""}, {"n1", "10.0.0.2", ""}, {"n2", "10.0.0.3", ""}}, addsBack
		require.NoError(t, c.Write(dir, false))
		require.NoError(t, replace(t, dir, "n1", Host{Name: "n3", Address: "10.0.0.4"}))
		text, err := os.ReadFile(filepath.Join(dir, "n3/cluster.yaml"))
		require.NoError(t, err)
		assert.Contains(t, string(text), want)
		c, err = Recover(dir)
		require.NoError(t, err)
		assert.Equal(t, addsBack, c.AddsBack)
	}
	for fixture, want := range map[string]bool{"0738cc3": false, "addresses": false, "adds_back": true} {
		dir := t.TempDir()
		require.NoError(t, os.CopyFS(filepath.Join(dir, private), os.DirFS("testdata/"+fixture)))
		c, err := Read(dir)
		require.NoError(t, err)
		assert.Equal(t, want, c.AddsBack, fixture)
	}
}
