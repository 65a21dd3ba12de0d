//go:build unix

package processes

import "syscall"

const terminate = syscall.SIGTERM

// Freeze stops the process until [Process.Thaw], as a machine that swaps or is paused does. The
// system goes on accepting connections and data for it.
func (p *Process) Freeze() error { return p.cmd.Process.Signal(syscall.SIGSTOP) }

// Thaw lets a frozen process continue.
func (p *Process) Thaw() error { return p.cmd.Process.Signal(syscall.SIGCONT) }
