package handover

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
)

// disk is a folder as one user sees it. The hosts' tests use a real file system.
type disk struct {
	Folder
	// refuses means that this user can't create files. looksFull is what the file system reports.
	refuses, looksFull atomic.Bool
}

func (d *disk) write(name string, content []byte) error {
	if d.refuses.Load() {
		return syscall.ENOSPC
	}
	return d.Folder.write(name, content)
}

func (d *disk) reserve(name string) {
	if !d.refuses.Load() {
		d.Folder.reserve(name)
	}
}

func (d *disk) isFull() bool { return d.looksFull.Load() }

// withDisk gives a test the views of a caller and of its agent.
func withDisk(t *testing.T, test func(t *testing.T, caller, agent *disk, r *Relay)) {
	synctest.Test(t, func(t *testing.T) {
		folder := Folder(t.TempDir())
		agent := &disk{Folder: folder}
		test(t, &disk{Folder: folder}, agent, &Relay{Mailbox: agent})
	})
}

func askAs(ctx context.Context, kind Kind, box Mailbox) <-chan error {
	result := make(chan error, 1)
	go func() { result <- Call{Kind: kind}.Ask(ctx, box) }()
	synctest.Wait()
	return result
}

func TestRootAsksForNoPermissionIfTheAgentCouldNotAnswer(t *testing.T) {
	withDisk(t, func(t *testing.T, root, _ *disk, r *Relay) {
		root.looksFull.Store(true)
		assert.True(t, IsDiskFull(<-askAs(t.Context(), Permission, root)))
		assert.Zero(t, r.Mark())

		require.NoError(t, r.SetRemoved(true))
		assert.NoError(t, <-askAs(t.Context(), Permission, root), "a node that was removed needs no answer")
	})
}

func TestACertainStopIsAnnouncedOnAFullDisk(t *testing.T) {
	withDisk(t, func(t *testing.T, root, agent *disk, r *Relay) {
		root.looksFull.Store(true)
		agent.refuses.Store(true)
		result := askAs(t.Context(), Certain, root)
		require.NotZero(t, r.Mark())
		require.ErrorIs(t, r.Deliver(Answer{ID: r.Mark().ID}), syscall.ENOSPC, "there is no earlier answer to overwrite")
		err := <-result
		assert.True(t, IsDiskFull(err))
		assert.NotContains(t, err.Error(), "manager")
	})
}

func TestPermissionArrivesAlthoughTheDiskHasFilledUp(t *testing.T) {
	withDisk(t, func(t *testing.T, caller, agent *disk, r *Relay) {
		require.Zero(t, r.Mark())
		result := askAs(t.Context(), Permission, caller)
		caller.refuses.Store(true)
		agent.refuses.Store(true)
		answer := Answer{ID: r.Mark().ID, Queued: strings.Repeat("a long reason ", 20)}
		require.NoError(t, r.Deliver(answer))
		actortest.Elapse(2 * maxSilence)
		require.Empty(t, result)

		answer.Queued, answer.Final = "", true
		require.NoError(t, r.Deliver(answer))
		assert.NoError(t, <-result)
		assert.False(t, r.Mark().Deadline.After(time.Now()), "the request has ended")
	})
}

// A patching tool asks first, and then the engine's service asks again.
func TestAHandoverNeedsNoRoomOnTheDisk(t *testing.T) {
	withDisk(t, func(t *testing.T, caller, agent *disk, r *Relay) {
		require.Zero(t, r.Mark())
		caller.looksFull.Store(true)
		caller.refuses.Store(true)
		agent.refuses.Store(true)
		for _, kind := range []Kind{Permission, Certain} {
			result := askAs(t.Context(), kind, caller)
			require.NotEmpty(t, r.Mark().ID)
			require.Equal(t, kind, r.Mark().Kind)
			answer := Answer{ID: r.Mark().ID, Final: true, CannotFlush: true, IsExpendable: kind == Certain}
			require.NoError(t, r.Deliver(answer))
			require.NoError(t, <-result)
			assert.Equal(t, kind == Certain, caller.ShouldKill())
		}
	})
}

func TestAFullDiskMakesNobodyWriteOutsideTheFolder(t *testing.T) {
	withDisk(t, func(t *testing.T, caller, _ *disk, _ *Relay) {
		outside := filepath.Join(t.TempDir(), "outside")
		require.NoError(t, os.WriteFile(outside, nil, 0o600))
		require.NoError(t, os.Symlink(outside, filepath.Join(string(caller.Folder), RequestFile)))
		caller.refuses.Store(true)
		assert.True(t, IsDiskFull(<-askAs(t.Context(), Certain, caller)))
		content, err := os.ReadFile(outside)
		require.NoError(t, err)
		assert.Empty(t, content)
	})
}
