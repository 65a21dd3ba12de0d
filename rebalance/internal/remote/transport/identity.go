package transport

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"
)

// Identity is the role that a certificate is issued for: a URI in the certificate.
type Identity string

// Manager is the identity of all managers of a cluster.
const Manager Identity = "shearpin:manager"

// Agent returns the identity of a node's agent.
func Agent(node string) Identity { return Identity("shearpin:agent:" + url.PathEscape(node)) }

// IdentityError means that the other end's certificate, or our own, has the wrong identity.
type IdentityError struct {
	Wanted Identity
	// Is lists all identities in the certificate; it may be empty.
	Is []Identity
}

func (e *IdentityError) Error() string {
	if len(e.Is) == 0 {
		return fmt.Sprintf("the certificate has no identity: it needs the URI %s", e.Wanted)
	}
	current := make([]string, len(e.Is))
	for i, id := range e.Is {
		current[i] = string(id)
	}
	return fmt.Sprintf("the certificate is for %s, not for %s", strings.Join(current, ", "), e.Wanted)
}

// check returns an *[IdentityError] unless the certificate is for id.
func (id Identity) check(certificate *x509.Certificate) error {
	var current []Identity
	for _, uri := range certificate.URIs {
		if uri.Scheme != "shearpin" {
			continue
		}
		if Identity(uri.String()) == id {
			return nil
		}
		current = append(current, Identity(uri.String()))
	}
	return &IdentityError{Wanted: id, Is: current}
}

var (
	errNoConfig      = errors.New("there is no TLS configuration for managers and agents")
	errNoAuthority   = errors.New("TLS between managers and agents needs a dedicated certificate authority")
	errNoCertificate = errors.New("TLS between managers and agents needs a certificate and its key")
)

// Check returns an error unless the process's TLS configuration is complete, and its certificate is
// for id and signed by the configured CA. Expired certificates pass, because they can be replaced
// while the process runs.
func (id Identity) Check(peers func() (*tls.Config, error)) error {
	own, err := load(peers)
	if err != nil {
		return err
	}
	var chain []*x509.Certificate
	for _, raw := range own.Certificates[0].Certificate {
		certificate, err := x509.ParseCertificate(raw)
		if err != nil {
			return err
		}
		chain = append(chain, certificate)
	}
	if err := id.check(chain[0]); err != nil {
		return err
	}
	return verifyChain(chain, own.RootCAs, x509.ExtKeyUsageAny, chain[0].NotBefore)
}

// verifyChain returns an error unless the first certificate in chain is valid for purpose at the
// given time, and the chain leads to one of the authorities.
func verifyChain(chain []*x509.Certificate, authorities *x509.CertPool, purpose x509.ExtKeyUsage, at time.Time) error {
	options := x509.VerifyOptions{
		Roots: authorities, Intermediates: x509.NewCertPool(), KeyUsages: []x509.ExtKeyUsage{purpose}, CurrentTime: at,
	}
	for _, above := range chain[1:] {
		options.Intermediates.AddCert(above)
	}
	if _, err := chain[0].Verify(options); err != nil {
		return &tls.CertificateVerificationError{UnverifiedCertificates: chain, Err: err}
	}
	return nil
}

// load returns the current configuration, which the caller may modify.
func load(peers func() (*tls.Config, error)) (*tls.Config, error) {
	config, err := peers()
	switch {
	case err != nil:
		return nil, err
	case config == nil:
		return nil, errNoConfig
	case config.RootCAs == nil: // otherwise the system's CAs would be accepted
		return nil, errNoAuthority
	case len(config.Certificates) == 0 || len(config.Certificates[0].Certificate) == 0:
		return nil, errNoCertificate
	}
	config = config.Clone()
	config.MinVersion, config.MaxVersion = tls.VersionTLS13, 0
	config.NextProtos = []string{"h2"}
	return config, nil
}

// fromAgent is the server name with which one agent connects to another. Such a connection needs a
// server's certificate from the cluster's CA, and [Server] only allows it a few requests.
const fromAgent = "from-agent"

// AsAgent returns the TLS configuration with which an agent uses [Client].
func AsAgent(peers func() (*tls.Config, error)) func() (*tls.Config, error) {
	if peers == nil {
		return nil
	}
	return func() (*tls.Config, error) {
		config, err := load(peers)
		if err == nil {
			config.ServerName = fromAgent
		}
		return config, err
	}
}

func timeOf(config *tls.Config) time.Time {
	if config.Time != nil {
		return config.Time()
	}
	return time.Now()
}

func serverTLS(peers func() (*tls.Config, error)) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{"h2"},
		GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			config, err := load(peers)
			if err != nil {
				return nil, err
			}
			config.ClientAuth, config.ClientCAs = tls.RequireAndVerifyClientCert, config.RootCAs
			config.SessionTicketsDisabled = true // a resumed session would still use the old certificate
			config.VerifyConnection = func(state tls.ConnectionState) error { return Manager.check(state.PeerCertificates[0]) }
			if hello.ServerName == fromAgent { // Go would refuse an agent's certificate, which is only issued for servers
				config.ClientAuth = tls.RequireAnyClientCert
				config.VerifyConnection = func(state tls.ConnectionState) error {
					return verifyChain(state.PeerCertificates, config.RootCAs, x509.ExtKeyUsageServerAuth, timeOf(config))
				}
			}
			return config, nil
		},
	}
}

// clientTLS returns the TLS configuration for a connection to a node's agent.
func clientTLS(node string, peers func() (*tls.Config, error)) (*tls.Config, error) {
	config, err := load(peers)
	if err != nil {
		return nil, err
	}
	// Go would also verify the host name, which our certificates don't have. So we do the rest of
	// the verification ourselves.
	config.InsecureSkipVerify = true
	config.VerifyConnection = func(state tls.ConnectionState) error {
		if err := verifyChain(state.PeerCertificates, config.RootCAs, x509.ExtKeyUsageServerAuth, timeOf(config)); err != nil {
			return err
		}
		return Agent(node).check(state.PeerCertificates[0])
	}
	return config, nil
}
