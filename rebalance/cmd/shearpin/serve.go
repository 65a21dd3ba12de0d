package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/logqueue"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/serve"
	"github.com/shearpin/shearpin/rebalance/internal/util/openfiles"
)

// serveCommand runs the manager.
type serveCommand struct {
	Config string `default:"cluster.yaml" placeholder:"FILE" help:"The configuration file (${default}), described in docs/reference.md."`
	Ready  string `placeholder:"FILE" help:"Also write the address of the control API to FILE, as one line of JSON."`
	Check  bool   `help:"Only check the configuration and the files that it names, and report all mistakes. Starts nothing."`
}

func (c *serveCommand) validate() error {
	return cmp.Or(checkPath("--config", c.Config), checkPath("--ready", c.Ready))
}

// managerStartup is the startup line that says how to reach the manager.
type managerStartup struct {
	Socket string `json:"socket,omitempty"`
	Addr   string `json:"addr,omitempty"`
}

// run runs the manager until the first signal. A second signal, or a shutdown that takes too long,
// makes the process exit at once.
func (c *serveCommand) run(s streams) int {
	if c.Check {
		_, warnings, err := config.Check(c.Config)
		return reportCheck(c.Config, warnings, err, s)
	}
	file, err := config.Load(c.Config)
	if err != nil {
		return fail(err, exitUsage, s)
	}
	return runService(file, file.Log, s, c.serve)
}

// runService checks the files that a loaded configuration refers to, and then runs a
// manager or an agent.
func runService[File interface{ CheckFiles() (config.Errors, error) }](
	file File, logging config.Log, s streams, run func(File, *slog.Logger, *slog.LevelVar, streams) error,
) int {
	if logging.Format == "" && isTerminal(s.err) { // the queue hides the terminal
		logging.Format = config.FormatText
	}
	s, flush := s.queued(logging)
	defer flush()
	warnings, err := file.CheckFiles()
	if err == nil {
		level := new(slog.LevelVar)
		level.Set(logging.Level.Slog())
		log := logOf(logging, level, s.err)
		for _, w := range warnings {
			// Skip three warnings. The warning about the store usually just says that the store is
			// new, which is normal. The warnings about the listening address and the password are
			// logged elsewhere.
			if w.Field != "store" && w.Field != "listen" && w.Field != "credentials.password" {
				log.Warn("configuration_doubtful", "part", "serve", "file", w.File, "line", w.Line, "field", w.Field, "text", w.Why)
			}
		}
		if files := openfiles.Limit(); files > 0 && files < openfiles.Enough {
			log.Warn("few_open_files", "part", "serve", "limit", files, "advice", openfiles.Advice)
		}
		if err := setTimerSlack(); err != nil {
			log.Debug("timer_slack_not_set", "part", "serve", "err", err)
		}
		err = run(file, log, level, s)
	}
	return finish(err, s)
}

// queued returns streams that don't block if their reader stalls. Call flush before the exit.
func (s streams) queued(logging config.Log) (_ streams, flush func()) {
	direct := logOf(logging, slog.LevelWarn, s.err)
	report := func(dropped int) { direct.Warn("log_lines_dropped", "part", "log", "lines", dropped) }
	stdout, stderr := logqueue.New(s.out, report), logqueue.New(s.err, report)
	s.out, s.err = stdout, stderr
	return s, func() {
		stdout.Flush()
		stderr.Flush()
	}
}

// textLog configures plain text logging. The commands that run a KV engine always log in this
// format.
var textLog = config.Log{Format: config.FormatText}

// reportCheck prints the result of --check, and returns the exit status.
func reportCheck(path string, warnings config.Errors, err error, s streams) int {
	for _, warning := range warnings {
		fmt.Fprintf(s.err, "warning: %v\n", warning)
	}
	if err != nil {
		return fail(err, exitUsage, s)
	}
	fmt.Fprintf(s.out, "%s is fine\n", path)
	return exitComplete
}

// logOf returns the configured logger, at the given level.
func logOf(c config.Log, level slog.Leveler, w io.Writer) *slog.Logger {
	options := &slog.HandlerOptions{Level: level}
	if c.Format == config.FormatText || (c.Format == "" && isTerminal(w)) {
		return slog.New(slog.NewTextHandler(w, options))
	}
	return slog.New(slog.NewJSONHandler(w, options))
}

func (c *serveCommand) serve(file *config.Config, log *slog.Logger, level *slog.LevelVar, s streams) error {
	hangups := make(chan os.Signal, 1) // signals that arrive during a reload are merged into one
	signal.Notify(hangups, syscall.SIGHUP)
	defer signal.Stop(hangups)
	manager, err := serve.Start(context.Background(), file, log, level)
	if err != nil {
		return err
	}
	ended := make(chan struct{})
	defer close(ended)
	go func() {
		for {
			select {
			case <-hangups:
				_, _ = manager.Reload(context.Background()) // Reload logs its own errors
			case <-ended:
				return
			}
		}
	}()
	err = announce(managerStartup{Socket: manager.Socket(), Addr: manager.Addr()}, c.Ready, s)
	stopWatchdog := func() {}
	if err == nil {
		stopWatchdog, err = startWatchdog(manager.Probe, log)
	}
	if err == nil {
		select {
		case <-s.signals:
			log.Info("interrupted", "part", "serve")
		case err = <-manager.Failed():
		}
	}
	stopWatchdog()
	limit := manager.TimeToClose(shutdownTimeout + file.Limits.Stop.Of()) // a running rebalance is stopped first
	return errors.Join(err, closeWithin(limit, "manager", manager.Close, s))
}

// closeWithin calls end, and stops waiting for it after a timeout or another signal.
func closeWithin(limit time.Duration, what string, end func(context.Context) error, s streams) error {
	ctx, cancel := context.WithTimeoutCause(context.Background(), limit, fmt.Errorf("the %s did not close within %v", what, limit))
	defer cancel()
	closed := make(chan error, 1)
	go func() { closed <- end(ctx) }()
	select {
	case err := <-closed:
		return err
	case <-ctx.Done(): // a hanging disk or network may block the shutdown beyond its deadline
		return context.Cause(ctx)
	case <-s.signals:
		return fmt.Errorf("%w twice: exiting without cleaning up", errInterrupted)
	}
}

// announce prints a startup message as one line of JSON. If a file is given, it also writes the
// message there.
func announce(up any, file string, s streams) error {
	printJSON(s.out, up)
	if file == "" {
		return nil
	}
	return writeJSON("--ready", file, up)
}
