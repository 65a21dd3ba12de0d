package layout

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/long"
)

func TestAHostThatJoinsInheritsTheUserAndPortsOfItsCluster(t *testing.T) {
	long.Only(t)
	for release, want := range map[string]struct {
		user   string
		system bool
	}{"0738cc3": {`"@shearpin"`, false}, "format2": {`"@ns_server"`, true}} {
		dir := t.TempDir()
		secrets := New(3, "embedded", "orders") // the fixtures have no keys, which would expire
		secrets.Hosts = []Host{{"n0", "10.0.0.1", ""}, {"n1", "10.0.0.2", ""}, {"n2", "10.0.0.3", ""}}
		require.NoError(t, secrets.Write(dir, false))
		require.NoError(t, os.Remove(filepath.Join(dir, private, description)))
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
		expect(t, c.StartPlan(dir, []Host{added[0]}, nil).Script(), "--system-port 11206")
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

func TestAnAddressThatNoMachineCanHaveIsRefused(t *testing.T) {
	known := []Host{{"a", "fd00::1", ""}, {"b", "db1.example.com", ""}, {"c", "10.0.0.1", ""}, {"old", "10.0.0", ""}}
	add := func(text string) error {
		h, err := ParseHost(text)
		if err == nil {
			_, err = (&Cluster{Hosts: known}).Add([]Host{h})
		}
		return err
	}
	for address, want := range map[string]string{
		"10.0.0.256": "four numbers", "10.0.1": "four numbers", "010.000.000.001": "four numbers", "0x0a000001": "four numbers",
		"0.0.0.0": "no machine", "::": "no machine", "224.0.0.1": "no machine", "255.255.255.255": "no machine",
		"127.0.0.2": "loopback", "LocalHost.": "loopback", "10.0.0.4,10.0.0.5": "--addresses",
		"db1..example.com": "each part", "db-.example.com": "each part",
		"FD00:0::1": "conflicts", "DB1.example.com.": "conflicts", "::ffff:10.0.0.1": "conflicts",
		"10.0.0.2\r": "carriage return", "\uFEFF10.0.0.2": "byte order mark", "10.0.0.2\u00A0": "no-break space", "10.0.0.2\x7f": "U+007F",
	} {
		require.ErrorContains(t, add("new="+address), want, address)
	}
	for _, text := range []string{"new=1db.example.com.", "new=fd00::2,east", "old=10.0.0"} {
		require.NoError(t, add(text))
	}
}

func TestCertificatesAreCutShortByTheirCA(t *testing.T) {
	for left, want := range map[time.Duration]bool{10 * 24 * time.Hour: true, 2 * valid: false} {
		public, key, err := ed25519.GenerateKey(nil)
		require.NoError(t, err)
		template := &x509.Certificate{NotAfter: time.Now().Add(left)}
		certificate, err := x509.CreateCertificate(rand.Reader, template, template, public, key)
		require.NoError(t, err)
		secret, err := x509.MarshalPKCS8PrivateKey(key)
		require.NoError(t, err)
		dir := t.TempDir()
		require.NoError(t, os.Mkdir(filepath.Join(dir, private), 0o700))
		require.NoError(t, write(filepath.Join(dir, private, "ca.pem"), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate}), 0o600))
		require.NoError(t, write(filepath.Join(dir, private, "ca.key"), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: secret}), 0o600))
		_, short, err := CutShort(dir)
		require.NoError(t, err)
		assert.Equal(t, want, short)
	}
}

func TestNoConfigurationIsWrittenThatWouldBeRefused(t *testing.T) {
	dir, c := t.TempDir(), New(1, "embedded", "orders")
	_, err := c.Add([]Host{{Name: "n0", Address: "10.0.0.1"}})
	require.NoError(t, err)
	c.SystemPort = agentPort // as after an edit of cluster.json
	require.ErrorContains(t, c.Write(dir, false), "n0/agent.yaml")
	assert.NoFileExists(t, dir+"/n0/agent.yaml")
}
