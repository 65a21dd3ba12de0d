package timing

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestSpansMayBeSpelledAsInSystemd(t *testing.T) {
	var s Span
	for text, seconds := range map[string]int{
		"90": 90, "2min": 120, "1min 30s": 90, " 2 minutes ": 120, "1min30": 90, "1.5 hr": 5400, "2000msec": 2, "infinity": 0, "0": 0,
		"1m30s": 90, "1H": 3600, "-1s": -1,
	} {
		require.NoError(t, s.UnmarshalText([]byte(text)), text)
		assert.Equal(t, time.Duration(seconds)*time.Second, time.Duration(s), text)
	}
	for _, text := range []string{"", "min", "2M", "2 mins", "1,5min", "soon", "99999999999999999999"} {
		assert.Error(t, s.UnmarshalText([]byte(text)), text)
	}
}
