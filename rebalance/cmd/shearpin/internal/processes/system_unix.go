//go:build unix && !linux

package processes

import "syscall"

// attributes put a child into its own process group, so that it does not receive a Ctrl-C that is
// meant for this process.
func attributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }
