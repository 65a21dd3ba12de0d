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
		ht := HandleTable[string]{Limit: 3, Discard: func(current string) { discarded = append(discarded, current) }}
		pass := func(d time.Duration) {
			<-time.After(d)
			synctest.Wait()
		}
		used, err := ht.Put("used")
		require.NoError(t, err)
		_, err = ht.Put("forgotten")
		require.NoError(t, err)
		current, done, found := ht.Use(used)
		assert.True(t, found)
		assert.Equal(t, "used", current)
		pass(2 * idleTime)
		assert.Equal(t, []string{"forgotten"}, discarded)
		_, taken := ht.Take(func(string) bool { return true })
		assert.False(t, taken, "somebody uses it")
		done()
		pass(idleTime - time.Second)
		_, again, found := ht.Use(used)
		assert.True(t, found)
		again()
		pass(idleTime + time.Second)
		assert.Equal(t, []string{"forgotten", "used"}, discarded)
		_, _, found = ht.Use(used)
		assert.False(t, found)

		for range 3 {
			_, err = ht.Put("more")
			require.NoError(t, err)
		}
		_, err = ht.Put("too many")
		require.ErrorIs(t, err, ErrBusy)
		ht.Close()
		_, err = ht.Put("late")
		require.ErrorIs(t, err, kv.ErrClosed)
		assert.Equal(t, []string{"forgotten", "used", "too many", "more", "more", "more", "late"}, discarded)
	})
}
