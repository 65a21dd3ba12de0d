package health

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// Each letter is ten seconds: the engine starts (s), runs on (.), crashes or stays down (x), or is
// told to stop (q). r is an agent's late report that the last exit was clean.
func TestWhatCountsAsACrashLoop(t *testing.T) {
	const none = -1
	for history, first := range map[string]int{
		"xsxsxsx":          2,
		"xsxsxsxs.....":    2,
		"xsxsxsxs......":   none,
		"xsxxxxsx":         none,
		"sxsxsx":           none, // the first start wasn't seen
		"xsxsxs.....x":     none,
		"xsxs.....xsxsxsx": 11,
		"xsqsqsqsq":        none,
		"xsxsxsqsx":        none,
		"xsxsxsxsr":        none,
	} {
		var loop crashLoop
		at := func(step int) time.Time { return time.Unix(1e9+10*int64(step), 0) }
		for step, event := range history {
			switch event {
			case 's':
				loop.handleStart(at(step))
			case 'x', 'q':
				loop.handleExit(event == 'q', at(step))
			case 'r':
				loop.handleCleanStop(at(step - 2))
			}
		}
		var want time.Time
		if first != none {
			want = at(first)
		}
		assert.Equal(t, want, loop.since(at(len(history)-1)), history)
	}
}
