package serve

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/util/loopback"
)

// The folder in which a socket is created needs a longer path than the socket.
func TestSocketPathOfMaximumLengthWorks(t *testing.T) {
	dir, err := os.MkdirTemp("", "s") //nolint:usetesting // its path must be short
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	path := filepath.Join(dir, "c")
	for loopback.SocketProblem(path+"c") == "" {
		path += "c"
	}
	folder := filepath.Join(dir, strings.Repeat("d", len(path)-len(dir)-3))
	require.NoError(t, os.Mkdir(folder, 0o700))
	path = filepath.Join(folder, "c")
	s, err := listenSocket(t.Context(), path)
	require.NoError(t, err)
	require.FileExists(t, path)
	require.NoError(t, s.Close())
}
