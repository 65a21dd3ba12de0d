package resolve

import (
	"context"
	"net"
)

// ForGRPC returns the function with which gRPC connects to an etcd endpoint, or nil for a unix
// socket, which gRPC dials itself. Without that function, gRPC would use the proxy in HTTPS_PROXY.
// Companies set that variable for the internet, and their proxies usually refuse internal
// addresses.
func (d *Dialer) ForGRPC(endpoint string) func(context.Context, string) (net.Conn, error) {
	if isSocket(endpoint) {
		return nil
	}
	return func(ctx context.Context, addr string) (net.Conn, error) { return d.Dial(ctx, "tcp", addr) }
}
