package bench

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/relay"
)

// keyFile is the path of a self-signed certificate with its key.
type keyFile string

const unencrypted keyFile = "-"

// sides says how each of a mover's connections is encrypted.
type sides struct{ producer, consumer keyFile }

var inTheClear = sides{unencrypted, unencrypted}

func newKeyFile(t testing.TB) keyFile {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{Subject: pkix.Name{CommonName: "node"}, DNSNames: []string{"node"}, NotAfter: time.Now().AddDate(0, 0, 1)}
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	require.NoError(t, err)
	key, err := x509.MarshalPKCS8PrivateKey(private)
	require.NoError(t, err)
	path := filepath.Join(t.TempDir(), "node.pem")
	require.NoError(t, os.WriteFile(path, slices.Concat(
		pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}),
	), 0o600))
	return keyFile(path)
}

// secure does the handshake, if a certificate file is given. [relay.UnderTLS] makes no difference
// to other movers than the relay.
func (k keyFile) secure(conn net.Conn, role func(net.Conn, *tls.Config) *tls.Conn) (net.Conn, error) {
	if k == unencrypted {
		return conn, nil
	}
	pair, err := tls.LoadX509KeyPair(string(k), string(k))
	if err != nil {
		return nil, err
	}
	config := &tls.Config{
		Certificates: []tls.Certificate{pair}, RootCAs: x509.NewCertPool(), ServerName: "node", MinVersion: tls.VersionTLS13,
	}
	config.RootCAs.AddCert(pair.Leaf)
	secure := role(relay.UnderTLS(conn), config)
	return secure, secure.Handshake()
}

// BenchmarkRelayTLS reports the relay's CPU time per byte, and its ratio to that of the others: see
// the package documentation.
func BenchmarkRelayTLS(b *testing.B) {
	contenders := slices.Delete(movers(), ioCopy+1, len(ourMovers)) // without splicing, the loops are the same as io.Copy
	keys := newKeyFile(b)
	for _, encrypted := range []struct {
		name string
		sides
	}{{"producer", sides{keys, unencrypted}}, {"both", sides{keys, keys}}} {
		for _, size := range []int{256, 4 << 10, 1 << 20} {
			b.Run(fmt.Sprint(encrypted.name, "/", size), func(b *testing.B) {
				rounds := make([][]moverResult, len(contenders))
				blk, _ := block(size)
				for b.Loop() {
					for c, m := range contenders {
						rounds[c] = append(rounds[c], move(b, m, encrypted.sides, size, volume/4/len(blk), false))
					}
				}
				b.ReportMetric(0, "ns/op")
				b.ReportMetric(cpuOf(rounds[ourRelay]), "cpu-ns/KiB")
				for c := ioCopy; c < len(contenders); c++ {
					b.ReportMetric(over(cpuOf(rounds[ourRelay]), cpuOf(rounds[c])), "cpu/"+contenders[c].name)
				}
			})
		}
	}
}
