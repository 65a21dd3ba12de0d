package timing

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestDurationsMayBeginWithDays(t *testing.T) {
	for text, hours := range map[string]int{"0": 0, "-2h": -2, "120m": 2, "30d": 720, "1.5D": 36, "1d11H60m": 36, "106751d": 2562024} {
		d, err := ParseDuration(text)
		require.NoError(t, err)
		assert.Equal(t, time.Duration(hours)*time.Hour, d, text)
	}
	for _, text := range []string{"", "3", "d", "1M", "1d2", "1dh", "1d1d", "1h1d", "-1d1h", "1d-1h", "106752d", "106751d24h"} {
		_, err := ParseDuration(text)
		assert.Error(t, err, text)
	}
}
