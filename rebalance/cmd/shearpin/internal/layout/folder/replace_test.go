package folder

import (
	"crypto/tls"
	"crypto/x509"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/test/long"
)

func TestARecoveryReplacesThePasswordAndTheCAOfEtcdOnce(t *testing.T) {
	long.Only(t)
	successor := layout.Host{Name: "n3", Address: "10.0.0.4"}
	for name, before := range map[string]func(dir string){
		"at rest":                     func(string) {},
		"after a replacement stopped": func(dir string) { require.NoError(t, replace(t, dir, "n1", successor)) },
		"while the CAs are being replaced": func(dir string) {
			c, err := layout.Read(dir)
			require.NoError(t, err)
			require.NoError(t, Trust(c, dir))
		},
	} {
		dir, read := threeHosts(t)
		before(dir)
		declare := func(lost string) (bool, error) {
			c, err := layout.Read(dir)
			require.NoError(t, err)
			begins, err := c.DeclareLost(dir, strings.Fields(lost), []layout.Host{successor}, "")
			if err == nil {
				err = Write(c, dir, false)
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

		first := read("n2/password") + read("n2/etcd-ca.pem") + read("n2/etcd.key")
		begins, err = declare("n0 n1")
		require.NoError(t, err, name)
		assert.False(t, begins, name)
		assert.Equal(t, first, read("n2/password")+read("n2/etcd-ca.pem")+read("n2/etcd.key"), name)

		require.NoError(t, layout.WriteFile(filepath.Join(dir, layout.Private, layout.SoleMember, layout.Finished), nil, layout.SharedMode))
		c, err := layout.Read(dir)
		require.NoError(t, err)
		assert.True(t, c.Change.AllLost(), name)
		begins, err = c.DeclareLost(dir, []string{"n3"}, nil, "")
		require.NoError(t, err, name)
		assert.True(t, begins, "%s: the new machine is lost while it joins", name)
	}
}
