//go:build unix

package daemon

import (
	"errors"
	"fmt"
	"os"
	"os/exec"

	"golang.org/x/sys/unix"
)

// lock opens and locks the file at path. Closing the file releases the lock.
func lock(path string, wait bool) (*os.File, error) {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	how := unix.LOCK_EX
	if !wait {
		how |= unix.LOCK_NB
	}
	for err = unix.EINTR; errors.Is(err, unix.EINTR); {
		err = unix.Flock(int(file.Fd()), how)
	}
	if errors.Is(err, unix.EWOULDBLOCK) {
		err = errLocked
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", path, err), file.Close())
	}
	return file, nil
}

// replaceProcess execs a command in place of the current process. The command inherits the given
// open file. Its standard error is piped into a second command, the reader, which replaceProcess
// starts first.
func replaceProcess(command, env []string, keep *os.File, reader *exec.Cmd) error {
	from, to, err := os.Pipe()
	if err != nil {
		return err
	}
	reader.Stdin, reader.Stderr = from, os.Stderr
	if err := reader.Start(); err != nil { // first, so that it does not inherit the file
		return err
	}
	if err := unix.Dup2(int(to.Fd()), unix.Stderr); err != nil {
		return err
	}
	if _, err := unix.FcntlInt(keep.Fd(), unix.F_SETFD, 0); err != nil {
		return err
	}
	return &os.PathError{Op: "exec", Path: command[0], Err: unix.Exec(command[0], command, env)}
}
