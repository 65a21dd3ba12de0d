//go:build !(linux || darwin || freebsd || netbsd || openbsd || dragonfly)

package backup

import (
	"errors"
	"os"
)

// lock fails, because two writers could damage a folder.
func lock(*os.File) error { return errors.New("folders can't be locked on this operating system") }
