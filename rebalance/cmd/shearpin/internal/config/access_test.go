package config_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
)

// controlled is the small configuration with another control section.
func controlled(control string) []byte {
	return []byte(strings.Replace(small, "socket: c.sock", control, 1))
}

func TestTokenAndTLSErrorsAreReported(t *testing.T) {
	for _, c := range []struct{ control, want string }{
		{`listen: "127.0.0.1:1", tokens: [{name: a, role: root, file: f}]`, "control.tokens[0].role: must be read or admin"},
		{`listen: "127.0.0.1:1", tokens: [{name: a, file: f}]`, "control.tokens[0].role: is missing: read or admin"},
		{`listen: "127.0.0.1:1", tokens: [{name: a, role: read}]`, "control.tokens[0].file: is missing"},
		{`listen: "127.0.0.1:1", tokens: [{role: read, file: f}]`, "control.tokens[0].name: is missing"},
		{`listen: "127.0.0.1:1", tokens: [{name: a b, role: read, file: f}]`, `"a b" must be one word`},
		{`listen: "127.0.0.1:1", tokens: [{name: .a, role: read, file: f}]`, `".a" must be one word`},
		{`listen: "127.0.0.1:1", tokens: [{name: ` + strings.Repeat("ä", 65) + `, role: read, file: f}]`, `must be one word of at most 64`},
		{
			`listen: "127.0.0.1:1", tokens: [{name: a, role: read, file: f}, {name: a, role: read, file: g}]`,
			`"a" is also the name of control.tokens[0]`,
		},
		{
			`listen: "127.0.0.1:1", token_file: t, tokens: [{name: admin, role: read, file: f}]`,
			"is the name of the token in control.token_file",
		},
		{`socket: c, tokens: [{name: a, role: read, file: f}]`, "control.tokens: needs listen"},
		{`socket: c, tls: {certificate: c, key: k}`, "control.tls: needs listen"},
		{`listen: "0.0.0.0:1", token_file: f, tls: {certificate: c}`, "control.tls: needs both certificate and key"},
		{`listen: "0.0.0.0:1", token_file: f`, "control.listen: \"0.0.0.0:1\": other machines could reach it; set control.tls"},
	} {
		_, err := config.Parse("c.yaml", controlled(c.control))
		require.ErrorContains(t, err, c.want, c.control)
	}
	_, err := config.Parse("c.yaml", controlled(`listen: "0.0.0.0:1", token_file: f, tls: {certificate: c, key: k}`))
	require.NoError(t, err, "with TLS other machines may use it")
}

func TestTokensAreRead(t *testing.T) {
	dir := t.TempDir()
	write := func(name, text string, mode os.FileMode) {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
		require.NoError(t, os.Chmod(filepath.Join(dir, name), mode))
	}
	c, err := config.Parse(filepath.Join(dir, "c.yaml"), controlled(
		`listen: "127.0.0.1:1", tokens: [{name: grafana, role: read, file: r}, {name: alice, role: admin, file: a}, {name: bob, role: admin, file: b}]`))
	require.NoError(t, err)
	write("r", "0123456789abcdeR\n", 0o640)
	write("a", "0123456789abcdeA\r\n", 0o600)
	write("b", "0123456789abcdeA", 0o604)
	_, err = c.Callers()
	require.ErrorContains(t, err, "control.tokens: bob: ")
	require.ErrorContains(t, err, "is readable by everybody (mode 0604); chmod 600 it")
	write("b", "0123456789abcdeA", 0o600)
	write("r", "short", 0o600)
	_, err = c.Callers()
	require.ErrorContains(t, err, "has fewer than 16 characters")
	require.ErrorContains(t, err, "b has the same token as alice")
	assert.NotContains(t, err.Error(), "0123456789")

	write("r", "0123456789abcdeR", 0o600)
	write("b", "0123456789abcdeB", 0o600)
	callers, err := c.Callers()
	require.NoError(t, err)
	var names []string
	for _, caller := range callers {
		names = append(names, fmt.Sprintf("%s %s", caller.Name, caller.Role))
	}
	assert.Equal(t, []string{"grafana read", "alice admin", "bob admin"}, names)
	token, err := c.Token()
	require.NoError(t, err)
	assert.Equal(t, "0123456789abcdeA", token, "commands may change things")
}
