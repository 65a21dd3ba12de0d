package serve_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/serve"
	testlong "github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/webtest"
)

// certified writes a certificate and its key into dir, and returns a configuration that trusts it.
func certified(t *testing.T, dir string) *tls.Config {
	t.Helper()
	_, _, trust := webtest.Certify(t, dir)
	return &tls.Config{RootCAs: trust, MinVersion: tls.VersionTLS12}
}

const readerToken = "fedcba9876543210"

// guarded starts a manager whose address has TLS, an admin's token and a reader's.
func guarded(t *testing.T, log *slog.Logger) (manager *serve.Manager, c *config.Config, trust *tls.Config) {
	t.Helper()
	dir := t.TempDir()
	trust = certified(t, dir)
	for name, text := range map[string]string{"admin": token, "reader": readerToken} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	c, err := config.Parse(filepath.Join(dir, "c.yaml"), []byte(`
nodes: [{name: n0, addr: "127.0.0.1:1"}]
store: s.db
control:
  listen: "127.0.0.1:0"
  token_file: admin
  tokens: [{name: grafana, role: read, file: reader}]
  tls: {certificate: cert.pem, key: key.pem}
`))
	require.NoError(t, err)
	manager, err = serve.Start(t.Context(), c, log, nil)
	require.NoError(t, err)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), within)
		defer cancel()
		assert.NoError(t, manager.Close(ctx))
	})
	return manager, c, trust
}

// syncBuffer is a buffer that several goroutines write to.
type syncBuffer struct {
	mu sync.Mutex
	*bytes.Buffer
}

func (b *syncBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.Buffer.Write(p)
}

func (b *syncBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.Buffer.String()
}

// codeOf is the code of the problem that a request ran into.
func codeOf(t *testing.T, api *client.Client, method, path string) string {
	t.Helper()
	defer api.Close()
	err := api.Do(t.Context(), method, path, nil, nil)
	if err == nil {
		return ""
	}
	var problem *client.Problem
	require.ErrorAs(t, err, &problem)
	return problem.Code
}

func TestEachTokenGrantsOnlyItsRole(t *testing.T) {
	testlong.Only(t)
	log := &syncBuffer{Buffer: &bytes.Buffer{}}
	manager, c, trust := guarded(t, slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug})))
	as := func(token string) *client.Client { return client.NewTLSClient(manager.Addr(), token, trust) }
	for _, route := range serve.Routes() {
		method, path, _ := strings.Cut(route, " ")
		path = strings.NewReplacer("{id}", "none", "{name}", "none").Replace(path)
		reads := (method == http.MethodGet && path != "/api/v1/store/backup") || path == "/api/v1/plan" || strings.HasSuffix(path, "/check")
		if probe := path == "/healthz" || path == "/readyz"; !probe {
			assert.Equal(t, client.CodeUnauthorised, codeOf(t, as(token+"0"), method, path), route)
		}
		if !reads {
			assert.Equal(t, client.CodeForbidden, codeOf(t, as(readerToken), method, path), route)
		}
	}
	assert.Empty(t, codeOf(t, as(readerToken), http.MethodGet, "/metrics"))
	assert.Empty(t, codeOf(t, as(readerToken), http.MethodGet, "/api/v1/status"))
	assert.Empty(t, codeOf(t, as(token), http.MethodDelete, "/api/v1/retry"))
	assert.Equal(t, client.CodeNotFound, codeOf(t, as(readerToken), http.MethodGet, "/nothing"))
	large := map[string]string{"name": strings.Repeat("x", 2<<20)}
	reading, administering := as(readerToken), as(token)
	defer reading.Close()
	defer administering.Close()
	problem := &client.Problem{}
	require.ErrorAs(t, reading.Do(t.Context(), http.MethodPost, "/api/v1/plan", large, nil), &problem)
	assert.Equal(t, client.CodeTooLarge, problem.Code, "only an admin may send large plans")
	require.ErrorAs(t, administering.Do(t.Context(), http.MethodPost, "/api/v1/plan", large, nil), &problem)
	assert.Equal(t, client.CodeBadRequest, problem.Code)

	// Tokens are replaced together, or not at all.
	dir := filepath.Dir(c.Path)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "reader"), []byte(token), 0o600))
	require.ErrorContains(t, manager.LoadAccess(c), "has the same token as admin")
	assert.Empty(t, codeOf(t, as(readerToken), http.MethodGet, "/metrics"))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "reader"), []byte("another-token-of-its-own"), 0o600))
	require.NoError(t, manager.LoadAccess(c))
	assert.Equal(t, client.CodeUnauthorised, codeOf(t, as(readerToken), http.MethodGet, "/metrics"))
	assert.Empty(t, codeOf(t, as("another-token-of-its-own"), http.MethodGet, "/metrics"))

	// The certificate is replaced too, without a reload.
	renewed := certified(t, dir)
	assert.Empty(t, codeOf(t, client.NewTLSClient(manager.Addr(), token, renewed), http.MethodGet, "/metrics"))

	output := log.String()
	assert.Equal(t, 1, strings.Count(output, "msg=wrong_token"), "however many there were")
	assert.Contains(t, output, `who=grafana from=127.0.0.1:`)
	assert.Contains(t, output, `the token \"grafana\" has the role read; this needs admin`)
	for _, secret := range []string{token, readerToken, "another-token-of-its-own"} {
		assert.NotContains(t, output, secret)
	}
}

func TestTheTCPListenerNeedsCurrentTLSAndAVerifiedCertificate(t *testing.T) {
	manager, c, trust := guarded(t, slog.New(slog.DiscardHandler))
	ask := func(api *client.Client) error {
		defer api.Close()
		return api.Do(t.Context(), http.MethodGet, "/healthz", nil, nil)
	}
	require.NoError(t, ask(client.NewTLSClient(manager.Addr(), token, trust)))
	byFile, err := c.TrustControl()
	require.NoError(t, err)
	require.NoError(t, ask(client.NewTLSClient(manager.Addr(), token, byFile)))

	other := trust.Clone()
	other.ServerName = "manager.invalid"
	var name x509.HostnameError
	require.ErrorAs(t, ask(client.NewTLSClient(manager.Addr(), token, other)), &name)
	var unknown x509.UnknownAuthorityError
	require.ErrorAs(t, ask(client.NewTLSClient(manager.Addr(), token, &tls.Config{RootCAs: x509.NewCertPool()})), &unknown)
	old := trust.Clone()
	old.MinVersion, old.MaxVersion = tls.VersionTLS10, tls.VersionTLS11
	require.ErrorContains(t, ask(client.NewTLSClient(manager.Addr(), token, old)), "protocol version")
	require.ErrorContains(t, ask(client.NewTCPClient(manager.Addr(), token)), "HTTP request to an HTTPS server")
}
