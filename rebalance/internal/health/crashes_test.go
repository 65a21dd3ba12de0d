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

func TestWhatShowsARestartThatRefusedNoConnection(t *testing.T) {
	const loading, missing = true, false
	type buckets = map[string]bool
	for name, test := range map[string]struct {
		before, after buckets
		isRestart     bool
	}{
		"only the connection has broken":   {nil, nil, false},
		"it has broken during the warm-up": {buckets{"b": loading}, buckets{"b": loading}, false},
		"the warm-up has begun meanwhile":  {buckets{"b": missing}, buckets{"b": loading}, false},
		"the bucket is still missing":      {buckets{"b": missing}, buckets{"b": missing}, false},
		"the bucket is gone":               {nil, buckets{"b": missing}, true},
		"it is being loaded again":         {nil, buckets{"b": loading}, true},
		"it has gone during the warm-up":   {buckets{"b": loading}, buckets{"b": missing}, true},
	} {
		t.Run(name, func(t *testing.T) {
			c := newClinic()
			for range loopCrashes + 1 {
				c.unready = test.before
				c.pass(5*time.Second, c.answers)
				c.handleDisconnect("n1", c.now)
				c.unready = test.after
				c.pass(time.Second, c.answers)
			}
			assert.Equal(t, test.isRestart, !c.nodes["n1"].CrashingSince.IsZero())
		})
	}
}

func TestACrashSoonAfterTheStartIsLookedIntoAtOnce(t *testing.T) {
	c := newClinic()
	c.pass(3*tickTime, c.answers)
	c.handleDisconnect("n1", c.now)
	assert.Equal(t, []effect{ask{"n1"}}, c.ask(c.now))

	c.take(c.handleOpened("n1", "8.0.1", c.now))
	c.handleDisconnect("n1", c.now)
	assert.Empty(t, c.ask(c.now), "a node that drops every connection must not be flooded")
}
