package kv

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"
)

// DefaultStepTimeout is the default of [Endpoint].StepTimeout.
const DefaultStepTimeout = 10 * time.Second

// Endpoint is a node's address, and how to encrypt the connection and log in. Like [Credentials],
// it shows no secrets when formatted, logged or encoded.
type Endpoint struct {
	// Node is the node's name in topologies. It is only used in errors.
	Node string
	// Addr is host:port. An IPv6 address needs brackets: [::1]:11210.
	Addr string
	// TLS encrypts the connection; nil means plain TCP, unless TLSSource is set. Without a
	// ServerName, the host of Addr is verified. With InsecureSkipVerify nothing is verified, but
	// the connection still counts as encrypted. TLS 1.2 is the minimum, whatever MinVersion says.
	// This package does not modify the configuration, and the caller must not modify it while the
	// endpoint is in use.
	TLS *tls.Config
	// TLSSource, if set, is used instead of the TLS field. It is called for each connection, so new
	// certificates apply to new connections and do not disturb open ones. It must be safe for
	// concurrent use and must not block. If it returns an error or nil, connecting fails; it never
	// falls back to plain TCP. See [TLSFiles].
	TLSSource func() (*tls.Config, error)
	// EngineTLS names the TLS files that the node's engine uses to connect to other engines. The
	// paths are on the node's own disk. Only [Client.DownloadSnapshot] needs them, and only with
	// TLS. ServerName is not used.
	EngineTLS TLSPaths
	// Credentials are the user name and password to log in with. An empty user name skips SASL,
	// which suits nodes that identify clients by certificate or have no users.
	Credentials Credentials
	// Mechanisms are the allowed SASL mechanisms in order of preference; the first that the node
	// supports is used. If only one is listed, it is used without asking the node for its list.
	// Empty means [DefaultMechanisms].
	//
	// Engines store some accounts with a hash that works only with [Plain]: those of external users
	// and, depending on the version, some internal ones. If the node refuses a login, there is no
	// second try with a weaker mechanism.
	Mechanisms []Mechanism
	// AllowPlainAuth allows sending the password over an unencrypted connection, if [Plain] is the
	// most preferred mechanism that the node supports. Any process that listens at Addr then gets
	// the password, even if Addr is on this machine.
	AllowPlainAuth bool
	// Dial opens the connection; nil means a net.Dialer. It must return when its context ends. The
	// connection must support at least write deadlines. A connection without any deadlines is
	// closed when the first step times out.
	Dial func(ctx context.Context, network, addr string) (net.Conn, error)
	// StepTimeout limits the total time of each step of connecting, even if the peer keeps sending.
	// 0 means [DefaultStepTimeout].
	StepTimeout time.Duration
	// SendTimeout is how long a [Client] waits for its socket to take the next 64 KiB, before it
	// closes the connection. 0 means 30 s.
	SendTimeout time.Duration
	// BeforeDCP, if set, is called before a DCP connection is opened, with the bucket's statistic
	// "uuid" as read over that connection. If it returns an error, connecting fails. It must be
	// safe for concurrent use and must not block.
	BeforeDCP func(uuid string) error
}

// Validate checks the endpoint without connecting. Connecting runs the same checks. Errors are
// *[EndpointError].
func (e *Endpoint) Validate() error {
	if err := validateAddr(e.Addr); err != nil {
		return &EndpointError{Field: "Addr", Err: err}
	}
	switch {
	case e.TLS != nil && e.TLSSource != nil:
		return &EndpointError{Field: "TLSSource", Err: errors.New("cannot be combined with TLS")}
	case e.StepTimeout < 0:
		return &EndpointError{Field: "StepTimeout", Err: fmt.Errorf("%v is negative", e.StepTimeout)}
	case e.SendTimeout < 0:
		return &EndpointError{Field: "SendTimeout", Err: fmt.Errorf("%v is negative", e.SendTimeout)}
	}
	if e.TLS != nil {
		if err := validateTLS(e.TLS); err != nil {
			return &EndpointError{Field: "TLS", Err: err}
		}
	}
	for i, m := range e.Mechanisms {
		switch {
		case !slices.Contains(DefaultMechanisms(), m):
			return &EndpointError{Field: "Mechanisms", Err: fmt.Errorf("%q must be one of %v", m, DefaultMechanisms())}
		case slices.Contains(e.Mechanisms[:i], m):
			return &EndpointError{Field: "Mechanisms", Err: fmt.Errorf("%q is listed twice", m)}
		}
	}
	return e.Credentials.validate()
}

// validate checks the credentials. Its errors never quote a value, because the password may have
// ended up in the wrong field.
func (c Credentials) validate() error {
	switch {
	case c.User == "" && c.Password != "":
		return &EndpointError{Field: "Credentials.User", Err: errors.New("empty, but there is a password")}
	case strings.ContainsRune(c.User, 0): // PLAIN separates its parts by NUL
		return &EndpointError{Field: "Credentials.User", Err: errors.New("contains NUL")}
	case strings.ContainsRune(c.Password, 0):
		return &EndpointError{Field: "Credentials.Password", Err: errors.New("contains NUL")}
	}
	return nil
}

func validateAddr(addr string) error {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return err
	}
	if host == "" {
		return fmt.Errorf("%q has no host", addr)
	}
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return fmt.Errorf("%q has no port from 1 to 65535", addr)
	}
	return nil
}

func (e *Endpoint) stepTimeout() time.Duration {
	if e.StepTimeout > 0 {
		return e.StepTimeout
	}
	return DefaultStepTimeout
}

// isEncrypted reports whether connections use TLS.
func (e *Endpoint) isEncrypted() bool { return e.TLS != nil || e.TLSSource != nil }

// String shows the node, its address, the user, and whether the connection is encrypted.
func (e Endpoint) String() string {
	transport := "tcp"
	if e.isEncrypted() {
		transport = "tls"
	}
	return fmt.Sprintf("%s (%s, %s, %v)", e.Node, e.Addr, transport, e.Credentials)
}

// GoString is [Endpoint.String], for %#v.
func (e Endpoint) GoString() string { return e.String() }

// Format prints [Endpoint.String] for every verb. Otherwise, for a verb that does not suit a
// pointer, fmt would print the fields without calling their methods.
func (e Endpoint) Format(f fmt.State, _ rune) { fmt.Fprint(f, e.String()) }

// LogValue is [Endpoint.String], for log records.
func (e Endpoint) LogValue() slog.Value { return slog.StringValue(e.String()) }

// MarshalText is [Endpoint.String], for encoders that would otherwise write the fields.
func (e Endpoint) MarshalText() ([]byte, error) { return []byte(e.String()), nil }

// Credentials are a user's name and password. Formatting, logging or encoding them never shows the
// password.
//
// This protection relies on the methods of Credentials. Package fmt never calls the methods of a
// value in an unexported field. If the formatting verb does not suit the value being printed, fmt
// does not call the methods of exported fields either. So a struct that contains credentials should
// hold a pointer to them, or have its own Format method.
type Credentials struct {
	User     string
	Password string
}

const redacted = "[redacted]"

// String shows the user, not the password.
func (c Credentials) String() string { return c.User + ":" + redacted }

// GoString is [Credentials.String], for %#v.
func (c Credentials) GoString() string { return c.String() }

// Format prints [Credentials.String] for every verb. Package fmt itself calls String only for verbs
// that suit a string.
func (c Credentials) Format(f fmt.State, _ rune) { fmt.Fprint(f, c.String()) }

// LogValue is [Credentials.String], for log records.
func (c Credentials) LogValue() slog.Value { return slog.StringValue(c.String()) }

// MarshalText is [Credentials.String], for encoders that would otherwise write the fields.
func (c Credentials) MarshalText() ([]byte, error) { return []byte(c.String()), nil }
