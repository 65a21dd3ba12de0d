package processes

import (
	"os/exec"
	"runtime"
)

// parent starts processes from one long-lived OS thread, because Linux sends the parent-death signal when the thread that started a process exits.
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
