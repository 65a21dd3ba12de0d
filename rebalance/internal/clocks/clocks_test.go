package clocks

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

var now = time.Unix(1e9, 0)

func TestASlowAnswerIsNotAnOffset(t *testing.T) {
	for shown, want := range map[int64]float64{0: 0, 2: 0, 3: 0, 8: 5, -4: -4} {
		assert.InDelta(t, want, Offset(time.Unix(now.Unix()+shown, 0), now, now.Add(3*time.Second)).Seconds(), 0)
	}
}

func TestNothingWaitsForAStoredTimeInTheFuture(t *testing.T) {
	past, future := now.Add(-time.Hour), now.Add(time.Hour)
	for _, convert := range []func(stored, now time.Time) time.Time{NotAfter, Local} {
		assert.Equal(t, past, convert(past, now))
		assert.Equal(t, now, convert(future, now))
	}
	assert.Zero(t, Ahead(past, now))
	assert.Equal(t, time.Hour, Ahead(future, now))
	assert.True(t, IsWithin(2*time.Hour, future, now))
	assert.False(t, IsWithin(time.Minute, future, now))
	assert.False(t, IsWithin(time.Minute, past, now))
}

func TestAPeersClockIsUnknownUntilItIsRead(t *testing.T) {
	var p Peer
	assert.Zero(t, p.At(now))
	p.Read(7, now)
	assert.EqualValues(t, 1007, p.At(now.Add(time.Second)))
}
