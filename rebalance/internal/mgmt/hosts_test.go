package mgmt

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestTheNamesInTheCertificateAreNotTakenForWebPages(t *testing.T) {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{DNSNames: []string{"alias.test", "*.kv.test"}}
	signed, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	require.NoError(t, err)
	fixed := &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{signed}}}}
	for _, encrypt := range []*tls.Config{
		nil,
		fixed,
		{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &fixed.Certificates[0], nil }},
		{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return fixed, nil }},
	} {
		s := &Server{hosts: []string{"own.test"}, encrypt: encrypt}
		assert.True(t, s.isLocalHost("own.test:18091"))
		assert.False(t, s.isLocalHost("other.test:18091"))
		for _, host := range []string{"alias.test:18091", "ALIAS.test", "n0.kv.test:18091"} {
			assert.Equal(t, encrypt != nil, s.isLocalHost(host), host)
		}
	}
}
