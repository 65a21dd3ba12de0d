package resolve

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"sync/atomic"

	"github.com/shearpin/shearpin/actors/task"
)

// Route connects gRPC to one etcd endpoint. It is safe for concurrent use.
//
// By default, gRPC connects through the proxy in HTTPS_PROXY. Companies set that variable for the
// internet, and their proxies usually refuse internal addresses. So a route connects directly, as
// managers do to nodes and agents, and only falls back on the proxy.
type Route struct {
	dialer   *Dialer
	endpoint string
	// detour is the text that [Route.Explain] adds to errors. It says that the attempt to connect
	// through the proxy has failed, or has had no answer yet. It is nil until the proxy is tried,
	// and again once a connection has been made.
	detour atomic.Pointer[string]
}

// RouteTo returns the route to an etcd endpoint.
func (d *Dialer) RouteTo(endpoint string) *Route { return &Route{dialer: d, endpoint: endpoint} }

// ForGRPC returns the dial function, or nil for a unix socket, which gRPC dials itself.
func (r *Route) ForGRPC() func(context.Context, string) (net.Conn, error) {
	if isSocket(r.endpoint) {
		return nil
	}
	return func(ctx context.Context, addr string) (net.Conn, error) {
		// The error can be ignored: ProxyFromEnvironment only fails for URLs with the scheme http.
		proxy, _ := http.ProxyFromEnvironment(&http.Request{URL: &url.URL{Scheme: "https", Host: addr}})
		return r.dial(ctx, addr, proxy)
	}
}

// Explain adds the state of the attempt to connect through the proxy to a timeout error. It returns
// any other error unchanged.
//
// A failure of the proxy would otherwise stay hidden. If a firewall silently drops the direct
// connection, the dial function keeps waiting for it. The gRPC call then times out before the dial
// function has reported anything.
func (r *Route) Explain(err error) error {
	if detour := r.detour.Load(); detour != nil && errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("%w; %s", err, *detour)
	}
	return err
}

// dial connects to addr directly, or else through proxy, which may be nil.
func (r *Route) dial(ctx context.Context, addr string, proxy *url.URL) (net.Conn, error) {
	direct := func(ctx context.Context) (net.Conn, error) { return r.dialer.Dial(ctx, "tcp", addr) }
	if proxy == nil {
		return direct(ctx)
	}
	variable := "HTTPS_PROXY"
	if os.Getenv(variable) == "" {
		variable = "https_proxy"
	}
	// The proxy's URL may have a password, so only its host is named.
	through := fmt.Sprintf("and through the proxy %s, from the variable %s: ", proxy.Host, variable)
	conn, directErr, proxyErr := race(ctx, direct, func(ctx context.Context) (net.Conn, error) {
		r.detour.Store(new(through + "no answer yet"))
		conn, err := r.dialer.tunnel(ctx, addr, proxy)
		if err != nil {
			r.detour.Store(new(through + err.Error()))
		}
		return conn, err
	})
	if directErr != nil {
		return nil, fmt.Errorf("%w; %s%w", directErr, through, proxyErr)
	}
	r.detour.Store(nil)
	return conn, nil
}

// tunnel asks a proxy for a connection to addr. Like gRPC, it speaks plain HTTP to the proxy, and
// uses port 443 by default, whatever the scheme in the proxy's URL.
func (d *Dialer) tunnel(ctx context.Context, addr string, proxy *url.URL) (net.Conn, error) {
	conn, err := d.Dial(ctx, "tcp", net.JoinHostPort(proxy.Hostname(), cmp.Or(proxy.Port(), "443")))
	if err != nil {
		return nil, err
	}
	keep := context.AfterFunc(ctx, func() { _ = task.Guard(nil, conn.Close) }) // that ends the wait for the answer
	err = requestTunnel(conn, addr, proxy.User)
	if !keep() {
		err = context.Cause(ctx)
	}
	if err != nil {
		conn.Close()
		return nil, err
	}
	return conn, nil
}

func requestTunnel(conn net.Conn, addr string, login *url.Userinfo) error {
	request := &http.Request{Method: http.MethodConnect, URL: &url.URL{Host: addr}, Header: http.Header{}}
	if login != nil {
		password, _ := login.Password()
		request.Header.Set("Proxy-Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(login.Username()+":"+password)))
	}
	if err := request.Write(conn); err != nil {
		return err
	}
	header, err := readHeader(conn)
	if err != nil {
		return err
	}
	answer, err := http.ReadResponse(bufio.NewReader(bytes.NewReader(header)), request)
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	if answer.StatusCode != http.StatusOK {
		return fmt.Errorf("it answers with %d %s", answer.StatusCode, http.StatusText(answer.StatusCode))
	}
	return nil
}

// maxHeader bounds the header of a proxy's answer, in bytes.
const maxHeader = 16 << 10

// readHeader reads one byte at a time, because whatever follows the header comes from the server
// behind the proxy, and must stay in the connection.
func readHeader(conn net.Conn) (header []byte, err error) {
	for next := make([]byte, 1); !bytes.HasSuffix(header, []byte("\n\r\n")) && !bytes.HasSuffix(header, []byte("\n\n")); {
		if len(header) == maxHeader {
			return nil, errors.New("its answer is too long")
		}
		if _, err := io.ReadFull(conn, next); err != nil {
			return nil, err
		}
		header = append(header, next[0])
	}
	return header, nil
}
