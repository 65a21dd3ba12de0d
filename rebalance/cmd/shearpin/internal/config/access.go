package config

import (
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/textfile"
	"github.com/shearpin/shearpin/rebalance/internal/util/loopback"
)

// Who may use the control API over TCP.

// Role is what the owner of a token may do.
type Role string

// The roles.
const (
	// Admin may do everything; Read is read-only.
	Admin Role = "admin"
	Read  Role = "read"
)

// UnmarshalText implements encoding.TextUnmarshaler.
func (r *Role) UnmarshalText(text []byte) error {
	if *r = Role(text); *r != Admin && *r != Read {
		return fmt.Errorf("must be %s or %s", Read, Admin)
	}
	return nil
}

// Token is a token for callers over TCP. Its name identifies them in the audit log.
type Token struct {
	Name string `yaml:"name"`
	Role Role   `yaml:"role"`
	File string `yaml:"file"`
}

// ControlTLS has the PEM files of the control API's TCP listener.
type ControlTLS struct {
	Certificate string `yaml:"certificate"`
	Key         string `yaml:"key"`
}

// isWord reports whether a name stays one word in a log. A regular expression for this would cost every command some milliseconds and 2 MB to compile.
func isWord(name string) bool {
	inside := func(r rune) bool {
		return unicode.IsLetter(r) || unicode.IsNumber(r) || strings.ContainsRune("._@-", r)
	}
	first, _ := utf8.DecodeRuneInString(name)
	return utf8.RuneCountInString(name) <= 64 && !strings.ContainsRune("._@-", first) &&
		!strings.ContainsFunc(name, func(r rune) bool { return !inside(r) })
}

// access checks the tokens and TLS settings of the TCP listener.
func (k *checker) access() {
	c := k.c.Control
	names := map[string]int{}
	for i, t := range c.Tokens {
		field := fmt.Sprintf("control.tokens[%d]", i)
		k.once(names, "control.tokens", i, "name", "name", t.Name)
		switch {
		case t.Name == adminName && c.TokenFile != "":
			k.wrongf(field+".name", "%q is the name of the token in control.token_file", t.Name)
		case t.Name != "" && !isWord(t.Name):
			k.wrongf(field+".name", "%q must be one word of at most 64 letters, digits and . _ @ -", t.Name)
		}
		if _, given := k.c.at[field+".role"]; !given {
			k.wrongf(field+".role", "is missing: %s or %s", Read, Admin)
		}
		if t.File == "" {
			k.wrongf(field+".file", "is missing")
		}
	}
	if t := c.TLS; t != nil && (t.Certificate == "" || t.Key == "") {
		k.wrongf("control.tls", "needs both certificate and key")
	}
	if c.Listen == "" {
		for field, given := range map[string]bool{"control.token_file": c.TokenFile != "", "control.tokens": len(c.Tokens) > 0, "control.tls": c.TLS != nil} {
			if given {
				k.wrongf(field, "needs listen")
			}
		}
		return
	}
	if c.TokenFile == "" && len(c.Tokens) == 0 {
		k.wrongf("control.token_file", "is missing: without a token, whoever can reach the address controls the manager")
	}
	if !c.Anywhere && c.TLS == nil && !loopback.Is(c.Listen) {
		k.wrongf("control.listen", "%q: other machines could reach it; set control.tls, or anywhere: true to do without encryption", c.Listen)
	}
}

// adminName is the name of the token in control.token_file.
const adminName = "admin"

// AllTokens returns the tokens for callers over TCP, beginning with the one in control.token_file.
func (c *Control) AllTokens() []Token {
	if c.TokenFile == "" {
		return c.Tokens
	}
	return append([]Token{{Name: adminName, Role: Admin, File: c.TokenFile}}, c.Tokens...)
}

// Caller is the holder of a token.
type Caller struct {
	Name string
	Role Role
	// Digest is the hash of the token.
	Digest [sha256.Size]byte
}

// Callers reads all tokens for the TCP listener. The error lists every problem with their files.
func (c *Config) Callers() ([]Caller, error) {
	var callers []Caller
	var errs []error
	owners := map[[sha256.Size]byte]string{}
	for _, t := range c.Control.AllTokens() {
		token, err := c.readToken(t)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		digest := sha256.Sum256([]byte(token))
		if owner, twice := owners[digest]; twice {
			errs = append(errs, c.tokenError(t, fmt.Errorf("%s has the same token as %s", t.File, owner)))
		}
		owners[digest] = t.Name
		callers = append(callers, Caller{Name: t.Name, Role: t.Role, Digest: digest})
	}
	return callers, errors.Join(errs...)
}

// Token reads the token that commands use if they find the manager through its configuration: the first admin token, or else the first token.
func (c *Config) Token() (string, error) {
	all := c.Control.AllTokens()
	for _, t := range all {
		if t.Role == Admin {
			return c.readToken(t)
		}
	}
	return c.readToken(all[0])
}

// readToken reads a token from its file, which must not be readable by everybody.
func (c *Config) readToken(t Token) (string, error) {
	path := c.Resolve(t.File)
	token, err := ReadToken(path)
	if err != nil {
		return "", c.tokenError(t, err)
	}
	info, err := os.Stat(path)
	if err != nil {
		return "", c.tokenError(t, err)
	}
	if info.Mode().Perm()&0o007 != 0 {
		return "", c.tokenError(t, fmt.Errorf("%s is readable by everybody (mode %04o); chmod 600 it", path, info.Mode().Perm()))
	}
	return token, nil
}

func (c *Config) tokenError(t Token, err error) error {
	field := "control.tokens: " + t.Name
	if t.File == c.Control.TokenFile {
		field = "control.token_file"
	}
	return fmt.Errorf("%s: %s: %w", c.Path, field, err)
}

// ControlTLS returns the TLS configuration of the TCP listener, or nil without TLS. The certificate is reloaded when its files change.
func (c *Config) ControlTLS(log *slog.Logger) (*tls.Config, error) {
	t := c.Control.TLS
	if t == nil {
		return nil, nil
	}
	config, err := shown(c.Resolve(t.Certificate), c.Resolve(t.Key), log)
	if err != nil {
		return nil, fmt.Errorf("%s: control.tls: %w", c.Path, err)
	}
	return config, nil
}

// shown returns a server's TLS configuration, which follows changes of the certificate's files.
func shown(certificate, key string, log *slog.Logger) (*tls.Config, error) {
	files, err := kv.NewTLSFiles(kv.TLSPaths{Certificate: certificate, Key: key}, log)
	if err != nil {
		return nil, err
	}
	return &tls.Config{MinVersion: tls.VersionTLS12, GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
		current, err := files.Config()
		if err != nil {
			return nil, err
		}
		return &current.Certificates[0], nil
	}}, nil
}

// maxCertificate bounds a file with certificates, in bytes.
const maxCertificate = 1 << 20

// TrustControl is for commands that find the manager through its configuration: they know its certificate, so they trust
// exactly that key, under any host name. Another manager may have a newer or older certificate for the key. It returns nil if the listener has no TLS.
func (c *Config) TrustControl() (*tls.Config, error) {
	if c.Control.TLS == nil {
		return nil, nil
	}
	path := c.Resolve(c.Control.TLS.Certificate)
	text, err := textfile.Read(path, maxCertificate)
	if err != nil {
		return nil, fmt.Errorf("%s: control.tls: %w", c.Path, err)
	}
	trusted := &tls.Config{MinVersion: tls.VersionTLS12}
	for block, rest := pem.Decode(text); block != nil && trusted.ServerName == ""; block, rest = pem.Decode(rest) {
		certificate, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			continue // the file may have a key too
		}
		trusted.InsecureSkipVerify, trusted.VerifyConnection = true, hasKeyOf(certificate)
		switch {
		case len(certificate.DNSNames) > 0:
			trusted.ServerName = certificate.DNSNames[0]
		case len(certificate.IPAddresses) > 0:
			trusted.ServerName = certificate.IPAddresses[0].String()
		default:
			return nil, fmt.Errorf("%s: control.tls: %s names no host", c.Path, path)
		}
	}
	if trusted.ServerName == "" {
		return nil, fmt.Errorf("%s: control.tls: %s has no certificate", c.Path, path)
	}
	return trusted, nil
}

// hasKeyOf accepts a server whose certificate has not expired, and is for the same key as a known one.
func hasKeyOf(known *x509.Certificate) func(tls.ConnectionState) error {
	return func(server tls.ConnectionState) error {
		leaf, roots := server.PeerCertificates[0], x509.NewCertPool()
		if bytes.Equal(leaf.RawSubjectPublicKeyInfo, known.RawSubjectPublicKeyInfo) {
			roots.AddCert(leaf)
		}
		if _, err := leaf.Verify(x509.VerifyOptions{Roots: roots}); err != nil {
			return &tls.CertificateVerificationError{UnverifiedCertificates: server.PeerCertificates, Err: err}
		}
		return nil
	}
}
