// Package hooks lets nodes in other processes ask this one what to do with a frame, so that one fault can involve several nodes.
//
// Questions and answers are lines of JSON on a unix socket. Nodes only ask about control frames, so there is little traffic.
package hooks

import (
	"context"
	"encoding/json"
	"net"
	"sync"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// question is a call of a [kvnode.Interceptor]. The answer is its [kvnode.Action].
type question struct {
	Sending    bool
	Connection kvnode.Connection
	VB         uint16
	Frame      []byte
}

// Server answers the nodes. Close it when done.
type Server struct {
	hooks    func(node string) kvnode.Interceptor
	listener net.Listener
	group    sync.WaitGroup

	mu     sync.Mutex
	closed bool
	conns  []net.Conn
}

// Serve answers at the path of a unix socket, for each node with its own interceptor.
func Serve(ctx context.Context, path string, hooks func(node string) kvnode.Interceptor) (*Server, error) {
	listener, err := (&net.ListenConfig{}).Listen(ctx, "unix", path)
	if err != nil {
		return nil, err
	}
	s := &Server{hooks: hooks, listener: listener}
	s.group.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return // closed
			}
			if s.keep(conn) {
				s.group.Go(func() { s.answer(conn) })
			}
		}
	})
	return s, nil
}

// keep remembers a connection, so that it can be closed.
func (s *Server) keep(conn net.Conn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		_ = conn.Close() // the connection is unused
		return false
	}
	s.conns = append(s.conns, conn)
	return true
}

func (s *Server) answer(conn net.Conn) {
	defer conn.Close()
	questions, answers := json.NewDecoder(conn), json.NewEncoder(conn)
	for {
		var q question
		if questions.Decode(&q) != nil {
			return
		}
		ask := s.hooks(q.Connection.Node).Received
		if q.Sending {
			ask = s.hooks(q.Connection.Node).Sending
		}
		if err := answers.Encode(ask(q.Connection, q.VB, q.Frame)); err != nil {
			return
		}
	}
}

// Close hangs up. From then on the nodes leave all frames alone.
func (s *Server) Close() error {
	err := s.listener.Close()
	s.mu.Lock()
	s.closed = true
	for _, conn := range s.conns {
		_ = conn.Close() // a node may have hung up before
	}
	s.mu.Unlock()
	s.group.Wait()
	return err
}

// client is the interceptor of a node, which asks a [Server].
type client struct {
	mu        sync.Mutex
	questions *json.Encoder
	answers   *json.Decoder
	lost      bool
}

// Dial returns an interceptor that asks the server at the path of a unix socket, and changes nothing once that is gone.
func Dial(ctx context.Context, path string) (kvnode.Interceptor, error) {
	conn, err := (&net.Dialer{}).DialContext(ctx, "unix", path)
	if err != nil {
		return nil, err
	}
	return &client{questions: json.NewEncoder(conn), answers: json.NewDecoder(conn)}, nil
}

// Received implements [kvnode.Interceptor].
func (c *client) Received(connection kvnode.Connection, vb uint16, f mcbp.Frame) kvnode.Action {
	return c.ask(question{false, connection, vb, f})
}

// Sending implements [kvnode.Interceptor].
func (c *client) Sending(connection kvnode.Connection, vb uint16, f mcbp.Frame) kvnode.Action {
	return c.ask(question{true, connection, vb, f})
}

func (c *client) ask(q question) (answer kvnode.Action) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.lost {
		return answer
	}
	err := c.questions.Encode(q)
	if err == nil {
		err = c.answers.Decode(&answer)
	}
	if err != nil {
		c.lost = true
		return kvnode.Action{}
	}
	return answer
}
