package daemon

import (
	"context"
	"log/slog"
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

func TestAnEngineIsUpToDateIfItAcceptsExactlyItsPasswords(t *testing.T) {
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	c := &Config{
		Command: Embedded, Folder: t.TempDir(), Listen: listener.Addr().String(),
		Local: "127.0.0.1:0", User: "manager", Passwords: []string{"old", "new"},
	}
	require.NoError(t, c.write(t.Context(), nil, hashCache{}))
	node, err := kvnode.Start(kvnode.Options{
		Name: "n0", Listener: listener, PasswordFile: c.path(passwordsFile),
		RBACFile: c.path(privilegesFile), Log: slog.New(slog.DiscardHandler),
	})
	require.NoError(t, err)
	defer func() { require.NoError(t, node.Close()) }()

	require.NoError(t, c.AwaitUpdate(t.Context(), nil, "older"))
	require.ErrorContains(t, c.checkUpdated(t.Context(), nil, "old"), "still accepts")
	c.Passwords = []string{"new", "newer"}
	require.ErrorIs(t, c.checkUpdated(t.Context(), nil, ""), mcbp.StatusAuthError)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	require.ErrorContains(t, c.AwaitUpdate(ended, nil, ""), "not up to date")
}
