// Package loopback tells whether an address can only be reached from this machine. Such addresses need no further
// protection.
package loopback

import (
	"net"
	"strings"
)

// Is reports whether addr, with or without a port, is a loopback address. The only host name that counts is localhost, because others may resolve to
// anything.
func Is(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		host = strings.Trim(addr, "[]")
	}
	ip := net.ParseIP(host)
	return host == "localhost" || ip != nil && ip.IsLoopback()
}
