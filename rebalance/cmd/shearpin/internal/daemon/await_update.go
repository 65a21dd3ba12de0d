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

// AwaitUpdate waits until the running daemon accepts all configured passwords and, if former is not
// empty, rejects that old password. trusted must only accept the daemon's current certificate; it
// is nil without TLS. If ctx ends first, the error says which condition was not met.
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
		// An unspecified address connects to this machine.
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
