package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"time"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/demo"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/trace"
)

// demoName is the name of the demo command, which can report even an invalid command line as JSON.
const demoName = "demo"

// demoCommand runs the demo and shows its result.
type demoCommand struct {
	demo.Options

	JSON  bool   `name:"json" help:"Print the result as one JSON object on standard output; progress and the addresses from --hold go to standard error."`
	Trace string `placeholder:"FILE" help:"Write a trace to FILE as JSON lines, with monotonic timestamps in nanoseconds (t_ns)."`
	Hold  bool   `help:"Afterwards, keep running until interrupted. Prints a JSON line with the node addresses, and a file that lists every acknowledged key and value."`
}

func (c *demoCommand) validate() error {
	c.Agents = c.Agents || c.Page || c.Fault == demo.KillNode // these need a control API
	return cmp.Or(checkPath("--trace", c.Trace), c.Check())
}

func (c *demoCommand) run(s streams) int {
	if c.Trace == "" {
		return c.show(nil, s)
	}
	file, err := os.Create(c.Trace)
	if err != nil {
		return usageError(badFlag("--trace", c.Trace, err.Error()), demoName, s)
	}
	return c.show(file, s)
}

// show runs the demo, prints its result, and returns the exit status. If it is given a writer, it
// writes the output for --trace there, and closes the writer at the end.
func (c *demoCommand) show(traced io.WriteCloser, s streams) int {
	human := s.out
	if c.JSON {
		human = s.err
	}
	screen := console.New(human, isTerminal(human))
	handler := slog.Handler(slog.NewTextHandler(screen.SharingScreen(s.err), &slog.HandlerOptions{Level: slog.LevelWarn}))
	flush := func() error { return nil }
	if traced != nil {
		t := trace.New(traced, time.Now())
		defer func() {
			if err := t.Close(); err != nil {
				fmt.Fprintf(s.err, "shearpin: --trace %s: %v\n", c.Trace, err)
			}
		}()
		flush = t.Flush
		handler = slog.NewMultiHandler(handler, t.Handler())
	}

	collectGarbageOften()
	d := demo.New(c.Options, slog.New(handler), screen)
	result, done := c.watch(d, screen, s)
	if err := flush(); err != nil {
		result.Fail(fmt.Sprintf("--trace %s: %v", c.Trace, err))
	}
	if c.JSON {
		printJSON(s.out, result)
	} else {
		screen.Summary(result)
	}
	if done && (c.Hold || c.Page) {
		c.hold(d, human, s)
	}
	if result.Status != demo.StatusComplete {
		return exitFailed
	}
	return exitComplete
}

// watch runs d and returns its result. The first signal asks d to stop cleanly. On a second signal,
// or if d does not stop in time, watch returns without waiting, and done is false.
func (c *demoCommand) watch(d *demo.Demo, screen *console.Console, s streams) (result *demo.Result, done bool) {
	ctx, interrupt := context.WithCancelCause(context.Background())
	defer interrupt(nil)
	results := make(chan *demo.Result, 1)
	go func() { results <- d.Run(ctx, c.Hold || c.Page) }()

	limit := time.NewTimer(c.Timeout + shutdownTimeout)
	defer limit.Stop()
	for {
		select {
		case result := <-results:
			return result, true
		case <-s.signals:
			if ctx.Err() != nil {
				result = demo.Failed(fmt.Errorf("%w twice: exiting without cleaning up", errInterrupted))
				result.Interrupted = true
				return result, false
			}
			interrupt(errInterrupted)
			limit.Reset(shutdownTimeout)
			screen.Step("stopping; interrupt again to quit at once")
		case <-limit.C:
			return demo.Failed(fmt.Errorf("the run did not end within %v after it was asked to stop", shutdownTimeout)), false
		}
	}
}

// hold keeps the demo's cluster running after the demo has finished, so that the user can explore
// it. It shuts the cluster down when a signal arrives.
func (c *demoCommand) hold(d *demo.Demo, human io.Writer, s streams) {
	ctx, cancel := context.WithTimeout(context.Background(), shutdownTimeout)
	held, err := d.Held(ctx)
	cancel()
	switch {
	case errors.Is(err, demo.ErrNotUp):
		return // the result has the error
	case err != nil:
		fmt.Fprintf(s.err, "shearpin: --hold: %v\n", err)
	case c.Hold:
		printJSON(human, held)
	default:
		fmt.Fprintf(human, "\nThe cluster stays until you interrupt this. Commands find it with --control %s, and its page is at\n%s\n",
			held.Control, held.Page)
	}
	<-s.signals
	if err := closeWithin(shutdownTimeout, "demo", d.Close, s); err != nil {
		fmt.Fprintf(s.err, "shearpin: close: %v\n", err)
	}
}
