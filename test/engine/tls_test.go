package engine

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

const opConfigureInterfaces mcbp.Opcode = 0xaf

// A node gets its certificate and TLS port by a command, and loses both in a restart.
func TestTLSIsSetUpByACommandAndGoneAfterARestart(t *testing.T) {
	on := realEngine(t, "such command: it is given its certificate when it is started")
	on.mustBeOurs(t)
	configure := func(key string, value []byte) mcbp.Frame {
		admin := connect(t, on.endpoint, "")
		defer func() { _ = admin.Close() }()
		answer, err := admin.Do(t.Context(), &mcbp.Packet{Opcode: opConfigureInterfaces, Key: []byte(key), Value: value})
		require.NoError(t, err)
		return answer
	}
	certificate, keyFile, trusted := writeCertificate(t)
	settings, err := json.Marshal(map[string]any{
		"private key": keyFile, "certificate chain": certificate, "CA file": certificate, "minimum version": "TLS 1.2",
		"cipher list":  map[string]string{"TLS 1.2": "HIGH", "TLS 1.3": "TLS_AES_256_GCM_SHA384"},
		"cipher order": true, "client cert auth": "disabled",
	})
	require.NoError(t, err)
	answer := configure("tls", settings)
	require.Equal(t, mcbp.StatusSuccess, answer.Status(), "%s", answer.Value())
	answer = configure("define", []byte(`{"host":"127.0.0.1","port":0,"family":"inet","type":"mcbp","tls":true,"system":true,"tag":"tls"}`))
	require.Equal(t, mcbp.StatusSuccess, answer.Status(), "%s", answer.Value())
	var defined struct {
		Ports []struct {
			Port int `json:"port"`
		} `json:"ports"`
	}
	require.NoError(t, json.Unmarshal(answer.Value(), &defined))
	require.Len(t, defined.Ports, 1)

	encrypted := on.endpoint
	encrypted.Addr = fmt.Sprintf("127.0.0.1:%d", defined.Ports[0].Port)
	encrypted.TLS = &tls.Config{RootCAs: trusted, MinVersion: tls.VersionTLS12}
	client, err := kv.Connect(t.Context(), encrypted, "")
	require.NoError(t, err)
	require.NoError(t, client.Close())

	require.NoError(t, on.kill())
	require.NoError(t, on.start())
	answer = configure("list", nil)
	require.Equal(t, mcbp.StatusSuccess, answer.Status())
	assert.NotContains(t, string(answer.Value()), `"tls":true`)
	assert.Equal(t, mcbp.StatusKeyNotFound, configure("tls", nil).Status())
}

// writeCertificate creates a self-signed certificate for the loopback interface.
func writeCertificate(t *testing.T) (certificate, keyFile string, trusted *x509.CertPool) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotBefore: time.Unix(0, 0), NotAfter: time.Now().Add(time.Hour),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, IsCA: true, BasicConstraintsValid: true,
	}
	signed, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	require.NoError(t, err)
	secret, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(t, err)
	dir := t.TempDir()
	write := func(name, kind string, der []byte) string {
		path := filepath.Join(dir, name)
		require.NoError(t, os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600))
		return path
	}
	trusted = x509.NewCertPool()
	leaf, err := x509.ParseCertificate(signed)
	require.NoError(t, err)
	trusted.AddCert(leaf)
	return write("certificate.pem", "CERTIFICATE", signed), write("key.pem", "PRIVATE KEY", secret), trusted
}
