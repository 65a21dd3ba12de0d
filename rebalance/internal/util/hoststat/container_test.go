package hoststat

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestAContainerSeesItsLimitInTheTopmostCgroup(t *testing.T) {
	assert.Zero(t, containerMemory(fstest.MapFS{"sys/fs/cgroup/memory.max": {Data: []byte("max\n")}}))
	assert.Equal(t, Space{Size: 2000, Free: 1500}, containerMemory(fstest.MapFS{
		"sys/fs/cgroup/memory.max": {Data: []byte("2000\n")}, "sys/fs/cgroup/memory.current": {Data: []byte("500\n")},
	}))
}

func TestAnEngineInAnotherContainerIsMeasuredByItsOwnRecord(t *testing.T) {
	folder := t.TempDir()
	record := func(c Container) {
		text, err := json.Marshal(c)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(folder, ContainerFile), text, 0o600))
	}
	m := New(folder)
	record(Container{Root: rootDevice()})
	assert.False(t, m.InOtherContainer())
	assert.NotZero(t, m.Disk("/no/such/volume"))

	record(Container{Root: rootDevice() + 1, Memory: Space{Size: 2000, Free: 1500}})
	assert.True(t, m.InOtherContainer())
	assert.Equal(t, Space{Size: 2000, Free: 1500}, m.Report().Memory)
	assert.Zero(t, m.Disk("/no/such/volume"), "the agent's root is not the engine's disk")
	assert.NotZero(t, m.Disk("data"))
}

// An upgrade restarts the agent, but not the engine.
func TestAnEngineFromBefore12IsTakenToShareTheAgentsContainer(t *testing.T) {
	folder := t.TempDir()
	m := New(folder)
	m.root = fstest.MapFS{"sys/fs/cgroup/memory.max": {Data: []byte("2000\n")}}
	assert.Zero(t, m.Report().Memory, "no release of Shearpin has started the engine")

	require.NoError(t, os.WriteFile(filepath.Join(folder, CgroupFile), []byte("0::/\n"), 0o600))
	assert.Equal(t, Space{Size: 2000, Free: 2000}, m.Report().Memory)

	require.NoError(t, os.WriteFile(filepath.Join(folder, ContainerFile), []byte("{}"), 0o600))
	assert.Zero(t, m.Report().Memory, "the engine has restarted in a container without a limit")
}
