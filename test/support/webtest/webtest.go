// Package webtest serves HTTP without a network, so that tests can use virtual time, and makes
// certificates for them.
package webtest

import (
	"bufio"
	"crypto/x509"
	"encoding/pem"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Certify writes a certificate for this machine and its key into a folder, and returns their paths
// and a configuration that trusts it.
func Certify(t *testing.T, dir string) (certificate, key string, trust *x509.CertPool) {
	t.Helper()
	server := httptest.NewTLSServer(nil)
	defer server.Close()
	secret, err := x509.MarshalPKCS8PrivateKey(server.TLS.Certificates[0].PrivateKey)
	require.NoError(t, err)
	certificate, key = filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem")
	for path, block := range map[string]*pem.Block{
		certificate: {Type: "CERTIFICATE", Bytes: server.Certificate().Raw}, key: {Type: "PRIVATE KEY", Bytes: secret},
	} {
		require.NoError(t, os.WriteFile(path, pem.EncodeToMemory(block), 0o600))
	}
	trust = x509.NewCertPool()
	trust.AddCert(server.Certificate())
	return certificate, key, trust
}

// Ask sends the text of one request to a server, closes the server, and returns the
// status of the answer.
func Ask(t *testing.T, server *http.Server, text string) int {
	t.Helper()
	conns, end := Connect(t, server, 1)
	defer end()
	ours := conns[0]
	_, err := ours.Write([]byte(text))
	require.NoError(t, err)
	answer, err := http.ReadResponse(bufio.NewReader(ours), nil)
	require.NoError(t, err)
	require.NoError(t, answer.Body.Close())
	return answer.StatusCode
}

// Connect opens n connections to a server; end closes them and the server.
func Connect(t *testing.T, server *http.Server, n int) (conns []net.Conn, end func()) {
	t.Helper()
	listener := &listener{conns: make(chan net.Conn, n), closed: make(chan struct{})}
	for range n {
		ours, theirs := net.Pipe()
		conns = append(conns, ours)
		listener.conns <- theirs
	}
	served := make(chan error, 1)
	go func() { served <- server.Serve(listener) }()
	return conns, func() {
		for _, conn := range conns {
			_ = conn.Close() // the test has finished reading
		}
		assert.NoError(t, server.Close())
		assert.ErrorIs(t, <-served, http.ErrServerClosed)
	}
}

// listener hands out prepared connections.
type listener struct {
	conns  chan net.Conn
	closed chan struct{}
}

func (l *listener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *listener) Close() error {
	close(l.closed)
	return nil
}

func (l *listener) Addr() net.Addr { return &net.UnixAddr{Name: "pipe"} }
