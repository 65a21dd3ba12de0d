//go:build !linux

package serve

import "net"

// peer can't identify the caller on this system. The socket's mode only admits its owner.
func peer(*net.UnixConn) (uid, pid int, ok bool) { return 0, 0, false }
