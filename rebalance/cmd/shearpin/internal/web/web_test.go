package web_test

import (
	"bufio"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
	"github.com/shearpin/shearpin/test/support/webtest"
)

// Connections are limited in number, and idle ones time out.
func TestConnectionsAreLimitedAndTimeOutWhenIdle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conns, end := webtest.Connect(t, web.NewServer(http.NotFoundHandler()), 300)
		defer end()
		closed := func() (n int) {
			for _, conn := range conns {
				err := conn.SetReadDeadline(time.Now().Add(time.Millisecond))
				if err == nil {
					_, err = conn.Read(make([]byte, 1))
				}
				if !errors.Is(err, os.ErrDeadlineExceeded) {
					n++
				}
			}
			return n
		}
		assert.Equal(t, 300-256, closed())
		last := conns[299]
		require.NoError(t, last.SetReadDeadline(time.Time{}))
		_, err := last.Write([]byte("GET / HTTP/1.1\r\nHost: x\r\n\r\n"))
		require.NoError(t, err, "they must not lock out those who come later")
		answer, err := http.ReadResponse(bufio.NewReader(last), nil)
		require.NoError(t, err)
		require.NoError(t, answer.Body.Close())
		actortest.Elapse(5 * time.Second)
		assert.Equal(t, 299, closed())
	})
}

func TestWhichContentTypesAreJSON(t *testing.T) {
	for _, c := range []struct {
		kind, body, agent string
		accepted          bool
	}{
		{"application/json", "{}", "", true},
		{"Application/JSON; charset=UTF-8", "{}", "", true},
		{"", "", "OpenAPI-Generator/1.0.0/go", true},
		{"", "", "Mozilla/5.0", false},
		{"", "{}", "", false},
		{"application/json; charset=utf-16", "{}", "", false},
		{"text/plain; application/json", "{}", "", false},
	} {
		r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "http://localhost/", strings.NewReader(c.body))
		r.Header.Set("Content-Type", c.kind)
		r.Header.Set("User-Agent", c.agent)
		_, err := web.Check(r, web.Callers{})
		assert.Equal(t, c.accepted, err == nil, "%+v", c)
	}
}
