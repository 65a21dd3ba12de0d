package daemon

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"sync"

	"github.com/shearpin/shearpin/dcp/kvnode"
)

// Embedded is a special value of [Config].Command. It runs Shearpin's built-in KV node instead of
// an executable, so that Shearpin can be tried out without a real engine.
const Embedded = "embedded"

// RunEmbedded runs the embedded node with the daemon's files and ports, until ctx ends.
func (c *Config) RunEmbedded(ctx context.Context, name string, log *slog.Logger) error {
	running, err := c.prepare(ctx)
	if err != nil {
		return err
	}
	defer unlock(running)
	defer watchContainer(ctx, c.Folder)()
	public, err := new(net.ListenConfig).Listen(ctx, "tcp", c.Listen)
	if err == nil && c.System != "" {
		public, err = alsoListen(ctx, public, c.System)
	}
	if err != nil {
		return err
	}
	if c.Certificate != "" {
		public = tls.NewListener(public,
			&tls.Config{MinVersion: tls.VersionTLS12, GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
				pair, err := tls.LoadX509KeyPair(c.Certificate, c.Key) // loaded each time, because the certificate may have been renewed
				return &pair, err
			}})
	}
	all, err := alsoListen(ctx, public, c.Local)
	if err != nil {
		return err
	}
	node, err := kvnode.Start(kvnode.Options{
		Name: name, Listener: all, Dir: c.path("data"), BucketsOnDemand: true, Log: log,
		PasswordFile: c.path(passwordsFile), RBACFile: c.path(privilegesFile),
	})
	if err != nil {
		return err
	}
	<-ctx.Done()
	return node.Close()
}

// mergedListener accepts connections from two listeners.
type mergedListener struct {
	net.Listener
	second   net.Listener
	accepted chan acceptance
	closed   chan struct{}
	working  sync.WaitGroup
}

type acceptance struct {
	conn net.Conn
	err  error
}

// alsoListen opens a second listener on addr, and returns a listener that accepts the connections
// of both. If it can't listen on addr, it closes the listener that was passed in.
func alsoListen(ctx context.Context, first net.Listener, addr string) (net.Listener, error) {
	second, err := new(net.ListenConfig).Listen(ctx, "tcp", addr)
	if err != nil {
		return nil, errors.Join(err, first.Close())
	}
	m := &mergedListener{Listener: first, second: second, accepted: make(chan acceptance), closed: make(chan struct{})}
	m.working.Go(func() { m.forward(first) })
	m.working.Go(func() { m.forward(second) })
	return m, nil
}

func (m *mergedListener) forward(from net.Listener) {
	for {
		conn, err := from.Accept()
		select {
		case m.accepted <- acceptance{conn, err}:
		case <-m.closed:
			if err == nil {
				_ = conn.Close() // nothing has been sent
			}
			return
		}
	}
}

func (m *mergedListener) Accept() (net.Conn, error) {
	select {
	case next := <-m.accepted:
		return next.conn, next.err
	case <-m.closed:
		return nil, net.ErrClosed
	}
}

func (m *mergedListener) Close() error {
	close(m.closed)
	defer m.working.Wait()
	return errors.Join(m.Listener.Close(), m.second.Close())
}
