package config

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
)

// TrustManagers is [Config.TrustControl] for all managers. They share one key, except while it is being replaced. So it also trusts a certificate with
// the same subject from the CA of peer_tls, unless that is an agent's: a node may have any name.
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
		if _, err := leaf.Verify(x509.VerifyOptions{Roots: authorities}); err == nil && len(leaf.URIs) == 0 && leaf.Subject.String() == own[0].Subject.String() {
			return nil
		}
		return hasOwnKey(server)
	}
	return trusted, nil
}

// TrustEngine returns a configuration that only accepts the certificate in the agent's daemon section, or nil if that has none.
func (a *Agent) TrustEngine() (*tls.Config, error) {
	if a.Daemon == nil || a.Daemon.Certificate == "" {
		return nil, nil
	}
	own := a.shared().certificates(a.Daemon.Certificate)
	if len(own) == 0 {
		return nil, fmt.Errorf("%s: daemon.certificate: %s has no certificate", a.Path, a.Daemon.Certificate)
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS12, InsecureSkipVerify: true, //nolint:gosec // VerifyConnection is stricter
		VerifyConnection: func(server tls.ConnectionState) error {
			if !server.PeerCertificates[0].Equal(own[0]) {
				return fmt.Errorf("it presents another certificate than %s", a.Daemon.Certificate)
			}
			return nil
		},
	}, nil
}
