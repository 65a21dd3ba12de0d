package config

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/textfile"
)

// TrustManagers returns a TLS configuration for commands that may connect to any manager of the
// cluster. It accepts a server in two cases:
//
//   - The server has the same key as this manager, as in [Config.TrustControl]. Normally all
//     managers share one key.
//   - The server's certificate has the same subject as this manager's, was issued by the peer_tls
//     CA, and is not an agent's. This covers the time when the shared key is being replaced, and
//     the managers' keys differ.
func (c *Config) TrustManagers() (*tls.Config, error) {
	trusted, err := c.TrustControl()
	if trusted == nil || err != nil {
		return nil, err
	}
	trusted.ServerName = "" // each manager has its own host name
	own := c.certificates(c.Control.TLS.Certificate)
	if c.PeerTLS == nil || len(own) == 0 {
		return trusted, nil
	}
	authorities, hasOwnKey := x509.NewCertPool(), trusted.VerifyConnection
	for _, authority := range c.certificates(c.PeerTLS.CA) {
		authorities.AddCert(authority)
	}
	trusted.VerifyConnection = func(server tls.ConnectionState) error {
		leaf := server.PeerCertificates[0]
		// Accept another manager's certificate, which has the same subject as ours. An agent's
		// could have that subject too, but would contain a URI.
		if _, err := leaf.Verify(x509.VerifyOptions{Roots: authorities}); err == nil &&
			len(leaf.URIs) == 0 && leaf.Subject.String() == own[0].Subject.String() {
			return nil
		}
		return hasOwnKey(server)
	}
	return trusted, nil
}

// TrustEngine returns a TLS configuration that only accepts the certificate in the agent's daemon
// section, or nil if the section names no certificate.
func (a *Agent) TrustEngine() (*tls.Config, error) {
	if a.Daemon == nil || a.Daemon.Certificate == "" {
		return nil, nil
	}
	own := a.commonConfig().certificates(a.Daemon.Certificate)
	if len(own) == 0 {
		return nil, fmt.Errorf("%s: daemon.certificate: %s has no certificate", a.Path, a.Daemon.Certificate)
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS12, InsecureSkipVerify: true, // VerifyConnection is stricter
		VerifyConnection: func(server tls.ConnectionState) error {
			if !server.PeerCertificates[0].Equal(own[0]) {
				return fmt.Errorf("its certificate differs from %s", a.Daemon.Certificate)
			}
			return nil
		},
	}, nil
}

// maxCertificate is the maximum size of a certificate file, in bytes.
const maxCertificate = 1 << 20

// TrustControl returns the TLS configuration for commands that find the manager through its
// configuration file. Such commands can read the manager's certificate, so they trust exactly the
// public key in that certificate, under any host name. They compare keys rather than certificates,
// because another manager may have a newer or older certificate for the same key. TrustControl
// returns nil if the listener has no TLS.
func (c *Config) TrustControl() (*tls.Config, error) {
	if c.Control.TLS == nil {
		return nil, nil
	}
	path := c.Resolve(c.Control.TLS.Certificate)
	text, err := textfile.Read(path, maxCertificate)
	if err != nil {
		return nil, fmt.Errorf("%s: control.tls: %w", c.Path, err)
	}
	trusted := &tls.Config{MinVersion: tls.VersionTLS12}
	for block, rest := pem.Decode(text); block != nil && trusted.ServerName == ""; block, rest = pem.Decode(rest) {
		certificate, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			continue // the file may have a key too
		}
		trusted.InsecureSkipVerify, trusted.VerifyConnection = true, hasKeyOf(certificate)
		switch {
		case len(certificate.DNSNames) > 0:
			trusted.ServerName = certificate.DNSNames[0]
		case len(certificate.IPAddresses) > 0:
			trusted.ServerName = certificate.IPAddresses[0].String()
		default:
			return nil, fmt.Errorf("%s: control.tls: %s names no host", c.Path, path)
		}
	}
	if trusted.ServerName == "" {
		return nil, fmt.Errorf("%s: control.tls: %s has no certificate", c.Path, path)
	}
	return trusted, nil
}

// hasKeyOf returns a TLS verification function that pins the public key of the given certificate.
// It accepts any unexpired server certificate with that key.
func hasKeyOf(known *x509.Certificate) func(tls.ConnectionState) error {
	return func(server tls.ConnectionState) error {
		leaf, roots := server.PeerCertificates[0], x509.NewCertPool()
		if bytes.Equal(leaf.RawSubjectPublicKeyInfo, known.RawSubjectPublicKeyInfo) {
			roots.AddCert(leaf)
		}
		if _, err := leaf.Verify(x509.VerifyOptions{Roots: roots}); err != nil {
			return &tls.CertificateVerificationError{UnverifiedCertificates: server.PeerCertificates, Err: err}
		}
		return nil
	}
}
