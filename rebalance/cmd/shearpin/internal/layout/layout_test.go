package layout

import (
	"crypto/tls"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestAHostThatJoinsInheritsTheUserAndPortsOfItsCluster(t *testing.T) {
	for release, want := range map[string]struct {
		user   string
		system bool
	}{"0738cc3": {`"@shearpin"`, false}, "format2": {`"@ns_server"`, true}} {
		dir := t.TempDir()
		require.NoError(t, os.CopyFS(filepath.Join(dir, private), os.DirFS("testdata/"+release)))
		c, err := Read(dir)
		require.NoError(t, err)
		before := c.Format
		added, err := c.Add([]Host{{Name: "n3", Address: "10.0.0.4"}})
		require.NoError(t, err)
		require.NoError(t, c.Write(dir, false))

		agent, err := os.ReadFile(filepath.Join(dir, "n3/agent.yaml"))
		require.NoError(t, err)
		assert.Contains(t, string(agent), "user: "+want.user)
		expect := map[bool]assert.ComparisonAssertionFunc{true: assert.Contains, false: assert.NotContains}[want.system]
		expect(t, string(agent), `system: "0.0.0.0:11206"`)
		expect(t, c.Join(added[0]), "--system-port 11206")
		c, err = Read(dir)
		require.NoError(t, err)
		assert.Equal(t, before, c.Format)
	}
}

func TestAppleAcceptsTheLifetimeOfThePagesCertificate(t *testing.T) {
	dir, c := t.TempDir(), New(1, "embedded", "orders")
	c.Hosts = []Host{{Name: "n0", Address: "10.0.0.1"}}
	require.NoError(t, c.Write(dir, false))
	pair, err := tls.LoadX509KeyPair(dir+"/n0/control.pem", dir+"/n0/control.key")
	require.NoError(t, err)
	assert.LessOrEqual(t, pair.Leaf.NotAfter.Sub(pair.Leaf.NotBefore), 825*24*time.Hour)
}
