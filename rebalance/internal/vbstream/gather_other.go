//go:build !linux

package vbstream

import (
	"errors"
	"net"
)

func setLowWaterMark(net.Conn, int) error { return errors.ErrUnsupported }
