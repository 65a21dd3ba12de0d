//go:build long

package compat

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// ask sends a request to a process: a line with method and path, optional headers, and the body. A
// manager with a socket is asked there, unless the request has a token.
func (p *process) ask(t *testing.T, text string) (status int, kind string, answer []byte) {
	t.Helper()
	addr, client := p.up["addr"], &http.Client{Timeout: within}
	if admin := p.up["admin"]; admin != nil {
		addr = admin
	}
	if socket, ok := p.up["socket"].(string); ok && !strings.Contains(text, "\nAuthorization: ") {
		addr = "localhost"
		client.Transport = &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, "unix", socket)
		}}
	}
	defer client.CloseIdleConnections()
	first, rest, _ := strings.Cut(text, "\n")
	method, path, _ := strings.Cut(first, " ")
	header := http.Header{"Content-Type": {"application/json"}}
	for {
		line, after, _ := strings.Cut(rest, "\n")
		key, value, found := strings.Cut(line, ": ")
		if !found || strings.ContainsAny(key, `{"`) {
			break
		}
		header.Set(key, value)
		rest = after
	}
	request, err := http.NewRequestWithContext(t.Context(), method, fmt.Sprintf("http://%s%s", addr, path), strings.NewReader(rest))
	require.NoError(t, err)
	request.Header = header
	if host := header.Get("Host"); host != "" {
		request.Host = host
	}
	response, err := client.Do(request)
	require.NoError(t, err)
	defer response.Body.Close()
	answer, err = io.ReadAll(response.Body)
	require.NoError(t, err)
	kind, _, _ = strings.Cut(response.Header.Get("Content-Type"), ";")
	return response.StatusCode, kind, answer
}
