package cluster

import (
	"fmt"
	"time"
)

// CertificateExpiry says when a chain of certificates stops being valid.
type CertificateExpiry struct {
	// Key is the configuration key that names the certificate chain, such as peer_tls.certificate.
	Key string `json:"key"`
	// At is the earliest expiry time of any certificate in the chain.
	At time.Time `json:"at"`
	// Issued is when the certificate that expires first became valid, or zero if that isn't known.
	// It isn't part of the JSON, because whoever reads a certificate decides whether to warn of it.
	Issued time.Time `json:"-"`
	// CA names the certificate authority whose certificate is the first in the chain to expire. It
	// is empty if the leaf certificate expires first.
	CA string `json:"ca,omitempty"`
	// Fingerprint is the SHA-256 hash of the certificate that expires first, in hexadecimal.
	Fingerprint string `json:"fingerprint"`
}

// maxNotice leaves time to plan a renewal. Nearly all of a cluster's certificates expire on the
// same day, so a missed warning affects all its machines at once.
const maxNotice = 90 * 24 * time.Hour

// WarningTime returns when the warning of the expiry begins. That is 90 days before it, or a third
// of the certificate's lifetime if that is less, so that a new certificate never causes a warning.
func (e CertificateExpiry) WarningTime() time.Time {
	return e.At.Add(-min(maxNotice, max(e.At.Sub(e.Issued), 0)/3))
}

// IsNear reports whether now is after the [CertificateExpiry.WarningTime].
func (e CertificateExpiry) IsNear(now time.Time) bool { return now.After(e.WarningTime()) }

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
