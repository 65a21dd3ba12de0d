//go:build !unix

package daemon

import (
	"errors"
	"os"
)

func lock(string, bool) (*os.File, error) { return nil, errors.ErrUnsupported }

func replaceProcess(_, _ []string, _ *os.File) error { return errors.ErrUnsupported }
