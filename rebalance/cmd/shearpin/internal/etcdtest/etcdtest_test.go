package etcdtest_test

import (
	"bytes"
	"math/rand/v2"
	"net"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/etcdtest"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/store/etcd"
	"github.com/shearpin/shearpin/rebalance/store/storetest"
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
