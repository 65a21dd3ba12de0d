package stall

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestWorkIsIdleWhileProgressValueIsUnchanged(t *testing.T) {
	var watch Watch[int]
	for _, poll := range []struct{ second, reading, idle int }{{100, 0, 0}, {109, 0, 9}, {111, 5, 0}, {120, 6, 0}, {130, 6, 10}} {
		assert.Equal(t, time.Duration(poll.idle)*time.Second,
			watch.Idle(poll.reading, time.Unix(int64(poll.second), 0)), "at %d s", poll.second)
	}
}

func TestFirstReadingDoesNotCountAsProgress(t *testing.T) {
	var watch Watch[int]
	assert.False(t, watch.Advanced(7))
	assert.False(t, watch.Advanced(7))
	assert.True(t, watch.Advanced(8))
}
