package config_test

import (
	"crypto/tls"
	"crypto/x509"
	"path/filepath"
	"testing"
	"time"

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
