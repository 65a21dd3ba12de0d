package store_test

import (
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/store"
)

// slowDisk keeps nothing. A commit waits until the test takes it.
type slowDisk struct{ commits chan []store.Change }

func (slowDisk) Load() ([]store.Entry, uint64, error) { return nil, 0, nil }
func (slowDisk) Close() error                         { return nil }

func (d slowDisk) Commit(changes []store.Change) error {
	d.commits <- changes
	return nil
}

func TestCommitBatchSizeIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := slowDisk{make(chan []store.Change)}
		s, err := store.New(d)
		require.NoError(t, err)
		var writing sync.WaitGroup
		write := func(number, size int) {
			for i := range number {
				writing.Go(func() {
					_, err := s.CompareAndSet(t.Context(), fmt.Sprintf("%d of %d", i, size), make([]byte, size), 0)
					assert.NoError(t, err)
				})
			}
			synctest.Wait()
		}
		write(1, 1) // the others wait behind it
		write(3, 2<<20)
		write(20, 100<<10)
		write(200, 10)
		for left := 224; left > 0; {
			changes := <-d.commits
			left -= len(changes)
			size := 0
			for _, c := range changes {
				size += len(c.Key) + len(c.Value)
			}
			assert.LessOrEqual(t, len(changes), 64)
			assert.Truef(t, size <= 1<<20 || len(changes) == 1, "%d changes with %d bytes", len(changes), size)
			synctest.Wait()
		}
		writing.Wait()
		require.NoError(t, s.Close())
	})
}

// brokenDisk can't be read.
type brokenDisk struct {
	slowDisk
	closed *bool
}

var errBroken = errors.New("broken")

func (brokenDisk) Load() ([]store.Entry, uint64, error) { return nil, 0, errBroken }

func (d brokenDisk) Close() error {
	*d.closed = true
	return nil
}

func TestNewClosesDiskAfterReadError(t *testing.T) {
	closed := false
	_, err := store.New(brokenDisk{closed: &closed})
	require.ErrorIs(t, err, errBroken)
	assert.True(t, closed)
}
