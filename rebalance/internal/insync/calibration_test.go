package insync

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// trackerAt returns a tracker whose copy on B fell behind a minute before the given time.
func trackerAt(now time.Time) *Tracker {
	t := New()
	t.tracking, t.dirty, t.noted = true, true, now
	t.gaps[Key{0, "B"}] = Gap{Since: now.Add(-time.Minute)}
	return t
}

func TestAManagerWhoseClockIsAheadStoresTheTrueTimes(t *testing.T) {
	now := time.Unix(1e9, 0)
	tracker := trackerAt(now.Add(time.Hour))
	tracker.Calibrate(now.Add(time.Hour), time.Hour)
	value, err := tracker.TakeRecord("u")
	require.NoError(t, err)
	var stored record
	require.NoError(t, json.Unmarshal(value, &stored))
	assert.WithinDuration(t, now, stored.Noted, 0)
	assert.WithinDuration(t, now.Add(-time.Minute), stored.Gaps[0].Since, 0)
}

func TestATimeInTheFutureAlsoMovesThoseBackThatHavePassed(t *testing.T) {
	now := time.Unix(1e9, 0)
	tracker := trackerAt(now.Add(30 * time.Second))
	tracker.SetClock(now)
	assert.WithinDuration(t, now.Add(-time.Minute), tracker.gaps[Key{0, "B"}].Since, 0)
}
