package main

import (
	"io"
	"net"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// wire passes TCP connections on, unless it is cut.
type wire struct {
	mu      sync.Mutex
	severed bool
	conns   []net.Conn
}

// to returns an address that leads to another one through the wire.
func (w *wire) to(t *testing.T, addr string) string {
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	var running sync.WaitGroup
	t.Cleanup(func() {
		_ = listener.Close()
		w.cut(true)
		running.Wait()
	})
	running.Go(func() {
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}
			far, err := new(net.Dialer).DialContext(t.Context(), "tcp", addr)
			if err != nil || !w.carry(near, far) {
				_ = near.Close()
				continue
			}
			for _, pair := range [][2]net.Conn{{near, far}, {far, near}} {
				running.Go(func() {
					_, _ = io.Copy(pair[0], pair[1]) // its end is the fault
					_ = pair[0].Close()
				})
			}
		}
	})
	return listener.Addr().String()
}

func (w *wire) carry(near, far net.Conn) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.severed {
		_ = far.Close()
		return false
	}
	w.conns = append(w.conns, near, far)
	return true
}

func (w *wire) cut(severed bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, conn := range w.conns {
		_ = conn.Close()
	}
	w.severed, w.conns = severed, nil
}
