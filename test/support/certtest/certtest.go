// Package certtest issues chains of certificates with chosen lifetimes.
package certtest

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Certificate is a certificate with its private key.
type Certificate struct {
	*x509.Certificate

	Key *ecdsa.PrivateKey
	t   testing.TB
}

// Root returns a new self-signed CA that expires after the given time, which may be negative.
func Root(t testing.TB, name string, left time.Duration) *Certificate {
	root := draft(t, name, true)
	return root.Reissue(root, left)
}

// Issuer returns a new intermediate CA that c has signed.
func (c *Certificate) Issuer(name string, left time.Duration) *Certificate {
	return c.Reissue(draft(c.t, name, true), left)
}

// Leaf returns a new certificate for 127.0.0.1 that c has signed.
func (c *Certificate) Leaf(name string, left time.Duration) *Certificate {
	return c.Reissue(draft(c.t, name, false), left)
}

func draft(t testing.TB, name string, isCA bool) *Certificate {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	return &Certificate{Key: key, t: t, Certificate: &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, IsCA: isCA, BasicConstraintsValid: true, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
	}}
}

// Reissue returns a certificate that c has signed, with the name and the key of other.
func (c *Certificate) Reissue(other *Certificate, left time.Duration) *Certificate {
	template := *other.Certificate
	template.SerialNumber, template.AuthorityKeyId = nil, nil
	template.NotBefore, template.NotAfter = time.Now().AddDate(-1, 0, 0), time.Now().Add(left)
	signed, err := x509.CreateCertificate(rand.Reader, &template, c.Certificate, other.Key.Public(), c.Key)
	require.NoError(c.t, err)
	parsed, err := x509.ParseCertificate(signed)
	require.NoError(c.t, err)
	return &Certificate{parsed, other.Key, c.t}
}

// KeyPEM returns the content of a key file.
func (c *Certificate) KeyPEM() []byte {
	key, err := x509.MarshalPKCS8PrivateKey(c.Key)
	require.NoError(c.t, err)
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})
}

// PEM returns the content of a file with these certificates.
func PEM(all ...*Certificate) (text []byte) {
	for _, c := range all {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})...)
	}
	return text
}
