//go:build long

package compat

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// root is the folder of the module.
const root = "../.."

var given = flag.String("shearpin", "", "the shearpin command to test; without, it is built from this source")

// shearpin is the path of the command.
var shearpin = sync.OnceValues(func() (string, error) {
	if *given != "" {
		return filepath.Abs(*given)
	}
	if err := readSources(); err != nil {
		return "", err
	}
	path := filepath.Join(scratch, "shearpin")
	return path, quietly(root, "go", "build", "-ldflags=-s -w", "-o", path, "./rebalance/cmd/shearpin")
})

// quietly runs a command, and returns its output if it fails.
func quietly(dir, name string, args ...string) error {
	cmd := exec.CommandContext(context.Background(), name, args...)
	cmd.Dir = dir
	if output, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", name, err, output)
	}
	return nil
}

// programs are what a command line can begin with.
var programs = map[string]func() (string, error){"shearpin": shearpin, "neighbour": neighbour}

// readSources reads the command's sources, so that the test cache knows when to run the
// sessions again.
func readSources() error {
	for _, name := range []string{"go.mod", "go.sum", "actors", "supervisor", "dcp", "rebalance"} {
		err := filepath.WalkDir(filepath.Join(root, name), func(path string, _ fs.DirEntry, err error) error {
			if err == nil && !strings.HasSuffix(path, "_test.go") {
				_, err = os.Stat(path)
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// scratch is a folder shared by all tests.
var scratch string

func TestMain(m *testing.M) { os.Exit(run(m)) }

func run(m *testing.M) int {
	var err error
	if scratch, err = os.MkdirTemp("", "compat"); err != nil {
		panic(err)
	}
	defer func() { _ = os.RemoveAll(scratch) }()
	return m.Run()
}

// typed returns the command for a line as people type it: words separated by spaces, with
// environment variables first.
func typed(ctx context.Context, t *testing.T, dir, line string) *exec.Cmd {
	t.Helper()
	words := strings.Fields(line)
	environment := os.Environ()
	for len(words) > 0 && programs[words[0]] == nil {
		environment, words = append(environment, words[0]), words[1:]
	}
	require.NotEmpty(t, words, "%s: must have the word shearpin", line)
	program, err := programs[words[0]]()
	require.NoError(t, err)
	cmd := exec.CommandContext(ctx, program, words[1:]...)
	cmd.Dir, cmd.Env = dir, environment
	return cmd
}

// ended returns a command's exit status, or -1 if a signal ended it.
func ended(t *testing.T, cmd *exec.Cmd, err error) int {
	t.Helper()
	var failed *exec.ExitError
	if err != nil && !errors.As(err, &failed) {
		require.NoError(t, err)
	}
	return cmd.ProcessState.ExitCode()
}

// process is a command that runs until it is told to end.
type process struct {
	cmd *exec.Cmd
	// up is the line it printed when it was ready.
	up  map[string]any
	out *bufio.Reader
	err bytes.Buffer
	// guard kills the process if the test is killed.
	guard *exec.Cmd
}

// start runs a command and waits for the line that says how to reach it.
func start(t *testing.T, dir, line string) (*process, string) {
	t.Helper()
	p := &process{cmd: typed(context.Background(), t, dir, line)}
	out, err := p.cmd.StdoutPipe()
	require.NoError(t, err)
	p.cmd.Stderr = &p.err
	require.NoError(t, p.cmd.Start())
	t.Cleanup(func() { p.end(t, syscall.SIGKILL) })
	p.guard = exec.CommandContext(context.Background(), "sh", "-c", "read -r _; kill -9 "+strconv.Itoa(p.cmd.Process.Pid))
	_, err = p.guard.StdinPipe() // which ends with this process
	require.NoError(t, err)
	require.NoError(t, p.guard.Start())
	p.out = bufio.NewReader(out)
	limit := time.AfterFunc(within, func() { _ = p.cmd.Process.Kill() })
	defer limit.Stop()
	output, err := p.out.ReadString('\n')
	if err != nil {
		p.end(t, syscall.SIGKILL)
		require.NoError(t, err, "%s: %s", line, p.err.String())
	}
	require.NoError(t, json.Unmarshal([]byte(output), &p.up))
	return p, output
}

// end sends a signal and waits for the process to end. status is -1 if the signal ended it. A
// second call does nothing.
func (p *process) end(t *testing.T, signal os.Signal) (status int) {
	t.Helper()
	if p.cmd.ProcessState != nil {
		return p.cmd.ProcessState.ExitCode()
	}
	_ = p.cmd.Process.Signal(signal) // it may have ended by itself
	limit := time.AfterFunc(within, func() { _ = p.cmd.Process.Kill() })
	defer limit.Stop()
	_, _ = p.out.WriteTo(io.Discard) // until it has ended
	_ = p.guard.Process.Kill()       // first, since the number may be another process' soon
	_ = p.guard.Wait()
	return ended(t, p.cmd, p.cmd.Wait())
}
