package config_test

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
)

func TestCommandsTrustAnyValidCertificateForTheirManagersKey(t *testing.T) {
	dir := t.TempDir()
	issue := func(name, host string, valid time.Duration) tls.ConnectionState {
		_, err := transport.Issue(dir, transport.Pairs{Servers: map[string][]string{name: {host}}, Valid: valid, Renew: true})
		require.NoError(t, err)
		pair, err := tls.LoadX509KeyPair(filepath.Join(dir, name+".pem"), filepath.Join(dir, name+".key"))
		require.NoError(t, err)
		return tls.ConnectionState{PeerCertificates: []*x509.Certificate{pair.Leaf}}
	}
	own := issue("control", "m1", time.Hour)
	c, err := config.Parse(filepath.Join(dir, "cluster.yaml"), []byte(`{nodes: [{name: n0, addr: "n0:1"}], store: s,
  control: {listen: "m1:8092", token_file: token, tls: {certificate: control.pem, key: control.key}}}`))
	require.NoError(t, err)
	trusted, err := c.TrustControl()
	require.NoError(t, err)

	require.NoError(t, trusted.VerifyConnection(own))
	require.NoError(t, trusted.VerifyConnection(issue("control", "m2", time.Hour)))
	require.ErrorContains(t, trusted.VerifyConnection(issue("control", "m1", -time.Minute)), "expired")
	require.ErrorContains(t, trusted.VerifyConnection(issue("engine", "m1", time.Hour)), "unknown authority")
}

func TestCommandsReachAManagerWhoseKeyWasReplacedFirst(t *testing.T) {
	dir, foreign := t.TempDir(), t.TempDir()
	issue := func(dir, name string) tls.Certificate {
		_, err := transport.Issue(dir, transport.Pairs{Servers: map[string][]string{name: {"127.0.0.1"}}, Valid: time.Hour})
		require.NoError(t, err)
		pair, err := tls.LoadX509KeyPair(filepath.Join(dir, name+".pem"), filepath.Join(dir, name+".key"))
		require.NoError(t, err)
		return pair
	}
	own := issue(dir, "control")
	c := config.Config{Path: filepath.Join(dir, "cluster.yaml"), PeerTLS: &config.PeerTLS{CA: "ca.pem"}}
	c.Control.TLS = &config.ControlTLS{Certificate: "control.pem"}
	trusted, err := c.TrustManagers()
	require.NoError(t, err)
	connect := func(presented tls.Certificate) error {
		server := httptest.NewUnstartedServer(http.NotFoundHandler())
		server.TLS = &tls.Config{Certificates: []tls.Certificate{presented}}
		server.StartTLS()
		defer server.Close()
		conn, err := (&tls.Dialer{Config: trusted}).DialContext(t.Context(), "tcp", server.Listener.Addr().String())
		if err != nil {
			return err
		}
		return conn.Close()
	}
	require.NoError(t, connect(own))
	require.NoError(t, errors.Join(os.Remove(filepath.Join(dir, "control.pem")), os.Remove(filepath.Join(dir, "control.key"))))
	require.NoError(t, connect(issue(dir, "control")))
	require.ErrorContains(t, connect(issue(dir, "engine-n0")), "unknown authority")
	require.ErrorContains(t, connect(issue(foreign, "control")), "unknown authority")
	_, err = transport.Issue(dir, transport.Pairs{Agents: []string{"control"}, Valid: time.Hour})
	require.NoError(t, err)
	assert.ErrorContains(t, connect(issue(dir, "agent-control")), "unknown authority")
}
