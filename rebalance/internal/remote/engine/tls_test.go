package engine

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/test/memnet"
)

// A real engine answers on its local port at once, but serves TLS only after it has been given its
// certificate.
func TestAnEngineIsOnlyUpOnceItServesTLS(t *testing.T) {
	public, key, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	certificate, err := x509.CreateCertificate(rand.Reader, new(x509.Certificate), new(x509.Certificate), public, key)
	require.NoError(t, err)
	for event, want := range map[string]cluster.NodeProblem{"certificate": "", "nothing": cluster.NodeTLS, "crash": cluster.NodeRefused} {
		synctest.Test(t, func(t *testing.T) {
			var given atomic.Bool
			network, log := memnet.New(1, time.Millisecond), slog.New(slog.DiscardHandler)
			plain, err := kvnode.Start(kvnode.Options{Name: "n0", Listener: network.Listen("localhost:11209"), Log: log})
			require.NoError(t, err)
			secure, err := kvnode.Start(kvnode.Options{
				Name: "n0", Log: log, Listener: tls.NewListener(network.Listen("localhost:11206"), &tls.Config{
					GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
						if !given.Load() {
							return nil, errors.New("no certificate yet")
						}
						return &tls.Certificate{Certificate: [][]byte{certificate}, PrivateKey: key}, nil
					},
				}),
			})
			require.NoError(t, err)
			e := New(Options{
				Node: "n0", LocalTLS: "localhost:11206", Frozen: 5 * time.Second, Log: log,
				Endpoint: func() kv.Endpoint { return kv.Endpoint{Addr: "localhost:11209", Dial: network.Dialer("agent")} },
			})
			defer func() { assert.NoError(t, errors.Join(e.Close(), plain.Close(), secure.Close())) }()

			soon, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
			defer cancel()
			value, err := e.healthConnect(soon, "", Question{})
			require.NoError(t, err)
			require.Equal(t, state{Waiting: true}, value)

			if given.Store(event == "certificate"); event == "crash" {
				plain.Kill()
			}
			var problem cluster.NodeProblem
			if _, err = e.healthConnect(t.Context(), "", Question{}); err != nil {
				problem = health.Diagnose(err).Problem
			}
			assert.Equal(t, want, problem, "after %s: %v", event, err)
		})
	}
}
