package etcdtest_test

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"math/rand/v2"
	"net"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/store/etcd"
	"github.com/shearpin/shearpin/rebalance/store/storetest"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/etcdtest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func start(t *testing.T) *etcdtest.Server {
	t.Helper()
	server, err := etcdtest.Start()
	require.NoError(t, err)
	t.Cleanup(server.Close)
	return server
}

// The store's own tests replace etcd's client. These use it.
func TestStoreOverTheNetwork(t *testing.T) {
	storetest.Run(t, func(t *testing.T) store.Store {
		s, err := etcd.Open(t.Context(), etcd.Options{Endpoints: []string{start(t).URL()}, Prefix: "/test"})
		require.NoError(t, err)
		return s
	})
}

func TestAnotherEndpointIsAskedIfOneFails(t *testing.T) {
	long.Only(t)
	t.Parallel()
	broken, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer broken.Close()
	go func() {
		for {
			conn, err := broken.Accept()
			if err != nil {
				return
			}
			_ = conn.Close()
		}
	}()
	server := start(t)
	o := etcd.Options{Endpoints: []string{"http://" + broken.Addr().String(), server.URL()}, Prefix: "/test"}
	value := make([]byte, 100_000)
	_, _ = rand.NewChaCha8([32]byte{}).Read(value) // incompressible
	for _, expected := range []uint64{0, 1} {
		s, err := etcd.OpenNow(t.Context(), o)
		require.NoError(t, err)
		found, revision, _ := s.Get(t.Context(), "key")
		assert.Equal(t, expected, revision)
		assert.True(t, expected == 0 || bytes.Equal(value, found))
		_, err = s.CompareAndSet(t.Context(), "key", value, expected)
		require.NoError(t, err)
		require.NoError(t, s.Close())
	}
	assert.Equal(t, []string{"/test/entries/key", "/test/head"}, server.Keys())
}

func TestWipedEtcdMemberIsReportedAndNotUsed(t *testing.T) {
	long.Only(t)
	t.Parallel()
	good, wiped := start(t), start(t)
	good.Become(etcdtest.Identity{Cluster: 0xa})
	wiped.Become(etcdtest.Identity{Cluster: 0xb})
	again := strings.Replace(good.URL(), "127.0.0.1", "localhost", 1) // another member of the same cluster
	_, err := etcd.OpenNow(t.Context(), etcd.Options{Endpoints: []string{wiped.URL(), good.URL()}, Prefix: "/test"})
	require.ErrorContains(t, err, "different etcd clusters")
	require.ErrorContains(t, err, wiped.URL()+" belongs to b")

	o := etcd.Options{Endpoints: []string{wiped.URL(), good.URL(), again}, Prefix: "/test"}
	s, err := etcd.OpenNow(t.Context(), o)
	require.NoError(t, err)
	_, err = etcd.OpenNow(t.Context(), o)
	require.ErrorIs(t, err, store.ErrInUse)
	members := s.Members(t.Context())
	require.ErrorContains(t, members[0].Err, wiped.URL()+" belongs to etcd cluster b, but the other members belong to a")
	require.NoError(t, members[1].Err)
	require.NoError(t, s.Close())
	assert.Empty(t, wiped.Keys())
}

func TestFullEtcdMemberIsDetectedEvenIfStatusIsDenied(t *testing.T) {
	server := start(t)
	s, err := etcd.OpenNow(t.Context(), etcd.Options{Endpoints: []string{server.URL()}, Prefix: "/test"})
	require.NoError(t, err)
	server.Become(etcdtest.Identity{Secretive: true, Full: true})
	assert.True(t, s.Members(t.Context())[0].Full)
	server.Become(etcdtest.Identity{Secretive: true})
	assert.Equal(t, []etcd.Member{{Endpoint: server.URL()}}, s.Members(t.Context()))
	require.NoError(t, s.Close())
}

func TestRenewalsGoThroughAllMembersOnOneStreamEach(t *testing.T) {
	long.Only(t)
	t.Parallel()
	frozen, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer frozen.Close()
	server := start(t)
	again := strings.Replace(server.URL(), "127.0.0.1", "localhost", 1)
	s, err := etcd.OpenNow(t.Context(), etcd.Options{
		Endpoints: []string{server.URL(), again, "http://" + frozen.Addr().String()}, Prefix: "/test",
	})
	require.NoError(t, err)
	first := s.Until()
	require.Eventually(t, func() bool { return s.Until().Sub(first) > 1500*time.Millisecond }, time.Minute, 10*time.Millisecond)
	assert.Equal(t, 2, server.Streams())
	require.NoError(t, s.Close())
}

func TestSecretsAreReadAgainAfterAFailure(t *testing.T) {
	long.Only(t)
	t.Parallel()
	tlsServer := httptest.NewTLSServer(nil) // for its certificate
	tlsServer.Close()
	server, err := etcdtest.Start(grpc.Creds(credentials.NewServerTLSFromCert(&tlsServer.TLS.Certificates[0])))
	require.NoError(t, err)
	defer server.Close()
	var renewed atomic.Bool
	s, err := etcd.Open(t.Context(), etcd.Options{
		Endpoints: []string{"https://" + server.Addr()}, Prefix: "/test",
		Waiting: func(w etcd.Wait) {
			assert.ErrorContains(t, w.Err, "unknown authority")
			renewed.Store(true)
		},
		Secrets: func() (*tls.Config, string, error) {
			trusted := x509.NewCertPool()
			if renewed.Load() {
				trusted.AddCert(tlsServer.Certificate())
			}
			return &tls.Config{RootCAs: trusted}, "", nil
		},
	})
	require.NoError(t, err)
	require.NoError(t, s.Close())
}
