package serve_test

import (
	"crypto/tls"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	testlong "github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/certtest"
	"github.com/shearpin/shearpin/test/support/etcdtest"
)

func TestTheLeaderReportsTheCertificatesOfStandbysAndOfEtcd(t *testing.T) {
	testlong.Only(t)
	t.Parallel()
	const soon, late = 24 * time.Hour, 10_000 * time.Hour
	g, root := newSeveral(t), certtest.Root(t, "root", late)
	write := func(name string, content []byte) {
		require.NoError(t, os.WriteFile(filepath.Join(g.dir, name), content, 0o600))
	}
	write("ca.pem", certtest.PEM(root))
	issuer := root.Issuer("issuer", soon)
	member := issuer.Leaf("etcd", late)
	encrypted, err := etcdtest.Start(grpc.Creds(credentials.NewServerTLSFromCert(
		&tls.Certificate{Certificate: [][]byte{member.Raw, issuer.Raw}, PrivateKey: member.Key})))
	require.NoError(t, err)
	defer encrypted.Close()
	shared := strings.Replace(g.text, g.etcd.URL(), "https://"+encrypted.Addr(), 1)
	configure := func(name string, left time.Duration) {
		own := root.Leaf(name, left)
		write(name+".pem", append(certtest.PEM(own), own.KeyPEM()...))
		g.text = strings.Replace(shared, "prefix:", fmt.Sprintf("ca: ca.pem, certificate: %s.pem, key: %[1]s.pem, prefix:", name), 1)
	}
	configure("m1", late)
	leader, toLeader := g.start("m1", "orders")
	defer g.close(leader)
	g.ready(leader)
	configure("m2", soon)
	standby, _ := g.start("m2", "orders")
	defer g.close(standby)

	awaitKeys := func(want ...string) {
		require.EventuallyWithT(t, func(c *assert.CollectT) {
			status, err := toLeader.Status(t.Context())
			require.NoError(c, err)
			var keys []string
			for _, e := range status.Configuration.Certificates {
				keys = append(keys, strings.TrimSpace(e.Key+" "+e.CA))
			}
			assert.Equal(c, want, keys)
			assert.Empty(c, status.Configuration.Expiring, "the leader's own certificates are fine")
		}, within, 100*time.Millisecond)
	}
	awaitKeys("etcd.certificate", "etcd.endpoints[0].certificate issuer")
	var metrics strings.Builder
	require.NoError(t, toLeader.Copy(t.Context(), "/metrics", &metrics))
	assert.Contains(t, metrics.String(), `shearpin_certificate_expiry_timestamp_seconds{key="etcd.endpoints[0].certificate"}`)
	configure("m2", late)
	awaitKeys("etcd.endpoints[0].certificate issuer")
}
