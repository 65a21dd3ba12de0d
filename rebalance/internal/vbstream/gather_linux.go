package vbstream

import (
	"cmp"
	"errors"
	"net"
	"syscall"
)

// setLowWaterMark sets how many bytes must have arrived before a reader that waits is woken.
func setLowWaterMark(conn net.Conn, bytes int) error {
	socket, ok := conn.(*net.TCPConn)
	if !ok {
		return errors.ErrUnsupported
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return err
	}
	closed := raw.Control(func(fd uintptr) { err = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVLOWAT, bytes) })
	return cmp.Or(closed, err)
}
