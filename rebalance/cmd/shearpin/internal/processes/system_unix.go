//go:build unix && !linux

package processes

import "syscall"

// attributes put a process into a group of its own, so that it does not receive a Ctrl-C that is
// meant for this one.
func attributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }
