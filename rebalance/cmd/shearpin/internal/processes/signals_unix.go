//go:build unix

package processes

import "syscall"

const terminate = syscall.SIGTERM

// Freeze suspends the process until [Process.Thaw], to simulate a machine that is swapping or
// paused. The kernel keeps accepting connections and data for the process.
func (p *Process) Freeze() error { return p.cmd.Process.Signal(syscall.SIGSTOP) }

// Thaw lets a frozen process continue.
func (p *Process) Thaw() error { return p.cmd.Process.Signal(syscall.SIGCONT) }
