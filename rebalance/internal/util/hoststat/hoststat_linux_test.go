package hoststat

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestThisMachineIsMeasured(t *testing.T) {
	folder := t.TempDir()
	m := New(folder)
	r := m.Report()
	assert.Greater(t, r.Memory.Size, r.Memory.Free)
	assert.GreaterOrEqual(t, r.Disk.Size, r.Disk.Free)
	assert.NotZero(t, r.Disk.Free)
	assert.Zero(t, r.Stopped)
	assert.Equal(t, r.Disk.Device, m.Disk("data/not/there/yet").Device)
	assert.NotEqual(t, r.Disk.Device, m.Disk("/dev").Device)

	require.NoError(t, os.WriteFile(filepath.Join(folder, StoppedFile), nil, 0o600))
	assert.NotZero(t, m.Report().Stopped)

	m.waiting.Store(maxWaiting)
	assert.Zero(t, m.Disk(""), "the disk hangs")
	r = New("").Report()
	assert.Equal(t, Report{Time: r.Time}, r)
}

func TestAnErrorFromTheFutureExplainsNothing(t *testing.T) {
	folder := t.TempDir()
	path := filepath.Join(folder, LastErrorFile)
	require.NoError(t, os.WriteFile(path, []byte("out of memory"), 0o600))
	require.NotEmpty(t, New(folder).LastError())
	require.NoError(t, os.Chtimes(path, time.Time{}, time.Now().Add(time.Hour)))
	assert.Empty(t, New(folder).LastError())
}
