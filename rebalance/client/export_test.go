package client

import (
	"context"
	"net"
)

// NewClientOn makes a client with its own dialer.
func NewClientOn(dial func(ctx context.Context, network, addr string) (net.Conn, error)) *Client {
	return newClient("http://localhost", "a pipe", "", dial)
}
