//go:build unix

package daemon

import (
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
