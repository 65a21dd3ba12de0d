package clientcheck

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/certchain"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// judgeChain decides whether a client would accept the certificates that a port has presented. They
// are given with the leaf first. We don't know which CAs the clients trust, so we use the CAs in
// the argument own, which is the manager's TLS configuration.
func judgeChain(presented []*x509.Certificate, own *tls.Config, port Port, now time.Time) result {
	leaf := presented[0]
	options := x509.VerifyOptions{Roots: own.RootCAs, Intermediates: x509.NewCertPool(), CurrentTime: now}
	for _, issuer := range presented[1:] {
		options.Intermediates.AddCert(issuer)
	}
	chains, unverified := leaf.Verify(options)
	isTrusted := true
	if unverified != nil {
		// Verify again for the time when the newest certificate was issued. If the chain was valid
		// then, we get the whole chain, and can name the certificate that has expired since.
		newest := slices.MaxFunc(presented, func(a, b *x509.Certificate) int { return a.NotBefore.Compare(b.NotBefore) })
		options.CurrentTime = newest.NotBefore
		if chains, _ = leaf.Verify(options); len(chains) == 0 {
			chains, isTrusted = certchain.Build(presented, nil), false
		}
	}
	first := certchain.FirstToExpire(chains)
	r := result{first: certificate{name(first.Subject), first.NotBefore, first.NotAfter, certchain.Fingerprint(first)}}

	// If we may lack the CA that clients trust, an unknown issuer makes the check inconclusive
	// instead of failing it. The configured CAs, if any, are only meant for the engines' ports.
	mayLackCA := own.RootCAs == nil || port.IsManagement
	// Clients may trust a root that we lack, and so bypass an expired intermediate certificate. In
	// that case only an expired leaf proves that they would fail.
	maySkipIssuer := mayLackCA && !isTrusted && !now.After(leaf.NotAfter)
	hasExpired := now.After(r.first.expires)
	wrongName := checkName(leaf, port.Addr, own.ServerName)
	switch {
	case own.InsecureSkipVerify: // the embedder has chosen not to verify, and so may its clients
	case hasExpired && !maySkipIssuer:
		r.failure, r.reason = cluster.ProblemCertificate, r.first.describe(now)
	case wrongName != nil:
		r.failure, r.reason = cluster.ProblemCertificate, printable.Line(wrongName.Error())
	case mayLackCA && (hasExpired || isUnknownCA(unverified)):
		r.isInconclusive, r.reason = true, fmt.Sprintf("it can't verify a certificate from the CA %q", name(leaf.Issuer))
	case unverified != nil:
		r.failure, r.reason = cluster.ProblemCertificate, printable.Line(unverified.Error())
	}
	return r
}

func isUnknownCA(err error) bool {
	return errors.As(err, new(x509.UnknownAuthorityError)) || errors.As(err, new(x509.SystemRootsError))
}

// checkName returns an error unless the certificate is valid for the host in addr, or for
// otherName. The argument otherName is the name that the manager is configured to expect, if any.
// Clients are presumably configured to expect that name too.
func checkName(leaf *x509.Certificate, addr, otherName string) error {
	if otherName != "" && leaf.VerifyHostname(otherName) == nil {
		return nil
	}
	host, _, _ := net.SplitHostPort(addr)
	host, _, _ = strings.Cut(host, "%") // certificates have no IPv6 zones
	return leaf.VerifyHostname(host)
}

func name(n pkix.Name) string { return printable.Line(certchain.Name(n)) }
