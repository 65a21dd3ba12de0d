package config

import (
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/util/loopback"
)

// This file contains the settings that control who may use the control API over TCP.

// Role defines the permissions of a token.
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

// ControlTLS names the PEM files of the control API's TCP listener.
type ControlTLS struct {
	Certificate string `yaml:"certificate"`
	Key         string `yaml:"key"`
}

// isWord reports whether a token's name would appear as a single word in a log.
//
// A regular expression would be shorter, but compiling it would add a few milliseconds and 2 MB of
// memory to the start of every command.
func isWord(name string) bool {
	inside := func(r rune) bool {
		return unicode.IsLetter(r) || unicode.IsNumber(r) || strings.ContainsRune("._@-", r)
	}
	first, _ := utf8.DecodeRuneInString(name)
	return utf8.RuneCountInString(name) <= 64 && !strings.ContainsRune("._@-", first) &&
		!strings.ContainsFunc(name, func(r rune) bool { return !inside(r) })
}

// checkAccess checks the tokens and TLS settings of the TCP listener.
func (ck *checker) checkAccess() {
	c := ck.c.Control
	names := map[string]int{}
	for i, t := range c.Tokens {
		field := fmt.Sprintf("control.tokens[%d]", i)
		ck.checkUnique(names, "control.tokens", i, "name", "name", t.Name)
		switch {
		case t.Name == adminName && c.TokenFile != "":
			ck.errorf(field+".name", "%q is the name of the token in control.token_file", t.Name)
		case t.Name != "" && !isWord(t.Name):
			ck.errorf(field+".name", "%q must be one word of at most 64 letters, digits and . _ @ -", t.Name)
		}
		if _, given := ck.c.at[field+".role"]; !given {
			ck.errorf(field+".role", "is missing: %s or %s", Read, Admin)
		}
		if t.File == "" {
			ck.errorf(field+".file", "is missing")
		}
	}
	if t := c.TLS; t != nil && (t.Certificate == "" || t.Key == "") {
		ck.errorf("control.tls", "needs both certificate and key")
	}
	if c.Listen == "" {
		for field, given := range map[string]bool{
			"control.token_file": c.TokenFile != "", "control.tokens": len(c.Tokens) > 0, "control.tls": c.TLS != nil,
		} {
			if given {
				ck.errorf(field, "needs listen")
			}
		}
		return
	}
	if c.TokenFile == "" && len(c.Tokens) == 0 {
		ck.errorf("control.token_file", "is missing: without a token, anyone who can reach the address controls the manager")
	}
	if !c.Anywhere && c.TLS == nil && !loopback.Is(c.Listen) {
		ck.errorf("control.listen", "%q: other machines could reach it; set control.tls, or anywhere: true to do without encryption",
			c.Listen)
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

// Token returns the control API token for commands that are given the manager's configuration file.
// That is the file's first admin token or, if it has no admin token, its first token of any role.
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

// ControlTLS returns the TLS configuration of the TCP listener, or nil without TLS. The certificate
// is reloaded when its files change.
func (c *Config) ControlTLS(log *slog.Logger) (*tls.Config, error) {
	config, err := c.serverTLS(c.Control.TLS, log)
	if err != nil {
		return nil, fmt.Errorf("%s: control.tls: %w", c.Path, err)
	}
	return config, nil
}

// serverTLS returns a server's TLS configuration, which reloads the certificate when its files
// change. It returns nil if t is nil.
func (c *Config) serverTLS(t *ControlTLS, log *slog.Logger) (*tls.Config, error) {
	if t == nil {
		return nil, nil
	}
	files, err := kv.NewTLSFiles(kv.TLSPaths{Certificate: c.Resolve(t.Certificate), Key: c.Resolve(t.Key)}, log)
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
