//go:build !unix

package daemon

import (
	"errors"
	"os"
	"os/exec"
)

func lock(string, bool) (*os.File, error) { return nil, errors.ErrUnsupported }

func replaceProcess(_, _ []string, _ *os.File, _ *exec.Cmd) error { return errors.ErrUnsupported }
