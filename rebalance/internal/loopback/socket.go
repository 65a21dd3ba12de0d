package loopback

import (
	"fmt"
	"syscall"
)

// maxSocketPath is the longest path of a unix socket, in bytes. One more is for the zero at the end.
const maxSocketPath = len(syscall.RawSockaddrUnix{}.Path) - 1

// SocketProblem says why a path cannot be that of a unix socket, or "". The system only says "invalid argument".
func SocketProblem(path string) string {
	if len(path) <= maxSocketPath {
		return ""
	}
	return fmt.Sprintf("%q has %d bytes; the path of a unix socket can have %d", path, len(path), maxSocketPath)
}
