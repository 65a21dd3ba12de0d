package resolve

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestAProxyIsOnlyAFallback(t *testing.T) {
	const accepts, refuses = "HTTP/1.1 200 OK\r\n\r\nthrough the proxy", "HTTP/1.1 403 Forbidden\r\nContent-Length: 9\r\n\r\n"
	const both = "; and through the proxy proxy:3128, from the variable HTTPS_PROXY: "
	t.Setenv("HTTPS_PROXY", "http://user:secret@proxy:3128")
	for _, c := range []struct {
		addr, answer, want string
		usesProxy          bool
	}{
		{"open:1", accepts, "direct", false},
		{"late:1", refuses, "direct", true},
		{"late:1", "", "direct", true},
		{"refused:1", accepts, "through the proxy", true},
		{"silent:1", accepts, "through the proxy", true},
		{"refused:1", refuses, "connection refused" + both + "it answers with 403 Forbidden", true},
		{"silent:1", "", "context deadline exceeded" + both + "context deadline exceeded", true},
		{"refused:1", strings.Repeat("x", 2*maxHeader), "connection refused" + both + "its answer is too long", true},
	} {
		synctest.Test(t, func(t *testing.T) {
			usedProxy := false
			serveProxy := func(conn net.Conn) {
				request, err := http.ReadRequest(bufio.NewReader(conn))
				if assert.NoError(t, err) {
					assert.Equal(t, "CONNECT "+c.addr, request.Method+" "+request.Host)
					assert.Equal(t, "Basic dXNlcjpzZWNyZXQ=", request.Header.Get("Proxy-Authorization"))
				}
				if c.answer == "" {
					_, _ = io.Copy(io.Discard, conn) // until the caller closes it
				}
				_, _ = io.WriteString(conn, c.answer) // the caller may have left
			}
			d := New(func(ctx context.Context, _, addr string) (net.Conn, error) {
				serve := func(conn net.Conn) { _, _ = io.WriteString(conn, "direct") }
				switch addr {
				case "refused:1":
					return nil, syscall.ECONNREFUSED
				case "silent:1":
					<-ctx.Done()
					return nil, ctx.Err()
				case "late:1":
					<-time.After(2 * headStart)
				case "proxy:3128":
					usedProxy, serve = true, serveProxy
				}
				near, far := net.Pipe()
				go func() { serve(far); far.Close() }()
				return near, nil
			}, nil)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			route := d.RouteTo(c.addr)
			conn, err := route.dial(ctx, c.addr, &url.URL{Host: "proxy:3128", User: url.UserPassword("user", "secret")})
			assert.Equal(t, c.usesProxy, usedProxy, c.want)
			if err != nil {
				assert.EqualError(t, err, c.want)
				assert.ErrorContains(t, route.Explain(context.DeadlineExceeded), both)
				return
			}
			assert.Equal(t, context.DeadlineExceeded, route.Explain(context.DeadlineExceeded))
			cancel() // which must not end the connection
			synctest.Wait()
			greeting, err := io.ReadAll(conn)
			require.NoError(t, err)
			assert.Equal(t, c.want, string(greeting))
		})
	}
}

func TestGRPCOnlyDialsUnixSocketsItself(t *testing.T) {
	assert.Nil(t, System.RouteTo("unix:///run/etcd.sock").ForGRPC())
	for _, endpoint := range []string{"https://10.0.0.1:2379", "http://etcd.test:2379", "10.0.0.1:2379"} {
		assert.NotNil(t, System.RouteTo(endpoint).ForGRPC(), endpoint)
	}
}
