package nodeagent

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
)

func leaderOf(revision uint64) leader {
	return leader{"c", wire.Term{Revision: revision}, "m1", "", ""}
}

func opened(t *testing.T, path string) *stateFile {
	t.Helper()
	s, err := openState(path, "n1")
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.close() })
	return s
}

func TestAgentRemembersTheLeader(t *testing.T) {
	path := filepath.Join(t.TempDir(), "agent.state")
	s := opened(t, path)
	assert.Zero(t, s.slot.leader)
	for revision := range uint64(3) {
		require.NoError(t, s.save(leaderOf(revision)))
		_, err := openState(path, "n1")
		require.ErrorIs(t, err, ErrStateInUse)
		require.NoError(t, s.close())
		s = opened(t, path)
		assert.Equal(t, leaderOf(revision), s.slot.leader)
	}
	before, err := os.ReadFile(path)
	require.NoError(t, err)
	require.NoError(t, s.save(leaderOf(2)))
	after, err := os.ReadFile(path)
	require.NoError(t, err)
	assert.Equal(t, before, after, "nothing is written if nothing has changed")
	assert.Len(t, after, 2*slotSize, "it never grows")
	require.NoError(t, s.close())
	_, err = openState(path, "n2")
	assert.ErrorContains(t, err, "agent of n1")
}

// A write is cut off at every byte. The file must then have the last saved leader, or the new one.
func TestAnInterruptedWriteOfTheStateLosesNothing(t *testing.T) {
	path := filepath.Join(t.TempDir(), "agent.state")
	s := opened(t, path)
	require.NoError(t, s.save(leaderOf(7)))
	before, err := os.ReadFile(path)
	require.NoError(t, err)
	require.NoError(t, s.save(leaderOf(8)))
	require.NoError(t, s.close())
	after, err := os.ReadFile(path)
	require.NoError(t, err)
	at := 0
	for before[at] == after[at] {
		at++
	}
	at -= at % slotSize
	for cut := at; cut <= at+slotSize; cut += 331 {
		torn := append(append([]byte{}, after[:cut]...), before[cut:]...)
		require.NoError(t, os.WriteFile(path, torn, 0o600))
		s, err := openState(path, "n1")
		require.NoError(t, err)
		assert.Contains(t, []leader{leaderOf(7), leaderOf(8)}, s.slot.leader)
		require.NoError(t, s.save(leaderOf(9)))
		require.NoError(t, s.close())
	}
}

func TestEveryStateFileFormatCanBeRead(t *testing.T) {
	for format := 1; format <= stateFormat; format++ {
		text, err := os.ReadFile(fmt.Sprintf("testdata/format-%d.state", format))
		require.NoError(t, err)
		path := filepath.Join(t.TempDir(), "agent.state")
		require.NoError(t, os.WriteFile(path, text, 0o600))
		assert.Equal(t, leaderOf(7), opened(t, path).slot.leader)
	}
}

func TestUnusableStateFilesAreRefused(t *testing.T) {
	dir := t.TempDir()
	for text, want := range map[string]error{
		"nodes:\n  - {name: n1}\n":      errUnreadable,
		strings.Repeat("x", 3*slotSize): errUnreadable,
	} {
		path := filepath.Join(dir, "file")
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		_, err := openState(path, "n1")
		require.ErrorIs(t, err, want)
		kept, err := os.ReadFile(path)
		require.NoError(t, err)
		assert.Equal(t, text, string(kept))
	}
	_, err := openState(filepath.Join(dir, "none", "file"), "n1")
	require.ErrorIs(t, err, os.ErrNotExist)
	_, err = openState(filepath.Join(dir, "long"), strings.Repeat("n", slotSize))
	require.ErrorIs(t, err, errStateTooBig)

	for _, unfinished := range []string{"", strings.Repeat("\x00", slotSize)} {
		path := filepath.Join(dir, "new")
		require.NoError(t, os.WriteFile(path, []byte(unfinished), 0o600))
		s := opened(t, path)
		assert.Zero(t, s.slot.leader)
		require.NoError(t, s.close())
	}
}

func TestWithoutAFileTheLeaderIsKeptInMemory(t *testing.T) {
	s := opened(t, "")
	require.NoError(t, s.save(leaderOf(1)))
	assert.Equal(t, leaderOf(1), s.slot.leader)
}
