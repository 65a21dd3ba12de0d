package main

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"time"

	systemd "github.com/coreos/go-systemd/v22/daemon"

	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// This file lets systemd restart a manager or an agent that hangs.
//
// The units set [watchdogVariable] rather than WatchdogSec, and the program arms the watchdog.

// watchdogVariable is the environment variable with the watchdog's timeout. 0 and infinity turn the
// watchdog off.
const watchdogVariable = "WATCHDOG_TIMEOUT"

const (
	// pingsPerTimeout is high, so that a process on a busy machine can use almost the whole timeout
	// to answer.
	pingsPerTimeout = 20
	// shortestWatchdog keeps a slip of the unit from killing a process that works.
	shortestWatchdog = 5 * time.Second
)

// watchdogTimeout returns the timeout that the unit asks for, or 0. An operator's WatchdogSec takes
// precedence.
func watchdogTimeout() (time.Duration, error) {
	timeout, err := systemd.SdWatchdogEnabled(false)
	text := os.Getenv(watchdogVariable)
	if timeout > 0 || err != nil || text == "" {
		return timeout, err
	}
	var span timing.Span
	if err := span.UnmarshalText([]byte(text)); err != nil {
		return 0, fmt.Errorf("%s: %w", watchdogVariable, err)
	}
	if timeout = time.Duration(span); timeout != 0 && timeout < shortestWatchdog {
		return 0, fmt.Errorf("%s is %s, but must be 0 or at least %v", watchdogVariable, text, shortestWatchdog)
	}
	return timeout, nil
}

// startWatchdog arms systemd's watchdog if the unit asks for one, until stop is called. The probe
// should block while the process hangs.
func startWatchdog(probe func(context.Context), log *slog.Logger) (stop func(), err error) {
	timeout, err := watchdogTimeout()
	if timeout == 0 {
		return func() {}, err
	}
	var warn sync.Once
	notify := func(state string) {
		if _, err := systemd.SdNotify(false, state); err != nil {
			warn.Do(func() { log.Warn("watchdog_not_notified", "part", "serve", "err", err) })
		}
	}
	ctx, cancel := context.WithCancel(context.Background())
	notify(fmt.Sprint("WATCHDOG_USEC=", timeout.Microseconds()))
	go feedWatchdog(ctx, timeout, probe, notify) // nobody waits for it, because the probe may hang
	return func() {
		cancel()
		notify("WATCHDOG_USEC=0") // the shutdown has its own timeout
	}, nil
}

// feedWatchdog pings the watchdog whenever the probe has returned, until ctx ends. The probe has
// no timeout of its own, because a late answer shows that the process is merely busy.
func feedWatchdog(ctx context.Context, timeout time.Duration, probe func(context.Context), notify func(state string)) {
	for timing.Sleep(ctx, timeout/pingsPerTimeout) {
		probe(ctx)
		notify(systemd.SdNotifyWatchdog)
	}
}
