package authority

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
)

func TestCertificatesExpireNoLaterThanTheirCA(t *testing.T) {
	for left, want := range map[time.Duration]bool{10 * 24 * time.Hour: true, 2 * valid: false} {
		public, key, err := ed25519.GenerateKey(nil)
		require.NoError(t, err)
		template := &x509.Certificate{NotAfter: time.Now().Add(left)}
		certificate, err := x509.CreateCertificate(rand.Reader, template, template, public, key)
		require.NoError(t, err)
		secret, err := x509.MarshalPKCS8PrivateKey(key)
		require.NoError(t, err)
		dir := t.TempDir()
		require.NoError(t, os.Mkdir(filepath.Join(dir, layout.Private), 0o700))
		require.NoError(t, layout.WriteFile(filepath.Join(dir, layout.Private, "ca.pem"),
			pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate}), 0o600))
		require.NoError(t, layout.WriteFile(filepath.Join(dir, layout.Private, "ca.key"),
			pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: secret}), 0o600))
		_, short, err := CutShort(dir)
		require.NoError(t, err)
		assert.Equal(t, want, short)
	}
}
