package main

import (
	"bytes"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/support/webtest"
)

// Commands encrypt if the manager does: with the authorities of --ca, or with the certificate in
// its configuration.
func TestCommandsVerifyManagerCertificate(t *testing.T) {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, `{"id": %q}`, r.Header.Get("Authorization"))
	}))
	server.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelWarn)
	server.StartTLS()
	defer server.Close()
	certificate, _, _ := webtest.Certify(t, t.TempDir()) // the same as the server's
	dir := t.TempDir()
	token, file := filepath.Join(dir, "token"), filepath.Join(dir, "c.yaml")
	require.NoError(t, os.WriteFile(token, []byte("0123456789abcdef"), 0o600))
	addr := strings.TrimPrefix(server.URL, "https://")
	require.NoError(t, os.WriteFile(file, fmt.Appendf(nil,
		"nodes: [{name: n0, addr: \"127.0.0.1:1\"}]\nstore: s\ncontrol: {listen: %q, token_file: token, tls: {certificate: %q, key: k}}\n",
		addr, certificate), 0o600))
	for name, c := range map[string]struct {
		args    []string
		status  int
		message string
	}{
		"configuration": {[]string{"--config", file}, exitComplete, `"id":"Bearer 0123456789abcdef"`},
		"authority": {[]string{
			"--control", server.URL + "/", "--token-file", token, "--ca", certificate,
		}, exitComplete, `"id":"Bearer 0123456789abcdef"`},
		"authorities of others": {[]string{"--control", server.URL, "--token-file", token}, exitUnreachable, "is not trusted: x509: "},
		"no file of authorities": {
			[]string{"--control", server.URL, "--token-file", token, "--ca", "nowhere"}, exitUsage, "--ca: TLS file",
		},
	} {
		var out, errs bytes.Buffer
		assert.Equal(t, c.status, run(append([]string{"tree", "--json"}, c.args...), streams{out: &out, err: &errs}), name+errs.String())
		assert.Contains(t, out.String(), c.message, name)
	}
}
