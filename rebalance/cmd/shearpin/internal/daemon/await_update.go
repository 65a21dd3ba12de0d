package daemon

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// AwaitUpdate waits until the running daemon uses the current passwords and certificate. It finds
// out by logging in: each configured password must be accepted, and the former password, if one is
// given, must be rejected.
//
// The TLS configuration must accept only the current certificate, or be nil if the daemon doesn't
// use TLS. If ctx ends first, the error says which check was still failing.
func (c *Config) AwaitUpdate(ctx context.Context, trusted *tls.Config, former string) error {
	var missing error
	for {
		err := c.checkUpdated(ctx, trusted, former)
		if err == nil {
			return nil
		}
		if ctx.Err() == nil { // otherwise the previous error is more informative
			missing = err
		}
		if !timing.Sleep(ctx, retryInterval) {
			return fmt.Errorf("the engine is not up to date; check that it and its agent are running: %w", cmp.Or(missing, err))
		}
	}
}

func (c *Config) checkUpdated(ctx context.Context, trusted *tls.Config, former string) error {
	logIn := func(password string) error {
		// Connect to the address that the daemon listens on. If that is a wildcard such as 0.0.0.0,
		// the connection goes to this machine.
		at := kv.Endpoint{Node: "the engine", Addr: cmp.Or(c.System,
			c.Listen), TLS: trusted, Credentials: kv.Credentials{User: c.User, Password: password}}
		if at.Addr[0] == ':' {
			at.Addr = "localhost" + at.Addr
		}
		client, err := kv.Connect(ctx, at, "")
		if err != nil {
			return err
		}
		return client.Close()
	}
	for _, password := range c.Passwords {
		if err := logIn(password); err != nil {
			return err
		}
	}
	if former == "" {
		return nil
	}
	if err := logIn(former); !errors.Is(err, mcbp.StatusAuthError) {
		return cmp.Or(err, errors.New("the engine still accepts the old password"))
	}
	return nil
}
