package mgmt

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/netip"
	"slices"
	"strings"
)

// AnyHost can be passed instead of this machine's name, to accept requests addressed to any name.
const AnyHost = "*"

// isLocalHost reports whether a request is addressed to this machine. It prevents DNS rebinding: a
// web page can point its own domain name at this machine, but the browser then sends that name as
// the host.
func (s *Server) isLocalHost(host string) bool {
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	}
	_, err := netip.ParseAddr(strings.Trim(host, "[]"))
	return err == nil || host == "localhost" ||
		slices.ContainsFunc(s.hosts, func(own string) bool { return own == AnyHost || strings.EqualFold(host, own) }) ||
		slices.ContainsFunc(certificatesFor(s.encrypt, host), func(c tls.Certificate) bool { return isValidFor(c, host) })
}

// certificatesFor returns the certificates that a client may get if it asks for host. They are
// looked up each time, because they can be renewed with other names. config may be nil.
func certificatesFor(config *tls.Config, host string) []tls.Certificate {
	if config == nil {
		return nil
	}
	hello := &tls.ClientHelloInfo{ServerName: host}
	if config.GetConfigForClient != nil {
		if other, err := config.GetConfigForClient(hello); err == nil && other != nil {
			config = other
		}
	}
	if config.GetCertificate != nil {
		if chosen, err := config.GetCertificate(hello); err == nil && chosen != nil {
			return []tls.Certificate{*chosen}
		}
	}
	return config.Certificates
}

func isValidFor(c tls.Certificate, host string) bool {
	if len(c.Certificate) == 0 {
		return false
	}
	leaf, err := x509.ParseCertificate(c.Certificate[0]) // c.Leaf is optional
	return err == nil && leaf.VerifyHostname(host) == nil
}
