package layout

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/long"
)

// The folder is a fixture of the first release that can recover.
func TestTheStepsOfARecovery(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(filepath.Join(dir, private), os.DirFS("testdata/recovering")))
	c, err := Read(dir)
	require.NoError(t, err)
	datadriven.RunTest(t, "testdata/recovery", func(_ *testing.T, d *datadriven.TestData) string {
		if d.Cmd == "forecast" {
			return describe(c.ForecastPlan("cluster"))
		}
		p := &Plan{}
		c.recoverFirst(p, "cluster")
		c.concludeRecovery(p)
		assert.Subset(t, c.ChangePlan("cluster").Steps, p.Steps)
		return describe(p)
	})
	assert.NotContains(t, c.ChangePlan("cluster").Script(), "nodes retire", "the recovery has taken the lost nodes out")
	c.Change.Leaving = append(c.Change.Leaving, Leaving{Name: "n4", Address: "e"})
	assert.Contains(t, c.ChangePlan("cluster").Script(), "nodes retire n2 n4", "a node that is retired later is still a member")
}

func TestARecoveryReplacesThePasswordAndTheCAOfEtcdOnce(t *testing.T) {
	long.Only(t)
	successor := Host{Name: "n3", Address: "10.0.0.4"}
	for name, before := range map[string]func(dir string){
		"at rest":                     func(string) {},
		"after a replacement stopped": func(dir string) { require.NoError(t, replace(t, dir, "n1", successor)) },
		"while the CAs are being replaced": func(dir string) {
			c, err := Read(dir)
			require.NoError(t, err)
			require.NoError(t, c.Trust(dir))
		},
	} {
		dir, read := threeHosts(t)
		before(dir)
		declare := func(lost string) (bool, error) {
			c, err := Read(dir)
			require.NoError(t, err)
			begins, err := c.DeclareLost(dir, strings.Fields(lost), []Host{successor}, "")
			if err == nil {
				err = c.Write(dir, false)
			}
			return begins, err
		}
		_, err := declare("n1")
		require.ErrorContains(t, err, "etcd keeps its quorum", name)
		_, err = declare("n0 n1 n2")
		require.ErrorContains(t, err, "none of the running managers", name)

		password, clients := read("n2/password"), read("n2/ca.pem")
		leaf := func(host string) *x509.Certificate {
			pair, err := tls.X509KeyPair([]byte(read(host+"/etcd.pem")), []byte(read(host+"/etcd.key")))
			require.NoError(t, err, name)
			return pair.Leaf
		}
		lost := leaf("n0")
		begins, err := declare("n0 n1")
		require.NoError(t, err, name)
		assert.True(t, begins, name)
		assert.NotEqual(t, password, read("n2/password"), name)
		assert.Equal(t, read("n2/password"), read("n3/password"), name)
		assert.Equal(t, clients, read("n2/ca.pem"), name)
		roots := x509.NewCertPool()
		require.True(t, roots.AppendCertsFromPEM([]byte(read("n2/etcd-ca.pem"))))
		for certificate, trusted := range map[*x509.Certificate]bool{lost: false, leaf("n2"): true, leaf("n3"): true} {
			_, err := certificate.Verify(x509.VerifyOptions{Roots: roots})
			assert.Equal(t, trusted, err == nil, "%s: %v: %v", name, certificate.Subject, err)
		}

		secrets := read("n2/password") + read("n2/etcd-ca.pem") + read("n2/etcd.key")
		begins, err = declare("n0 n1")
		require.NoError(t, err, name)
		assert.False(t, begins, name)
		assert.Equal(t, secrets, read("n2/password")+read("n2/etcd-ca.pem")+read("n2/etcd.key"), name)

		require.NoError(t, write(filepath.Join(dir, private, soleMember, finished), nil, shared))
		c, err := Read(dir)
		require.NoError(t, err)
		assert.True(t, c.Change.allLost(), name)
		begins, err = c.DeclareLost(dir, []string{"n3"}, nil, "")
		require.NoError(t, err, name)
		assert.True(t, begins, "%s: the new machine is lost while it joins", name)
	}
}
