package timing

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestTicksFallOnMultiplesOfTheInterval(t *testing.T) {
	noon := time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	for now, want := range map[time.Duration]time.Duration{
		0:                       2 * time.Second,
		1500 * time.Millisecond: 2 * time.Second,
		1999 * time.Millisecond: 4 * time.Second, // the timer for 2 s has fired early
		2001 * time.Millisecond: 4 * time.Second,
	} {
		assert.Equal(t, noon.Add(want), NextTick(noon.Add(now), 2*time.Second, 0), "at %v", now)
		assert.Equal(t, noon.Add(want+time.Second), NextTick(noon.Add(now+time.Second), 2*time.Second, time.Second),
			"at %v, with an offset", now)
	}
}
