// Package hooks lets nodes in other processes ask this process what to do with a frame, so that one
// fault can involve several nodes.
//
// Requests and answers are lines of JSON on a unix socket. Nodes only ask about control frames, so
// there is little traffic.
package hooks

import (
	"context"
	"encoding/json"
	"net"
	"sync"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// request carries the arguments of one [kvnode.Interceptor] call from a node's process to the
// [Server]. The server replies with the [kvnode.Action] that the call returned.
type request struct {
	Sending    bool
	Connection kvnode.Connection
	VB         uint16
	Frame      []byte
}

// Server receives questions from nodes in other processes about what to do with a frame, and
// answers them by calling an interceptor in this process. Close it when done.
type Server struct {
	hooks    func(node string) kvnode.Interceptor
	listener net.Listener
	// disconnect closes all connections, including one that is just being accepted.
	disconnect context.CancelFunc
	group      sync.WaitGroup
}

// Serve listens on the unix socket at path, and answers each node with the interceptor that hooks
// returns for that node.
func Serve(ctx context.Context, path string, hooks func(node string) kvnode.Interceptor) (*Server, error) {
	listener, err := (&net.ListenConfig{}).Listen(ctx, "unix", path)
	if err != nil {
		return nil, err
	}
	open, disconnect := context.WithCancel(context.WithoutCancel(ctx))
	s := &Server{hooks: hooks, listener: listener, disconnect: disconnect}
	s.group.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return // closed
			}
			context.AfterFunc(open, func() { _ = conn.Close() }) // the node may have disconnected already
			s.group.Go(func() { s.answer(conn) })
		}
	})
	return s, nil
}

func (s *Server) answer(conn net.Conn) {
	defer conn.Close()
	requests, answers := json.NewDecoder(conn), json.NewEncoder(conn)
	for {
		var q request
		if requests.Decode(&q) != nil {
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

// Close stops the server, and closes its connections to the nodes. From then on, the nodes handle
// their frames normally, without injecting faults.
func (s *Server) Close() error {
	err := s.listener.Close()
	s.disconnect()
	s.group.Wait()
	return err
}

// client is the node's end of a connection to a [Server]. It implements [kvnode.Interceptor] by
// forwarding each call to the server, which decides what happens to the frame.
type client struct {
	mu       sync.Mutex
	requests *json.Encoder
	answers  *json.Decoder
	lost     bool
}

// Dial returns an interceptor that consults the server on the unix socket at path. Once the server
// is gone, the interceptor passes all frames on unchanged.
func Dial(ctx context.Context, path string) (kvnode.Interceptor, error) {
	conn, err := (&net.Dialer{}).DialContext(ctx, "unix", path)
	if err != nil {
		return nil, err
	}
	return &client{requests: json.NewEncoder(conn), answers: json.NewDecoder(conn)}, nil
}

// Received implements [kvnode.Interceptor].
func (c *client) Received(connection kvnode.Connection, vb uint16, f mcbp.Frame) kvnode.Action {
	return c.ask(request{false, connection, vb, f})
}

// Sending implements [kvnode.Interceptor].
func (c *client) Sending(connection kvnode.Connection, vb uint16, f mcbp.Frame) kvnode.Action {
	return c.ask(request{true, connection, vb, f})
}

func (c *client) ask(q request) (answer kvnode.Action) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.lost {
		return answer
	}
	if err := c.requests.Encode(q); err != nil || c.answers.Decode(&answer) != nil {
		c.lost = true
		return kvnode.Action{}
	}
	return answer
}
