package folder

import (
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/configs"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/deploy"
	"github.com/shearpin/shearpin/test/long"
)

func TestAHostThatJoinsInheritsTheUserAndPortsOfItsCluster(t *testing.T) {
	long.Only(t)
	for release, want := range map[string]struct {
		user   string
		system bool
	}{"0.4": {`"@shearpin"`, false}, "format2": {`"@ns_server"`, true}} {
		dir := t.TempDir()
		first := layout.New(3, "embedded", "orders") // the fixtures have no keys, which would expire
		first.Hosts = []layout.Host{{Name: "n0", Address: "10.0.0.1"}, {Name: "n1", Address: "10.0.0.2"}, {Name: "n2", Address: "10.0.0.3"}}
		require.NoError(t, Write(first, dir, false))
		require.NoError(t, os.Remove(filepath.Join(dir, layout.Private, layout.Description)))
		require.NoError(t, os.CopyFS(filepath.Join(dir, layout.Private), os.DirFS("../testdata/"+release)))
		c, err := layout.Read(dir)
		require.NoError(t, err)
		before := c.Format
		added, err := c.Add([]layout.Host{{Name: "n3", Address: "10.0.0.4"}})
		require.NoError(t, err)
		require.NoError(t, Write(c, dir, false))

		agent, err := os.ReadFile(filepath.Join(dir, "n3/agent.yaml"))
		require.NoError(t, err)
		assert.Contains(t, string(agent), "user: "+want.user)
		expect := map[bool]assert.ComparisonAssertionFunc{true: assert.Contains, false: assert.NotContains}[want.system]
		expect(t, string(agent), `system: "0.0.0.0:11206"`)
		expect(t, deploy.For(c, dir).StartPlan([]layout.Host{added[0]}, nil).Script(), "--system-port 11206")
		c, err = layout.Read(dir)
		require.NoError(t, err)
		assert.Equal(t, before, c.Format)
	}
}

func TestPageCertificateLifetimeIsWithinAppleLimit(t *testing.T) {
	dir, c := t.TempDir(), layout.New(1, "embedded", "orders")
	c.Hosts = []layout.Host{{Name: "n0", Address: "10.0.0.1"}}
	require.NoError(t, Write(c, dir, false))
	pair, err := tls.LoadX509KeyPair(dir+"/n0/control.pem", dir+"/n0/control.key")
	require.NoError(t, err)
	assert.LessOrEqual(t, pair.Leaf.NotAfter.Sub(pair.Leaf.NotBefore), 825*24*time.Hour)
}

func TestInvalidConfigurationIsNeverWritten(t *testing.T) {
	dir, c := t.TempDir(), layout.New(1, "embedded", "orders")
	_, err := c.Add([]layout.Host{{Name: "n0", Address: "10.0.0.1"}})
	require.NoError(t, err)
	c.SystemPort = layout.AgentPort // as after an edit of cluster.json
	require.ErrorContains(t, Write(c, dir, false), "n0/agent.yaml")
	assert.NoFileExists(t, dir+"/n0/agent.yaml")
}

func TestCertificatesListAllHostAddresses(t *testing.T) {
	long.Only(t)
	dir, c := t.TempDir(), layout.New(3, "embedded", "orders")
	_, err := c.Add([]layout.Host{{Name: "n0", Address: "10.0.0.1"}, {Name: "n1", Address: "10.0.0.2"}, {Name: "n2", Address: "10.0.0.3"}})
	require.NoError(t, err)
	c.Format = 2
	require.NoError(t, Write(c, dir, false))
	c, err = layout.Read(dir)
	require.NoError(t, err)

	renew, err := c.SetAddresses(map[string][]string{"n1": {"10.0.1.2", "db1.example.com"}})
	require.NoError(t, err)
	assert.True(t, renew)
	require.NoError(t, Write(c, dir, renew))
	for _, name := range []string{"etcd", "engine", "control"} {
		pair, err := tls.LoadX509KeyPair(filepath.Join(dir, "n1", name+".pem"), filepath.Join(dir, "n1", name+".key"))
		require.NoError(t, err)
		for _, address := range []string{"10.0.0.2", "10.0.1.2", "db1.example.com"} {
			require.NoError(t, pair.Leaf.VerifyHostname(address), name)
		}
	}
	stored, err := os.ReadFile(filepath.Join(dir, layout.Private, layout.Description))
	require.NoError(t, err)
	fixture, err := os.ReadFile("../testdata/fails_over_groups/" + layout.Description)
	require.NoError(t, err)
	assert.JSONEq(t, string(fixture), string(stored))

	c, err = layout.Read(dir)
	require.NoError(t, err)
	_, err = c.Alter(dir, []string{"n1"}, []layout.Host{{Name: "n1", Address: "10.0.0.4"}}, 0)
	require.NoError(t, err)
	assert.Empty(t, c.Addresses, "a successor inherits none")
}

func threeHosts(t *testing.T) (dir string, read func(string) string) {
	dir, c := t.TempDir(), layout.New(3, "embedded", "orders")
	c.Hosts = []layout.Host{{Name: "n0", Address: "10.0.0.1"}, {Name: "n1", Address: "10.0.0.2"}, {Name: "n2", Address: "fd00::3"}}
	require.NoError(t, Write(c, dir, false))
	return dir, func(name string) string {
		text, err := os.ReadFile(filepath.Join(dir, name))
		require.NoError(t, err)
		return string(text)
	}
}

func replace(t *testing.T, dir, name string, with layout.Host) error {
	c, err := layout.Read(dir)
	require.NoError(t, err)
	_, err = c.Alter(dir, []string{name}, []layout.Host{with}, 0)
	require.NoError(t, err)
	return Write(c, dir, false)
}

func TestASuccessorGetsNewKeysOnceEvenIfInitIsInterrupted(t *testing.T) {
	long.Only(t)
	dir, read := threeHosts(t)
	old, same := read("n1/agent.key"), layout.Host{Name: "n1", Address: "10.0.0.2"}
	obstacle := filepath.Join(dir, layout.PrometheusFolder, "agents.json")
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
		"after: 30s, hand_over: true}", "after: 9m} # mine", `  - {name: "n2", `,
		"  # the big one\n  - {name: \"n2\", weight: 2, ").Replace(read("n0/cluster.yaml"))
	require.NoError(t, layout.WriteFile(filepath.Join(dir, "n0/cluster.yaml"), []byte(edited), layout.SharedMode))
	require.NoError(t, replace(t, dir, "n1", layout.Host{Name: "n3", Address: "10.0.0.4"}))
	for _, want := range []string{
		"# the big one\n  - name: n2\n    weight: 2\n", "/mine # shared", "after: 9m} # mine",
		"10.0.0.4:11207", "10.0.0.4:2379", "10.0.0.4:8092", "\n\n# For commands",
	} {
		assert.Contains(t, read("n0/cluster.yaml"), want)
	}
	for _, name := range []string{"n0/cluster.yaml", "n2/etcd.yaml", "n3/cluster.yaml", "_prometheus/managers.json"} {
		assert.NotContains(t, read(name), "10.0.0.2", name)
	}

	require.NoError(t, layout.WriteFile(filepath.Join(dir, "n0/cluster.yaml"), []byte("{nodes: [],\n store: a}"), layout.SharedMode))
	require.ErrorContains(t, replace(t, dir, "n1", layout.Host{Name: "n3", Address: "10.0.0.4"}), "cannot be updated")
}

func TestUnfinishedChangeInFormat3CanBeOpened(t *testing.T) {
	long.Only(t)
	dir, _ := threeHosts(t)
	require.NoError(t, os.Remove(filepath.Join(dir, layout.Private, layout.Description)))
	require.NoError(t, os.CopyFS(filepath.Join(dir, layout.Private), os.DirFS("../testdata/format3")))
	c, err := layout.Read(dir)
	require.NoError(t, err)
	require.Error(t, c.CheckFinished())
	assert.Regexp(t, `on 10.0.0.4 'shearpin etcd promote'\n.*etcd remove "https://10.0.0.2:2380"'`,
		deploy.For(c, dir).ChangePlan().Script())
}

func TestNewManagerInheritsClusterAddBackSetting(t *testing.T) {
	long.Only(t)
	for addsBack, want := range map[bool]string{true: "add_back_after: 30s, hand_over: true}", false: `{mode: "on", after: 2m}`} {
		dir, c := t.TempDir(), layout.New(3, "embedded", "orders")
		require.True(t, c.AddsBack)
		c.Hosts, c.AddsBack = []layout.Host{
			{Name: "n0", Address: "10.0.0.1"}, {Name: "n1", Address: "10.0.0.2"}, {Name: "n2", Address: "10.0.0.3"},
		}, addsBack
		require.NoError(t, Write(c, dir, false))
		require.NoError(t, replace(t, dir, "n1", layout.Host{Name: "n3", Address: "10.0.0.4"}))
		text, err := os.ReadFile(filepath.Join(dir, "n3/cluster.yaml"))
		require.NoError(t, err)
		assert.Contains(t, string(text), want)
		c, err = layout.Recover(dir)
		require.NoError(t, err)
		assert.Equal(t, addsBack, c.AddsBack)
		assert.Equal(t, addsBack, c.HandsOver)
		assert.Equal(t, addsBack, c.WatchesDisks)
		assert.True(t, c.Retries)
	}
	for fixture, want := range map[string]bool{"0.4": false, "addresses": false, "adds_back": true, "hands_over": true} {
		dir := t.TempDir()
		require.NoError(t, os.CopyFS(filepath.Join(dir, layout.Private), os.DirFS("../testdata/"+fixture)))
		c, err := layout.Read(dir)
		require.NoError(t, err)
		assert.Equal(t, want, c.AddsBack, fixture)
		text, err := configs.Render(c, "cluster.yaml", c.Hosts[0])
		require.NoError(t, err)
		assert.Equal(t, fixture == "hands_over", strings.Contains(string(text), "hand_over"), fixture)
		assert.NotRegexp(t, "disk_period|retry", string(text), fixture)
	}
}

func TestMaxNodesFollowsTheGroupsUnlessItIsTheOperatorsOrTheClusterIsOlder(t *testing.T) {
	long.Only(t)
	racks := func(from, to int) (hosts []layout.Host) {
		for i := from; i < to; i++ {
			h := layout.Host{Name: fmt.Sprint("n", i), Address: fmt.Sprint("10.0.0.", i+1), Group: fmt.Sprint("rack-", i%3)}
			hosts = append(hosts, h)
		}
		return hosts
	}
	for name, c := range map[string]struct {
		fixture, edit string
		want          []int
	}{
		"new":    {"fails_over_groups", "", []int{0, 2, 3}},
		"edited": {"fails_over_groups", "max_nodes: 1, ", []int{1, 1, 1}},
		"older":  {"watches_disks", "", []int{0, 0, 0}},
	} {
		old := t.TempDir()
		require.NoError(t, os.CopyFS(filepath.Join(old, layout.Private), os.DirFS("../testdata/"+c.fixture)))
		stored, err := layout.Read(old)
		require.NoError(t, err)
		dir, cluster := t.TempDir(), layout.New(3, "embedded", "orders")
		cluster.FailsOverGroups = stored.FailsOverGroups
		path := filepath.Join(dir, "n0/cluster.yaml")
		for i, want := range c.want {
			_, err := cluster.Add(racks(3*i, 3*i+3))
			require.NoError(t, errors.Join(err, Write(cluster, dir, false)))
			text, err := os.ReadFile(path)
			require.NoError(t, err)
			if i == 0 {
				text = []byte(strings.Replace(string(text), "auto_failover: {", "auto_failover: {"+c.edit, 1))
				require.NoError(t, os.WriteFile(path, text, 0o600))
			}
			file, err := config.Parse(path, text)
			require.NoError(t, err)
			assert.Equal(t, want, file.AutoFailover.MaxNodes, "%s, step %d", name, i)
			assert.Equal(t, "on", file.AutoFailover.Mode)
			cluster, err = layout.Read(dir)
			require.NoError(t, err)
		}
	}
}

func TestManagersAreSpreadOverTheGroups(t *testing.T) {
	dir, c := t.TempDir(), layout.New(3, "embedded", "orders")
	var hosts []layout.Host
	for i := range 6 {
		hosts = append(hosts, layout.Host{Name: fmt.Sprint("n", i), Address: fmt.Sprint("10.0.0.", i+1), Group: fmt.Sprint("rack-", i/2)})
	}
	_, err := c.Add(hosts)
	require.NoError(t, errors.Join(err, Write(c, dir, false)))
	assert.Equal(t, []string{"n0", "n2", "n4"}, layout.Names(c.ManagerHosts()))
	assert.Equal(t, 2, c.MaxNodes())
	for group, want := range map[string]string{"rack-0": "new", "rack-1": "n1"} {
		c, err = layout.Read(dir)
		require.NoError(t, err)
		_, err = c.Alter(dir, []string{"n0"}, []layout.Host{{Name: "new", Address: "10.0.0.9", Group: group}}, 0)
		require.NoError(t, err)
		assert.Equal(t, []string{want}, c.Change.Promoted, group)
		assert.Empty(t, c.GroupWithQuorum())
	}

	c = layout.New(3, "embedded", "orders")
	_, err = c.Add(hosts[:4])
	require.NoError(t, err)
	assert.Equal(t, "rack-0", c.GroupWithQuorum())
}
