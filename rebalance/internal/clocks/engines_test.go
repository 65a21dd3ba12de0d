package clocks

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestAClockIsWrongIfTwoOthersAgreeAgainstIt(t *testing.T) {
	const s, h = time.Second, time.Hour
	for name, c := range map[string]struct {
		offsets []time.Duration
		want    map[string]time.Duration
	}{
		"all agree":              {offsets: []time.Duration{0, 0, 60 * s}},
		"ahead":                  {[]time.Duration{0, 0, 61 * s}, map[string]time.Duration{"n2": 61 * s}},
		"behind":                 {[]time.Duration{-2 * h, 0, 0}, map[string]time.Duration{"n0": -2 * h}},
		"one witness":            {offsets: []time.Duration{0, 2 * h}},
		"the witnesses disagree": {offsets: []time.Duration{0, h, 2 * h}},
		"close to one witness":   {offsets: []time.Duration{0, 50 * s, 100 * s}},
		"two halves":             {offsets: []time.Duration{0, 0, h, h}},
		"a minority that agrees": {[]time.Duration{0, 0, 0, h, h}, map[string]time.Duration{"n3": h, "n4": h}},
		"two in their own ways":  {[]time.Duration{0, 0, h, -h}, map[string]time.Duration{"n2": h, "n3": -h}},
	} {
		times := map[string]time.Time{}
		for i, offset := range c.offsets {
			times[fmt.Sprint("n", i)] = time.Unix(1e9, 0).Add(offset)
		}
		assert.Equal(t, fmt.Sprint(c.want), fmt.Sprint(wrongClocks(times)), name)
	}
}

func TestASlowClockCountsAsWrongFromItsConfirmationUntilItIsAcquitted(t *testing.T) {
	members, slow := []string{"n0", "n1", "n2"}, map[string]time.Duration{"n2": -time.Hour}
	var e Engines
	for _, node := range members {
		e.Read(node, now.Add(slow[node]), now, now)
	}
	assert.Equal(t, slow, e.Judge(members, now, false))
	assert.Empty(t, e.Wrong())
	assert.Equal(t, slow, e.Judge(members, now, true))
	e.Acquit("n2")
	assert.Equal(t, []string{"n2"}, e.Wrong(), "it is still slow")

	assert.False(t, e.Read("n2", now, now, now.Add(MaxReadingTime+1)))
	assert.True(t, e.Read("n2", now, now, now))
	assert.Empty(t, e.Judge(members, now, false))
	assert.Equal(t, -time.Hour, e.Ahead("n2"), "its copies have yet to be recorded as suspect")
	e.Acquit("n2")
	assert.Empty(t, e.Wrong())
}
