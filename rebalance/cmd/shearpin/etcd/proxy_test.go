package main

import (
	"io"
	"net"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// tcpProxy passes TCP connections on, unless it is cut.
type tcpProxy struct {
	mu      sync.Mutex
	severed bool
	conns   []net.Conn
}

// to returns an address that leads to another one through the wire.
func (p *tcpProxy) to(t *testing.T, addr string) string {
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	var running sync.WaitGroup
	t.Cleanup(func() {
		_ = listener.Close()
		p.cut(true)
		running.Wait()
	})
	running.Go(func() {
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}
			far, err := new(net.Dialer).DialContext(t.Context(), "tcp", addr)
			if err != nil || !p.carry(near, far) {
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

func (p *tcpProxy) carry(near, far net.Conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.severed {
		_ = far.Close()
		return false
	}
	p.conns = append(p.conns, near, far)
	return true
}

func (p *tcpProxy) cut(severed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, conn := range p.conns {
		_ = conn.Close()
	}
	p.severed, p.conns = severed, nil
}
