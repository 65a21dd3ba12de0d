// Package daemon runs a real KV engine, which the user has installed. It writes the engine's
// configuration files, and starts the engine's daemon in place of the current process. While the
// daemon runs, the package keeps its users, settings and certificate up to date.
//
// The daemon is a child of the service manager, or of its container's first process. It is never a
// child of the agent, so the engine keeps running whatever happens to the agent.
package daemon

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/handover"
	"github.com/shearpin/shearpin/rebalance/internal/util/hoststat"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// Config describes a daemon. All paths are absolute.
type Config struct {
	// Command is the daemon's executable, or [Embedded]. Folder contains the daemon's settings,
	// logs and buckets.
	Command, Folder string
	// Listen is the host:port for clients. System is an optional address for managers and other
	// nodes, with a connection limit that clients can't exhaust. Both use TLS if there is a
	// Certificate.
	Listen, System string
	// Local is the loopback address at which the agent reaches the daemon. It has no TLS, and is
	// also where the agent sends the daemon its certificate.
	Local                string
	CA, Certificate, Key string
	// Settings are further keys for the daemon's configuration, as a JSON object, or nil.
	Settings []byte
	// User may do everything, and logs in with any of Passwords.
	User      string
	Passwords []string
}

// Format keeps the passwords out of formatted output.
func (c *Config) Format(f fmt.State, _ rune) { fmt.Fprintf(f, "daemon in %s", c.Folder) }

// root returns the folder of the installation, such as /opt/couchbase.
func (c *Config) root() string {
	command, err := filepath.EvalSymlinks(c.Command)
	if err != nil { // Check reports it
		command = c.Command
	}
	return filepath.Dir(filepath.Dir(command))
}

// oldest is the earliest engine version whose password file format we can write.
var oldest = []int{7, 6}

// versionLine matches the line with the daemon's version. That line need not come first: libnuma
// prints a warning if it isn't permitted to set the memory policy.
var versionLine = regexp.MustCompile(`(?m)^\S+ (\d+)\.(\d+)\.`)

// Check returns an error if the daemon's executable can't be used.
func (c *Config) Check(ctx context.Context) error {
	if c.Command == Embedded {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	output, err := exec.CommandContext(ctx, c.Command, "-h").CombinedOutput()
	found := versionLine.FindSubmatch(output)
	switch {
	case found == nil && err != nil:
		return fmt.Errorf("%s does not run: %w: %.200q", c.Command, err, output)
	case found == nil:
		return fmt.Errorf("%s is not a KV engine binary: with -h it prints %.60q", c.Command, output)
	}
	major, _ := strconv.Atoi(string(found[1])) // a number that overflows counts as new enough
	minor, _ := strconv.Atoi(string(found[2]))
	if slices.Compare([]int{major, minor}, oldest) < 0 {
		return fmt.Errorf("%s is version %d.%d, but %d.%d or later is required", c.Command, major, minor, oldest[0], oldest[1])
	}
	if _, err := os.Stat(filepath.Join(c.root(), "etc", "couchbase", "kv", "error_maps", "error_map_v2.json")); err != nil {
		return fmt.Errorf("the installation of %s is incomplete: %w", c.Command, err)
	}
	return nil
}

// errLocked means that another process holds a lock.
var errLocked = errors.New("it is locked")

// unlock releases a lock. Nothing has been written to its file, so closing it cannot lose anything.
func unlock(lock *os.File) { _ = lock.Close() }

// prepare gets the daemon's folder ready for a start: it locks the folder, and writes the
// configuration files. It does so at every start, because the daemon would hang for ever on a
// damaged password file.
func (c *Config) prepare(ctx context.Context) (running *os.File, err error) {
	if err := os.MkdirAll(c.path("log"), 0o700); err != nil {
		return nil, err
	}
	// Without this lock, a second daemon could start, and would share the port and the buckets'
	// files with the first daemon without reporting any error.
	running, err = c.lockFolder(ctx)
	if errors.Is(err, errLocked) {
		return nil, fmt.Errorf("an engine is already running in %s", c.Folder)
	} else if err != nil {
		return nil, err
	}
	c.recordSurroundings()
	_ = os.Remove(c.path(hoststat.StoppingFile)) // usually there is none, and a leftover only delays a failover
	if err := errors.Join(handover.Folder(c.Folder).Clear(), c.write(ctx, nil, hashCache{})); err != nil {
		return nil, errors.Join(err, running.Close())
	}
	if err := c.changeGate(gate.afterRestart); err != nil {
		err = fmt.Errorf("the engine's buckets can't be closed to clients, who would read outdated documents: %w", err)
		return nil, errors.Join(err, running.Close())
	}
	return running, nil
}

// lockFolder locks the daemon's folder. It retries for a second, because the agent briefly takes
// the lock to see whether an engine is running.
func (c *Config) lockFolder(ctx context.Context) (*os.File, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	for {
		running, err := lock(c.path(hoststat.LockFile), false)
		if !errors.Is(err, errLocked) || !timing.Sleep(ctx, 10*time.Millisecond) {
			return running, err
		}
	}
}

// checkAndPrepare gets a real daemon ready to start, and prints any warning about its limits.
func (c *Config) checkAndPrepare(ctx context.Context, warnings io.Writer) (running *os.File, err error) {
	if err := c.Check(ctx); err != nil {
		return nil, err
	}
	if running, err = c.prepare(ctx); err != nil {
		return nil, err
	}
	if warning := c.fewFiles(); warning != "" {
		fmt.Fprintln(warnings, "warning for this node:", warning)
	}
	return running, nil
}

// commandLine returns how to start the daemon. Its working directory must be the folder, because
// the buckets' directories are relative to that.
func (c *Config) commandLine() (args, env []string) {
	return []string{c.Command, "-C", c.path(settingsFile)}, append(os.Environ(), "CBSASL_PWFILE="+c.path(passwordsFile))
}

// Become replaces the current process with the daemon, as exec does. It only returns if that fails.
// It first locks the daemon's folder, and the daemon inherits the lock.
//
// Become also starts the companion command as a separate process, and pipes the daemon's standard
// error into it. That command should call [Accompany].
func (c *Config) Become(ctx context.Context, companion *exec.Cmd) error {
	running, err := c.checkAndPrepare(ctx, os.Stderr)
	if err != nil {
		return err
	}
	defer unlock(running)
	if err := os.Chdir(c.Folder); err != nil {
		return err
	}
	args, env := c.commandLine()
	return replaceProcess(args, env, running, companion)
}

// Accompany runs alongside a daemon until the daemon exits. It writes the daemon's errors and the
// memory usage of its container to files in the daemon's folder, where the agent reads them.
//
// The reader must be the daemon's standard error. Everything read from it is copied to the writer,
// which must not block.
func Accompany(ctx context.Context, folder string, in io.Reader, out io.Writer) error {
	defer watchContainer(ctx, folder)()
	return recordErrors(folder, in, out)
}

func (c *Config) path(name string) string { return filepath.Join(c.Folder, name) }
