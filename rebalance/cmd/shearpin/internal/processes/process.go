package processes

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
)

// Process is a command of this program, or a member of etcd, in a process of its own.
type Process struct {
	// Name identifies the process in messages. Log is the path of the file that receives the
	// process's standard error.
	Name, Log string

	cmd *exec.Cmd
	// readyLine is the line that the process printed when it was ready.
	readyLine []byte
	// ended is closed when the process has ended; err is set by then.
	ended chan struct{}
	err   error
}

var errEnded = errors.New("it has ended")

// start starts a command, and waits until it reports readiness with a line on its standard output.
func (c *Cluster) start(ctx context.Context, name, program string, args ...string) (*Process, error) {
	p := &Process{Name: name, Log: filepath.Join(c.dir, name+".log"), ended: make(chan struct{})}
	log, err := os.OpenFile(p.Log, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return nil, err
	}
	defer func() { _ = log.Close() }() // the process has its own descriptor by then
	up := &firstLine{complete: make(chan struct{})}
	p.cmd = exec.Command(program, args...) //nolint:noctx // ours; it outlives ctx
	p.cmd.Args[0] = "shearpin"
	p.cmd.Dir = c.dir
	p.cmd.Stdout = up
	p.cmd.Stderr = log
	p.cmd.Env = append(os.Environ(), "ETCD_LOG_OUTPUTS=stdout") // otherwise the real etcd prints nothing on standard output
	if login := c.opts.Credentials; login != nil {
		p.cmd.Env = append(p.cmd.Env, passwordVariable+"="+login.Password)
	}
	if err := c.parent.start(p.cmd); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	c.track(p)
	go func() {
		defer close(p.ended)
		p.err = p.cmd.Wait()
	}()
	select {
	case <-up.complete:
		p.readyLine = up.line
		return p, nil
	case <-p.ended:
		return nil, fmt.Errorf("%s did not start: %w: %s", name, cmp.Or(p.err, errEnded), p.logTail())
	case <-ctx.Done():
		p.Kill()
		return nil, fmt.Errorf("%s did not start: %w: %s", name, context.Cause(ctx), p.logTail())
	}
}

// Kill is kill -9. It returns when the process has ended.
func (p *Process) Kill() {
	_ = p.cmd.Process.Kill() // the process may have exited already
	<-p.ended
}

// Stop asks the process to end, as a service manager does, and kills it when ctx ends. It returns
// an error unless the exit status is 0.
func (p *Process) Stop(ctx context.Context) error {
	_ = p.cmd.Process.Signal(terminate) // the process may have exited already
	select {
	case <-p.ended:
	case <-ctx.Done():
		p.Kill()
		return fmt.Errorf("%s did not end: %w", p.Name, context.Cause(ctx))
	}
	if p.err != nil {
		return fmt.Errorf("%s: %w: %s", p.Name, p.err, p.logTail())
	}
	return nil
}

// Ended is closed when the process has ended.
func (p *Process) Ended() <-chan struct{} { return p.ended }

// logTail returns the end of the process's log.
func (p *Process) logTail() string {
	const most = 2 << 10
	text, _ := os.ReadFile(p.Log) // best effort: the log only adds detail to an error
	return strings.TrimSpace(string(text[max(0, len(text)-most):]))
}

// firstLine keeps the first line that is written to it, and closes complete when that line is
// complete.
type firstLine struct {
	line     []byte
	complete chan struct{}
	done     bool
}

func (l *firstLine) Write(p []byte) (int, error) {
	if !l.done {
		var part []byte
		part, _, l.done = bytes.Cut(p, []byte("\n"))
		l.line = append(l.line, part...)
		if l.done {
			close(l.complete)
		}
	}
	return len(p), nil
}

// parent starts processes from one long-lived OS thread, because Linux sends the parent-death
// signal when the thread that started a process exits.
type parent struct{ starts chan func() }

func newParent() parent {
	p := parent{make(chan func())}
	go func() {
		runtime.LockOSThread() // and never unlock it, so that the thread ends with the goroutine
		for start := range p.starts {
			start()
		}
	}()
	return p
}

func (p parent) start(cmd *exec.Cmd) error {
	cmd.SysProcAttr = attributes()
	started := make(chan error)
	p.starts <- func() { started <- cmd.Start() }
	return <-started
}

func (p parent) close() { close(p.starts) }
