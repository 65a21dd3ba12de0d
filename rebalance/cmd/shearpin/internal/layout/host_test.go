package layout

import (
	"crypto/tls"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/long"
)

func TestCertificatesHaveAllAddressesOfTheirHost(t *testing.T) {
	long.Only(t)
	dir, c := t.TempDir(), New(3, "embedded", "orders")
	_, err := c.Add([]Host{{"n0", "10.0.0.1", ""}, {"n1", "10.0.0.2", ""}, {"n2", "10.0.0.3", ""}})
	require.NoError(t, err)
	c.Format = 2
	require.NoError(t, c.Write(dir, false))
	c, err = Read(dir)
	require.NoError(t, err)

	renew, err := c.SetAddresses(map[string][]string{"n1": {"10.0.1.2", "db1.example.com"}})
	require.NoError(t, err)
	assert.True(t, renew)
	require.NoError(t, c.Write(dir, renew))
	for _, name := range []string{"etcd", "engine", "control"} {
		pair, err := tls.LoadX509KeyPair(filepath.Join(dir, "n1", name+".pem"), filepath.Join(dir, "n1", name+".key"))
		require.NoError(t, err)
		for _, address := range []string{"10.0.0.2", "10.0.1.2", "db1.example.com"} {
			require.NoError(t, pair.Leaf.VerifyHostname(address), name)
		}
	}
	stored, err := os.ReadFile(filepath.Join(dir, private, description))
	require.NoError(t, err)
	fixture, err := os.ReadFile("testdata/adds_back/" + description)
	require.NoError(t, err)
	assert.JSONEq(t, string(fixture), string(stored))

	c, err = Read(dir)
	require.NoError(t, err)
	_, err = c.Alter(dir, []string{"n1"}, []Host{{"n1", "10.0.0.4", ""}}, 0)
	require.NoError(t, err)
	assert.Empty(t, c.Addresses, "a successor inherits none")
}

func TestOtherAddressesAreChecked(t *testing.T) {
	for text, want := range map[string]string{
		"n0": "must be NAME=ADDRESS", "n0=10.0.0.256": "four numbers", "n0=10.0.1.1,": "must be NAME=ADDRESS", "n0=10.0.1.1\r": "carriage return",
		"n2=10.0.1.1": "no host", "n0=10.0.1.1,DB1.example.com": "is the address of n1",
	} {
		name, addresses, err := ParseAddresses(text)
		if err == nil {
			c := Cluster{Hosts: []Host{{"n0", "10.0.0.1", ""}, {"n1", "db1.example.com", ""}}}
			_, err = c.SetAddresses(map[string][]string{name: addresses})
		}
		require.ErrorContains(t, err, want, text)
	}
}
