package processes

import "syscall"

// attributes make a child exit when this process does, for any reason. Children get their own
// process group, so that they don't receive a Ctrl-C that is meant for this process.
func attributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
}
