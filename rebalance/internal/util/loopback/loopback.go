// Package loopback checks whether an address can only be reached from this machine. Such addresses
// need no further protection.
package loopback

import (
	"fmt"
	"net"
	"strings"
	"syscall"
)

// Is reports whether addr, with or without a port, is a loopback address. The only host name that
// counts is localhost, because others may resolve to anything.
func Is(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		host = strings.Trim(addr, "[]")
	}
	ip := net.ParseIP(host)
	return host == "localhost" || (ip != nil && ip.IsLoopback())
}

// maxSocketPath is the longest path of a unix socket, in bytes. It leaves room for the
// terminating NUL.
const maxSocketPath = len(syscall.RawSockaddrUnix{}.Path) - 1

// SocketProblem explains why a path is unusable for a unix socket, or returns "". The system itself
// only says "invalid argument".
func SocketProblem(path string) string {
	if len(path) <= maxSocketPath {
		return ""
	}
	return fmt.Sprintf("%q has %d bytes; the path of a unix socket can have at most %d", path, len(path), maxSocketPath)
}
