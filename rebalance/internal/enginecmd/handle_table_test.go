package enginecmd

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
)

func TestUnusedHandlesAreDiscarded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var discarded []string
		s := HandleTable[string]{Limit: 3, Discard: func(is string) { discarded = append(discarded, is) }}
		pass := func(d time.Duration) {
			<-time.After(d)
			synctest.Wait()
		}
		used, err := s.Put("used")
		require.NoError(t, err)
		_, err = s.Put("forgotten")
		require.NoError(t, err)
		is, done, found := s.Use(used)
		assert.True(t, found)
		assert.Equal(t, "used", is)
		pass(2 * idleTime)
		assert.Equal(t, []string{"forgotten"}, discarded)
		_, taken := s.Take(func(string) bool { return true })
		assert.False(t, taken, "somebody uses it")
		done()
		pass(idleTime - time.Second)
		_, again, found := s.Use(used)
		assert.True(t, found)
		again()
		pass(idleTime + time.Second)
		assert.Equal(t, []string{"forgotten", "used"}, discarded)
		_, _, found = s.Use(used)
		assert.False(t, found)

		for range 3 {
			_, err = s.Put("more")
			require.NoError(t, err)
		}
		_, err = s.Put("too many")
		require.ErrorIs(t, err, ErrBusy)
		s.Close()
		_, err = s.Put("late")
		require.ErrorIs(t, err, kv.ErrClosed)
		assert.Equal(t, []string{"forgotten", "used", "too many", "more", "more", "more", "late"}, discarded)
	})
}
