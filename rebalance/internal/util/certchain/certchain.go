// Package certchain finds the certificate whose expiry ends the life of a chain.
package certchain

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"slices"
)

// FirstToExpire returns the certificate whose expiry ends the validity of a leaf certificate. The
// argument has the alternative chains for that leaf, each with the leaf first, and must not be
// empty.
//
// A chain is valid until its first certificate expires, and the leaf is valid as long as any chain
// is. So the result is the first certificate to expire in the chain that lasts longest. If several
// certificates of that chain expire together, the result is the one closest to the root, because
// that one has to be replaced first.
func FirstToExpire(chains [][]*x509.Certificate) *x509.Certificate {
	var firsts []*x509.Certificate
	for _, chain := range chains {
		fromRoot := slices.Clone(chain)
		slices.Reverse(fromRoot)
		firsts = append(firsts, slices.MinFunc(fromRoot, ByExpiry))
	}
	return slices.MaxFunc(firsts, ByExpiry)
}

// ByExpiry orders certificates by the end of their validity.
func ByExpiry(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }

// maxSteps bounds the search for chains, whose number grows quickly if CAs have signed each other.
const maxSteps = 100

// Build returns the chains by which a peer could verify the certificate presented[0]. It ignores
// whether certificates have expired.
//
// Normally each chain ends with a certificate in trusted. If there is no such chain, Build assumes
// that the peer trusts other CAs than we do. It then returns incomplete chains, which go as far as
// the presented certificates allow.
func Build(presented, trusted []*x509.Certificate) [][]*x509.Certificate {
	var complete, partial [][]*x509.Certificate
	queue := [][]*x509.Certificate{presented[:1]}
	for step := 0; len(queue) > 0; step++ {
		chain := queue[0]
		queue = queue[1:]
		last, waiting := chain[len(chain)-1], len(queue)
		if slices.ContainsFunc(trusted, last.Equal) {
			complete = append(complete, chain)
			continue
		}
		for _, issuer := range slices.Concat(trusted, presented) {
			if step < maxSteps && hasIssued(issuer, last) && !slices.ContainsFunc(chain, issuer.Equal) {
				queue = append(queue, append(slices.Clone(chain), issuer))
			}
		}
		if len(queue) == waiting {
			partial = append(partial, chain)
		}
	}
	if len(complete) > 0 {
		return complete
	}
	return partial
}

// hasIssued reports whether issuer has signed c. Managers ask this every few seconds, so it avoids
// the cost of verifying the signature, and compares the certificates' key IDs instead. It only
// verifies the signature if one of the two key IDs is missing.
func hasIssued(issuer, c *x509.Certificate) bool {
	switch {
	case !bytes.Equal(issuer.RawSubject, c.RawIssuer):
		return false
	case len(issuer.SubjectKeyId) > 0 && len(c.AuthorityKeyId) > 0:
		return bytes.Equal(issuer.SubjectKeyId, c.AuthorityKeyId)
	}
	return c.CheckSignatureFrom(issuer) == nil
}

// Fingerprint returns the SHA-256 hash of a certificate, in hexadecimal.
func Fingerprint(c *x509.Certificate) string { return fmt.Sprintf("%x", sha256.Sum256(c.Raw)) }

// Name returns the short form of a subject or an issuer. The result may contain control characters,
// so sanitise it before printing it.
func Name(n pkix.Name) string { return cmp.Or(n.CommonName, n.String()) }
