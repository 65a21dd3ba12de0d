package clientcheck

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/test/memnet"
)

const day = 24 * time.Hour

// issue returns a certificate that is valid for the given time from now, followed by its issuers'.
// It is its own issuer if by is nil.
func issue(t *testing.T, subject string, validFor time.Duration, by *tls.Certificate) *tls.Certificate {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: subject}, DNSNames: []string{subject}, IsCA: true, BasicConstraintsValid: true,
		NotBefore: time.Now().Add(-100 * day), NotAfter: time.Now().Add(validFor),
	}
	if by == nil {
		by = &tls.Certificate{Leaf: template, PrivateKey: private}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, by.Leaf, public, by.PrivateKey)
	require.NoError(t, err)
	leaf, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	return &tls.Certificate{Certificate: append([][]byte{der}, by.Certificate...), Leaf: leaf, PrivateKey: private}
}

// tryServer makes an attempt on a port whose connections serve handles. own is nil without TLS.
func tryServer(t *testing.T, port Port, own *tls.Config, serve func(net.Conn)) result {
	network := memnet.New(1, time.Millisecond)
	listener := network.Listen(port.Addr)
	served := make(chan struct{})
	defer func() { _ = listener.Close(); <-served }()
	go func() {
		defer close(served)
		if conn, err := listener.Accept(); err == nil {
			defer conn.Close()
			serve(conn)
		}
	}()
	o := Options{Dial: network.Dialer("manager")}
	if own != nil {
		o.TLS = func() (*tls.Config, error) { return own, nil }
	}
	return o.try(t.Context(), port)
}

func answerHello(conn net.Conn) {
	if _, err := conn.Read(make([]byte, 100)); err == nil {
		_, _ = conn.Write((&mcbp.Packet{Magic: mcbp.MagicResponse, Opcode: mcbp.OpHello}).Frame())
	}
	_, _ = io.Copy(io.Discard, conn)
}

func TestWhatAClientWouldMeet(t *testing.T) {
	management := Port{Addr: "n0:8091", IsManagement: true}
	says := func(text string) func(net.Conn) {
		return func(conn net.Conn) { _, _ = conn.Write([]byte(text)); _, _ = io.Copy(io.Discard, conn) }
	}
	for name, test := range map[string]struct {
		port   Port
		serve  func(net.Conn)
		reason string
	}{
		"an engine":                {enginePort, answerHello, ""},
		"no connections left":      {enginePort, func(net.Conn) {}, "closes their connections"},
		"no answer":                {enginePort, says(""), "doesn't answer"},
		"another service":          {enginePort, says("SSH-2.0-OpenSSH_9.2p1 Debian-2\r\n"), "isn't that of a KV engine"},
		"a request for a login":    {management, says("HTTP/1.1 401 Denied\r\n\r\n"), ""},
		"a silent management port": {management, says(""), "doesn't answer"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := tryServer(t, test.port, nil, test.serve)
				assert.Equal(t, test.reason != "", r.failure == cluster.ProblemConnection)
				assert.Contains(t, r.reason, test.reason)
			})
		})
	}
}

func TestOnlyARefusedDialIsAFailure(t *testing.T) {
	for err, isFailure := range map[error]bool{syscall.ECONNREFUSED: true, syscall.ENETUNREACH: false, os.ErrDeadlineExceeded: false} {
		o := Options{Dial: func(context.Context, string, string) (net.Conn, error) {
			return nil, &net.OpError{Op: "dial", Err: err}
		}}
		r := o.try(t.Context(), enginePort)
		assert.Equal(t, isFailure, r.failure != "", err)
		assert.Equal(t, !isFailure, r.isInconclusive, err)
	}
}

func TestCertificatesAreJudgedAsByAClient(t *testing.T) {
	type setup struct {
		root, issuer, leaf time.Duration
		host               string
		own, server        tls.Config
		omitsIssuer        bool
	}
	const inconclusive, refused = "inconclusive", cluster.ProblemCertificate
	for name, test := range map[string]struct {
		change        func(*setup)
		want          cluster.ProblemKind
		first, reason string
	}{
		"all is well":              {func(*setup) {}, "", "n0", ""},
		"the issuer expires first": {func(s *setup) { s.issuer = day }, "", "issuer", ""},
		"the root expires first":   {func(s *setup) { s.root = day }, "", "root", ""},
		"an expired leaf":          {func(s *setup) { s.leaf = -day }, refused, "n0", `"n0" expired`},
		"an expired issuer":        {func(s *setup) { s.issuer = -day }, refused, "issuer", `"issuer" expired`},
		"an expired root":          {func(s *setup) { s.root = -day }, refused, "root", `"root" expired`},
		"another name":             {func(s *setup) { s.host = "kv" }, refused, "kv", "valid for kv, not n0"},
		"the configured name":      {func(s *setup) { s.host, s.own.ServerName = "kv", "kv" }, "", "kv", ""},
		"an incomplete chain":      {func(s *setup) { s.omitsIssuer = true }, refused, "n0", "unknown authority"},
		"no CA of its own":         {func(s *setup) { s.own.RootCAs = nil }, inconclusive, "n0", `the CA "issuer"`},
		"no CA, but expired":       {func(s *setup) { s.own.RootCAs, s.leaf = nil, -day }, refused, "n0", "expired"},
		"no CA, expired issuer":    {func(s *setup) { s.own.RootCAs, s.issuer = nil, -day }, inconclusive, "issuer", "verify"},
		"no client certificate":    {func(s *setup) { s.server.ClientAuth = tls.RequireAnyClientCert }, inconclusive, "n0", "manager's"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				trusted := x509.NewCertPool()
				s := setup{root: 300 * day, issuer: 200 * day, leaf: 100 * day, host: "n0", own: tls.Config{RootCAs: trusted}}
				test.change(&s)
				root := issue(t, "root", s.root, nil)
				trusted.AddCert(root.Leaf)
				served := issue(t, s.host, s.leaf, issue(t, "issuer", s.issuer, root))
				served.Certificate = served.Certificate[:2]
				if s.omitsIssuer {
					served.Certificate = served.Certificate[:1]
				}
				s.server.Certificates = []tls.Certificate{*served}
				r := tryServer(t, enginePort, &s.own, func(conn net.Conn) { answerHello(tls.Server(conn, &s.server)) })
				if r.isInconclusive {
					r.failure += inconclusive
				}
				assert.Equal(t, test.want, r.failure)
				assert.Equal(t, test.first, r.first.subject)
				assert.Contains(t, r.reason, test.reason)
			})
		})
	}
}

// A server with several certificates chooses one by the name that the client asks for.
func TestTheConfiguredNameIsAskedFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		root, trusted := issue(t, "root", day, nil), x509.NewCertPool()
		trusted.AddCert(root.Leaf)
		server := &tls.Config{Certificates: []tls.Certificate{*issue(t, "default", day, root), *issue(t, "kv", day, root)}}
		own := &tls.Config{RootCAs: trusted, ServerName: "kv"}
		r := tryServer(t, enginePort, own, func(conn net.Conn) { answerHello(tls.Server(conn, server)) })
		assert.Empty(t, r.reason)
	})
}

func TestAPanicInTheTLSSettingsOnlyMakesAnAttemptInconclusive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := &tls.Config{Certificates: []tls.Certificate{*issue(t, "n0", day, nil)}, ClientAuth: tls.RequireAnyClientCert}
		own := &tls.Config{GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { panic("a bug") }}
		r := tryServer(t, enginePort, own, func(conn net.Conn) { answerHello(tls.Server(conn, server)) })
		assert.True(t, r.isInconclusive)
		assert.Contains(t, r.reason, "a bug")
	})
}
