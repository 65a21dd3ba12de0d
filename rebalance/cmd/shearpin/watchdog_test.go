package main

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

func TestTheWatchdogOnlyStarvesWhileTheProcessHangs(t *testing.T) {
	const timeout = time.Minute
	for delay, starves := range map[time.Duration]bool{0: false, 55 * time.Second: false, time.Hour: true} {
		synctest.Test(t, func(t *testing.T) {
			var hasStarved atomic.Bool
			watchdog := time.AfterFunc(timeout, func() { hasStarved.Store(true) })
			probe := func(ctx context.Context) { timing.Sleep(ctx, delay) }
			go feedWatchdog(t.Context(), timeout, probe, func(string) { watchdog.Reset(timeout) })
			actortest.Elapse(10 * timeout)
			assert.Equal(t, starves, hasStarved.Load(), delay)
		})
	}
}

func TestTheUnitChoosesTheWatchdogsTimeout(t *testing.T) {
	t.Setenv("WATCHDOG_PID", "")
	t.Setenv("WATCHDOG_USEC", "")
	for text, want := range map[string]time.Duration{"": 0, "0": 0, "infinity": 0, "1min": time.Minute, "30s": 30 * time.Second} {
		t.Setenv(watchdogVariable, text)
		timeout, err := watchdogTimeout()
		assert.NoError(t, err, text)
		assert.Equal(t, want, timeout, text)
	}
	for _, text := range []string{"soon", "10ms", "-1m"} {
		t.Setenv(watchdogVariable, text)
		_, err := watchdogTimeout()
		assert.ErrorContains(t, err, watchdogVariable)
	}
	t.Setenv("WATCHDOG_USEC", "7000000")
	timeout, err := watchdogTimeout()
	assert.NoError(t, err)
	assert.Equal(t, 7*time.Second, timeout, "WatchdogSec takes precedence")
}
