package cluster

import (
	"fmt"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/util/certchain"
)

// CertificateExpiry says when a chain of certificates stops being valid.
type CertificateExpiry struct {
	// Key is the configuration key that names the certificate chain, such as peer_tls.certificate.
	Key string `json:"key"`
	// At is the earliest expiry time of any certificate in the chain.
	At time.Time `json:"at"`
	// CA names the certificate authority whose certificate is the first in the chain to expire. It
	// is empty if the leaf certificate expires first.
	CA string `json:"ca,omitempty"`
	// Fingerprint is the SHA-256 hash of the certificate that expires first, in hexadecimal.
	Fingerprint string `json:"fingerprint"`
}

// IsNear reports whether the chain has expired by now, or will within two weeks.
func (e CertificateExpiry) IsNear(now time.Time) bool { return e.At.Sub(now) < certchain.Notice }

// Describe returns a phrase such as "expires on 2030-01-02". Put e.Key in front of it to get a
// complete sentence.
func (e CertificateExpiry) Describe(now time.Time) string {
	text := "expires on " + e.At.UTC().Format(time.DateOnly)
	if now.After(e.At) {
		text = "has expired on " + e.At.UTC().Format(time.DateOnly)
	}
	if e.CA != "" {
		text = fmt.Sprintf("depends on the CA %q, which %s", e.CA, text)
	}
	return text
}
