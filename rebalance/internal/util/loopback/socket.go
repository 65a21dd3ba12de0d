package loopback

import (
	"fmt"
	"syscall"
)

// maxSocketPath is the longest path of a unix socket, in bytes. It leaves room for the terminating NUL.
const maxSocketPath = len(syscall.RawSockaddrUnix{}.Path) - 1

// SocketProblem explains why a path is unusable for a unix socket, or returns "". The system itself only says "invalid argument".
func SocketProblem(path string) string {
	if len(path) <= maxSocketPath {
		return ""
	}
	return fmt.Sprintf("%q has %d bytes; the path of a unix socket can have %d", path, len(path), maxSocketPath)
}
