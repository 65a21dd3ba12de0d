package connlimit

import (
	"bytes"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// named is a connection that can only be closed.
type named struct {
	net.Conn
	name   string
	closed *[]string
}

func (c *named) Close() error {
	*c.closed = append(*c.closed, c.name)
	return nil
}

func TestIdleConnectionsAreClosedToMakeRoom(t *testing.T) {
	var out bytes.Buffer
	server := &http.Server{ErrorLog: slog.NewLogLogger(slog.NewTextHandler(&out, nil), slog.LevelWarn)}
	Set(server, 3)
	var closed []string
	conns := map[string]*named{}
	for _, step := range []struct {
		state http.ConnState
		conns string
		// closed are the connections that must be closed.
		closed string
	}{
		{http.StateNew, "a b c", ""},
		{http.StateActive, "a", ""},
		{http.StateIdle, "a", ""},
		{http.StateNew, "d", "b"}, // a has sent a request
		{http.StateClosed, "b", ""},
		{http.StateActive, "d", ""},
		{http.StateNew, "e", "c"},
		{http.StateActive, "c", ""}, // it had just sent a request
		{http.StateActive, "e", ""},
		{http.StateNew, "f", "a"},
		{http.StateActive, "f", ""},
		{http.StateNew, "g", "g"}, // nobody else waits
		{http.StateClosed, "d g", ""},
		{http.StateNew, "h", ""},
	} {
		closed = nil
		for name := range strings.FieldsSeq(step.conns) {
			if conns[name] == nil {
				conns[name] = &named{name: name, closed: &closed}
			}
			server.ConnState(conns[name], step.state)
		}
		assert.Equal(t, step.closed, strings.Join(closed, " "), "%v %s", step.state, step.conns)
	}
	assert.Contains(t, out.String(), "more than 3 connections: closing those without a request, the oldest first")
	assert.Equal(t, 1, strings.Count(out.String(), "\n"), "once a minute")
}
