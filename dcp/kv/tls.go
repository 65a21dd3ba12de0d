package kv

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/shearpin/shearpin/actors/task"
)

// minTLS is the oldest accepted version, whatever a configuration says.
const minTLS = tls.VersionTLS12

// errNoTLSConfig means that a TLSSource returned neither a configuration nor an error.
var errNoTLSConfig = errors.New("TLSSource returned no configuration")

func validateTLS(c *tls.Config) error {
	if c.MaxVersion != 0 && c.MaxVersion < minTLS {
		return fmt.Errorf("MaxVersion %s is below %s", tls.VersionName(c.MaxVersion), tls.VersionName(minTLS))
	}
	return nil
}

// encrypt does the TLS handshake, with the current configuration.
func (h *handshake) encrypt(ctx context.Context) error {
	config := h.ep.TLS
	if h.ep.TLSSource != nil {
		var err error
		if config, err = h.ep.TLSSource(); err != nil {
			return err
		}
		if config == nil {
			return errNoTLSConfig
		}
		if err := validateTLS(config); err != nil {
			return err
		}
	}
	config = config.Clone()
	config.MinVersion = max(config.MinVersion, minTLS)
	if config.ServerName == "" && !config.InsecureSkipVerify {
		config.ServerName = serverName(h.ep.Addr)
	}
	conn := tls.Client(h.conn, config)
	if err := conn.HandshakeContext(ctx); err != nil {
		return err
	}
	h.conn = conn
	return nil
}

// serverName returns the host part of addr. It strips any IPv6 zone, because certificates do not
// include zones.
func serverName(addr string) string {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return ""
	}
	if ip, err := netip.ParseAddr(host); err == nil {
		return ip.WithZone("").String()
	}
	return host
}

// refusedTLS reports whether err means that the peer refused our certificate or parameters. With
// TLS 1.3, the refusal arrives only after our side of the handshake has finished, during a later
// step.
func refusedTLS(err error) bool {
	var alert *net.OpError // crypto/tls wraps the peer's alerts in these
	return errors.As(err, &alert) && alert.Op == "remote error"
}

// Abort closes conn at once. It skips the TLS close_notify alert, because sending it can block if
// the peer is not reading.
func Abort(conn net.Conn) {
	_ = task.Guard(nil, func() error { // however Close fails, the connection is given up
		if t, ok := conn.(*tls.Conn); ok {
			_ = t.NetConn().Close()
		}
		return conn.Close()
	})
}

// maxTLSFile is the maximum size of a certificate or key file, in bytes.
const maxTLSFile = 1 << 20

// TLSPaths are the PEM files of a [TLSFiles].
type TLSPaths struct {
	// CA is the file with the certificate authorities that verify the nodes. If it is empty, the
	// system's authorities are used.
	CA string
	// Certificate and Key are the files of the client certificate, for nodes that ask for one.
	// Certificate has the chain, leaf first, and Key has the unencrypted private key. Set both or
	// neither.
	Certificate, Key string
	// ServerName is verified instead of the host in an endpoint's address. Usually empty.
	ServerName string
}

// TLSFiles is a TLS configuration that is reloaded when its files change. To renew certificates,
// replace the files. New connections use the new files; open ones continue. Use its Config as the
// TLSSource of endpoints. Safe for concurrent use.
//
// Files that cannot be used, because they are invalid or because they are just being replaced, do
// not take effect: the last good ones stay in use, and one line is logged.
type TLSFiles struct {
	paths TLSPaths
	log   *slog.Logger

	mu     sync.Mutex
	config *tls.Config
	good   tlsDigest // of the files that config was made from
	// rejected is the error that was last logged about the files on disk, kept so that it isn't
	// logged again. It is empty if the files are valid and in use.
	rejected string
}

// tlsDigest detects changed files, without a second copy of the private key in memory.
type tlsDigest [3][sha256.Size]byte

// NewTLSFiles reads the files. Errors are *[TLSFileError]. log gets a line when changed files are
// accepted or rejected; it may be nil.
func NewTLSFiles(paths TLSPaths, log *slog.Logger) (*TLSFiles, error) {
	log = task.GuardLog(log)
	f := &TLSFiles{paths: paths, log: log.With("part", "tls_files")}
	config, digest, err := f.read()
	if err != nil {
		return nil, err
	}
	f.config, f.good = config, digest
	return f, nil
}

// Config rereads the files if they have changed, and returns the current configuration, which the
// caller may modify. The error is always nil.
func (f *TLSFiles) Config() (*tls.Config, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	config, digest, err := f.read()
	switch {
	case err != nil:
		if text := err.Error(); text != f.rejected {
			f.rejected = text
			f.log.Warn("tls_files_rejected", "err", err)
		}
	case digest != f.good:
		f.config = config
		f.good = digest
		f.rejected = ""
		f.log.Info("tls_files_changed", "ca", f.paths.CA, "certificate", f.paths.Certificate, "not_after", notAfter(config))
	case f.rejected != "":
		f.rejected = ""
		f.log.Info("tls_files_restored")
	}
	return f.config.Clone(), nil
}

// String shows the paths.
func (f *TLSFiles) String() string {
	return fmt.Sprintf("tls files ca=%q certificate=%q key=%q", f.paths.CA, f.paths.Certificate, f.paths.Key)
}

// read builds a configuration from the files, unless they have not changed.
func (f *TLSFiles) read() (*tls.Config, tlsDigest, error) {
	var digest tlsDigest
	var contents [3][]byte
	if (f.paths.Certificate == "") != (f.paths.Key == "") {
		return nil, digest, &TLSFileError{
			File: f.paths.Certificate + f.paths.Key, Err: errors.New("certificate and key must be set together"),
		}
	}
	for i, path := range []string{f.paths.CA, f.paths.Certificate, f.paths.Key} {
		if path == "" {
			continue
		}
		content, err := readTLSFile(path)
		if err != nil {
			return nil, digest, &TLSFileError{File: path, Err: err}
		}
		contents[i], digest[i] = content, sha256.Sum256(content)
	}
	if f.config != nil && digest == f.good {
		return nil, digest, nil
	}
	config := &tls.Config{MinVersion: minTLS, ServerName: f.paths.ServerName}
	if f.paths.CA != "" {
		config.RootCAs = x509.NewCertPool()
		if !config.RootCAs.AppendCertsFromPEM(contents[0]) {
			return nil, digest, &TLSFileError{File: f.paths.CA, Err: errors.New("contains no certificate")}
		}
	}
	if f.paths.Certificate != "" {
		pair, err := tls.X509KeyPair(contents[1], contents[2])
		if err != nil {
			return nil, digest, &TLSFileError{File: f.paths.Certificate, Err: err}
		}
		config.Certificates = []tls.Certificate{pair}
	}
	return config, digest, nil
}

func readTLSFile(path string) ([]byte, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() { // reading from anything else might never end
		return nil, errors.New("not a regular file")
	}
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = file.Close() }() // opened for reading only
	content, err := io.ReadAll(io.LimitReader(file, maxTLSFile+1))
	if err != nil {
		return nil, err
	}
	if len(content) > maxTLSFile {
		return nil, fmt.Errorf("larger than %d bytes", maxTLSFile)
	}
	// Windows may have saved the file as UTF-16, or with a byte-order mark, which PEM
	// does not allow.
	content, _, err = transform.Bytes(unicode.BOMOverride(transform.Nop), content)
	return content, err
}

// notAfter returns the expiry time of the client certificate in config, or the zero
// time if there is none.
func notAfter(config *tls.Config) time.Time {
	if len(config.Certificates) == 0 || config.Certificates[0].Leaf == nil {
		return time.Time{}
	}
	return config.Certificates[0].Leaf.NotAfter
}
