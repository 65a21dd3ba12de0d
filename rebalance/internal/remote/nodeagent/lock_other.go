//go:build !(linux || darwin || freebsd || netbsd || openbsd || dragonfly)

package nodeagent

import "os"

// lock does nothing here. If a second agent runs, the only sign is that nodes close the first one's connections.
func lock(*os.File) error { return nil }
