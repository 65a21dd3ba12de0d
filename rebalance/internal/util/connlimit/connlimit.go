// Package connlimit limits the connections of an HTTP server. Idle connections are closed to make
// room for new ones, so that they can't lock out clients.
package connlimit

import (
	"net"
	"net/http"
	"sync"
	"time"
)

// Set limits the connections of a server that has not been started. It uses the server's ConnState,
// and logs to its ErrorLog at most once a minute.
func Set(server *http.Server, most int) {
	l := &limit{server: server, maxConns: most, conns: map[net.Conn]connState{}}
	server.ConnState = l.handleStateChange
}

type limit struct {
	server   *http.Server
	maxConns int

	mu    sync.Mutex
	conns map[net.Conn]connState
	// last is the sequence number of the most recent state change.
	last uint64
	// quietUntil is when the next message may be logged.
	quietUntil time.Time
}

// connState is a connection's state, and the sequence number of its last state change. net/http
// considers a connection active once it has read the header of a request.
type connState struct {
	state http.ConnState
	since uint64
}

// before reports whether s's connection should be closed before other's. Connections that have
// never sent a request go first, then those that have been idle longest.
func (s connState) before(other connState) bool {
	if s.state != other.state {
		return s.state == http.StateNew
	}
	return s.since < other.since
}

func (l *limit) handleStateChange(conn net.Conn, state http.ConnState) {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, known := l.conns[conn]
	switch {
	case state == http.StateClosed || state == http.StateHijacked:
		delete(l.conns, conn)
	case known || state == http.StateNew: // otherwise makeRoom has closed it already
		l.last++
		l.conns[conn] = connState{state, l.last}
	}
	if len(l.conns) > l.maxConns {
		l.makeRoom(conn)
	}
}

// makeRoom closes an idle connection to make room for a new one. If none is idle, it closes the new
// connection instead.
func (l *limit) makeRoom(latest net.Conn) {
	closed, which := latest, "new ones, because all others are busy"
	for conn, state := range l.conns {
		if conn != latest && state.state != http.StateActive && (closed == latest || state.before(l.conns[closed])) {
			closed, which = conn, "those without a request, the oldest first"
		}
	}
	delete(l.conns, closed)
	_ = closed.Close()
	if now := time.Now(); l.server.ErrorLog != nil && now.After(l.quietUntil) {
		l.quietUntil = now.Add(time.Minute)
		l.server.ErrorLog.Printf("more than %d connections: closing %s", l.maxConns, which)
	}
}
