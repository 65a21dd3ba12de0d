//go:build unix

package daemon

import (
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/util/hoststat"
)

func TestOnlyAFreeLockProvesThatAnEngineHasExited(t *testing.T) {
	c := &Config{Folder: t.TempDir()}
	meter := hoststat.New(c.Folder)
	assert.False(t, meter.HasExited(), "an engine that was started in another way has no lock file")
	running, err := c.lockFolder(t.Context())
	require.NoError(t, err)
	assert.False(t, meter.HasExited())
	unlock(running)
	assert.True(t, meter.HasExited())
}

func TestAnEngineStartsWhileItsAgentChecksTheLock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &Config{Folder: t.TempDir()}
		checking, err := lock(c.path(hoststat.LockFile), false)
		require.NoError(t, err)
		time.AfterFunc(time.Millisecond, func() { unlock(checking) })
		running, err := c.lockFolder(t.Context())
		require.NoError(t, err)
		defer unlock(running)
		_, err = c.lockFolder(t.Context())
		assert.ErrorIs(t, err, errLocked, "a second engine")
	})
}

func TestAFirstProcessTellsTheAgentThatItsEngineIsShuttingDown(t *testing.T) {
	root := t.TempDir()
	c := &Config{
		Command: filepath.Join(root, "bin", "memcached"), Folder: t.TempDir(),
		Listen: "127.0.0.1:11210", Local: "127.0.0.1:11209", User: "manager", Passwords: []string{"a long password"},
	}
	// This engine flushes until its agent could have noticed.
	const engine = `#!/bin/sh
[ "$1" != -h ] || exec echo memcached 8.0.1
trap '' TERM
touch started
for i in $(seq 600); do [ ! -e stopping ] || exit 0; sleep 0.1; done
exit 1
`
	for path, text := range map[string]string{c.Command: engine, root + "/etc/couchbase/kv/error_maps/error_map_v2.json": "{}"} {
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		require.NoError(t, os.WriteFile(path, []byte(text), 0o700))
	}
	meter, signals := hoststat.New(c.Folder), make(chan os.Signal)
	go func() {
		assert.Eventually(t, func() bool { _, err := os.Stat(c.path("started")); return err == nil }, time.Minute, 10*time.Millisecond)
		assert.False(t, meter.Stopping())
		signals <- syscall.SIGTERM
	}()
	status, err := c.RunAsChild(t.Context(), signals, io.Discard)
	require.NoError(t, err)
	assert.Zero(t, status)
	assert.True(t, meter.Stopping())
}
