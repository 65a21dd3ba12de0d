package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/daemon"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/handover"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// engineCommand replaces this process with the daemon of a real KV engine, or runs the embedded
// node in its place.
type engineCommand struct {
	Config string `default:"agent.yaml" placeholder:"FILE" help:"The agent's configuration (${default}). Its daemon section describes the engine."`
	Wait   bool   `help:"Start nothing, but wait up to a minute until the running engine uses the configured certificate and passwords."`
	Former string `name:"former-password-file" placeholder:"FILE" help:"With --wait, also wait until the engine rejects the password in FILE."`

	HandOver bool         `help:"Start nothing, but have the node's actives moved away, and wait until the engine may stop. Machines take turns. For patching tools, ExecStop and preStop hooks; also looks for agent.yaml in /etc/shearpin. Exits with 1 if the handover is declined or incomplete."`
	Timeout  *timing.Span `placeholder:"T" help:"How long --hand-over may take. Default: 1m, and up to 5m while actives keep moving. No move starts in the last 8s. 0 and infinity mean 1h, or 9m for a certain stop."`
	Certain  *bool        `negatable:"" help:"With --hand-over: the engine will stop whatever the result, as in a stop hook. Otherwise the call asks for permission, and waits until the cluster can spare the machine. By default, only calls in ExecStop count as certain. A call in a pod also hands over at once, but fails if the cluster can't spare the machine."`

	// RecordErrors is an internal flag that names the engine's folder. With it, this process starts
	// no engine, but runs as the helper that reads the engine's standard error and records its
	// errors.
	RecordErrors string `hidden:""`
}

func (c *engineCommand) validate() error {
	switch {
	case c.Former != "" && !c.Wait:
		return errors.New("--former-password-file needs --wait")
	case c.Wait && c.HandOver:
		return errors.New("--wait can't be combined with --hand-over")
	case c.Timeout != nil && !c.HandOver:
		return errors.New("--timeout needs --hand-over")
	case c.Certain != nil && !c.HandOver:
		return errors.New("--certain and --no-certain need --hand-over")
	case c.Timeout != nil && *c.Timeout < 0:
		return badFlag("--timeout", time.Duration(*c.Timeout).String(), "must not be negative")
	}
	return cmp.Or(checkPath("--config", c.Config), checkPath("--former-password-file", c.Former))
}

// installedAgentFile is where the Shearpin package expects the agent's configuration. With
// --hand-over, it is used if the working directory has no agent.yaml. So a tool that patches and
// reboots machines can run "shearpin engine --hand-over" from any directory.
const installedAgentFile = "/etc/shearpin/agent.yaml"

func isMissing(path string) bool {
	_, err := os.Stat(path)
	return errors.Is(err, os.ErrNotExist)
}

func (c *engineCommand) run(s streams) int {
	s, flush := s.queued(textLog)
	defer flush()
	if c.RecordErrors != "" {
		signal.Ignore(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGPIPE) // this process exits after the daemon does
		return finish(daemon.Accompany(context.Background(), c.RecordErrors, os.Stdin, s.err), s)
	}
	if c.HandOver && c.Config == filepath.Base(installedAgentFile) && isMissing(c.Config) && !isMissing(installedAgentFile) {
		c.Config = installedAgentFile
	}
	file, err := config.LoadAgent(c.Config)
	if err != nil {
		return fail(err, exitUsage, s)
	}
	if c.Wait {
		return c.await(file, s)
	}
	if c.HandOver {
		return c.handOver(file, s)
	}
	status, err := c.serve(file, s)
	if err == nil {
		return status
	}
	if file.Daemon != nil {
		// Leave the error where the agent can read it and show it in the status. This is best
		// effort, since the engine's folder may not exist.
		_ = daemon.NoteError(file.Resolve(file.Daemon.Folder), err.Error())
	}
	return fail(err, status, s)
}

// await waits until the agent has passed the configuration on to the engine.
func (c *engineCommand) await(file *config.Agent, s streams) int {
	engine, engineErr := file.DaemonConfig()
	trusted, trustErr := file.TrustEngine()
	former, err := "", cmp.Or(engineErr, trustErr)
	if err == nil && c.Former != "" {
		former, err = config.ReadSecret(c.Former)
	}
	if err != nil {
		return fail(err, exitUsage, s)
	}
	ctx, done := interruptible(s)
	defer done()
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if err := engine.AwaitUpdate(ctx, trusted, former); err != nil {
		return fail(err, exitFailed, s)
	}
	fmt.Fprintln(s.out, "the engine is up to date")
	return exitComplete
}

// call returns the request that asks the manager to move this node's actives away. The request's
// [handover.Kind] tells the manager whether a refusal would keep the engine from stopping.
//
// Unless the user specifies that with --certain, call infers it from the environment variables that
// systemd and Kubernetes set.
func (c *engineCommand) call(getenv func(string) string) handover.Call {
	inExecStop := getenv("MAINPID") != "" && getenv("SERVICE_RESULT") != ""
	switch {
	case *cmp.Or(c.Certain, &inExecStop):
		return handover.Call{Kind: handover.Certain, BySystemd: inExecStop}
	case c.Certain == nil && getenv("KUBERNETES_SERVICE_HOST") != "": // probably a preStop hook, but it may be a patching tool
		return handover.Call{Kind: handover.Advisory}
	}
	return handover.Call{Kind: handover.Permission}
}

// These limits stand in for an unlimited --timeout with --hand-over.
//
// longestHandover applies when the command merely asks for permission to stop the engine.
//
// longestCertainStop applies when the engine may be stopped whatever the outcome, as in a stop
// hook. It must be shorter than the systemd unit's TimeoutStopSec, or systemd could kill the engine
// during the handover.
const (
	longestHandover    = time.Hour
	longestCertainStop = 9 * time.Minute
)

// timeout returns the limit that --timeout sets. The flag must have been given.
func (c *engineCommand) timeout(kind handover.Kind) time.Duration {
	switch {
	case *c.Timeout > 0:
		return time.Duration(*c.Timeout)
	case kind == handover.Permission:
		return longestHandover
	}
	return longestCertainStop
}

// handOver asks the manager to move this node's actives away, and waits until the engine may stop.
// It only needs access to the engine's folder, so it works even if a password or key file is
// unreadable.
func (c *engineCommand) handOver(file *config.Agent, s streams) int {
	if file.Daemon == nil {
		return fail(fmt.Errorf("%s has no daemon section, so the engine's folder is unknown", c.Config), exitUsage, s)
	}
	call := c.call(os.Getenv)
	call.OnQueued = func(reason string) { fmt.Fprintln(s.err, "waiting:", reason) }
	ctx, done := interruptible(s)
	defer done()
	if c.Timeout != nil {
		timeout := c.timeout(call.Kind)
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, timeout, fmt.Errorf("timed out after %v", timeout))
		defer cancel()
	}
	folder := handover.Folder(file.Resolve(file.Daemon.Folder))
	if err := call.Ask(ctx, folder); err != nil {
		return fail(withDiskAdvice(err, file.Node), exitFailed, s)
	}
	fmt.Fprintln(s.out, "the node has handed over, and its engine may stop")
	switch {
	case !folder.ShouldKill():
	case call.BySystemd:
		fmt.Fprintln(s.out, "killing the engine, because it can't write to its disk and no bucket needs it any more")
		return finish(daemon.Kill(string(folder), os.Getenv("MAINPID")), s)
	default:
		fmt.Fprintln(s.err, "warning: the engine can't write to its disk, so a clean stop would hang. "+
			"The service shearpin-engine kills it instead. If you run the engine in another way, kill it yourself")
	}
	return exitComplete
}

// withDiskAdvice takes the error of a failed handover. If the cause is that the engine's disk has
// no room for the request or its answer, it adds advice on how to proceed.
func withDiskAdvice(err error, node string) error {
	if handover.IsDiskFull(err) {
		return fmt.Errorf("%w\n%v\n%v\n%v", err, advice.FullDiskHandover(node), advice.FullDiskReboot(), advice.FullDiskReturn(node))
	}
	return err
}

// serve runs the engine. It returns the exit status, and any error that hasn't been printed yet.
func (c *engineCommand) serve(file *config.Agent, s streams) (int, error) {
	engine, err := file.DaemonConfig()
	if err != nil {
		return exitUsage, fmt.Errorf("%s: %w", c.Config, err)
	}
	// The daemon inherits this. It has no handler for SIGHUP, so it would die without flushing.
	signal.Ignore(syscall.SIGHUP)
	status, isFirstProcess := exitComplete, os.Getpid() == 1 // PID 1 of a container
	switch {
	case engine.Command == daemon.Embedded:
		collectGarbageOften()
		ctx, done := interruptible(s)
		defer done()
		err = engine.RunEmbedded(ctx, file.Node, slog.New(slog.NewTextHandler(s.err, nil)))
	case isFirstProcess:
		status, err = engine.RunAsChild(context.Background(), s.signals, s.err)
	default:
		err = become(engine, s)
	}
	if err != nil {
		return exitFailed, err
	}
	if isFirstProcess && status == exitComplete {
		_ = engine.NoteCleanExit() // without the note, the stop only counts towards flapping
	}
	return status, nil
}

// become replaces this process with the daemon. If this process has already received a signal to
// stop, become returns nil instead, without starting the daemon.
func become(engine *daemon.Config, s streams) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	// Stop catching signals. If one has already arrived, don't start the daemon: it would never see
	// that signal, and would keep running until systemd's stop timeout expired.
	signal.Stop(s.signals)
	if len(s.signals) > 0 {
		return nil
	}
	ctx := context.Background()
	return engine.Become(ctx, exec.CommandContext(ctx, self, "engine", "--record-errors", engine.Folder))
}
