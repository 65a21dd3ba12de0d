package engineconn

import (
	"context"
	"errors"
	"os"
	"syscall"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/util/resolve"
)

// IsSilent reports whether there is no route to an engine, or no answer from it before ctx's
// deadline. Any other failure, such as a refused connection, isn't silence. IsSilent doesn't log
// in, which would be slow on a busy engine.
func IsSilent(ctx context.Context, engine kv.Endpoint) bool {
	engine.Credentials = kv.Credentials{}
	client, err := kv.Connect(ctx, engine, "")
	if err == nil {
		_ = client.Close()
	}
	if errors.Is(err, resolve.ErrUnresolved) { // the name server may be all that is down
		return false
	}
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, syscall.ETIMEDOUT) ||
		errors.Is(err, syscall.EHOSTUNREACH) || errors.Is(err, syscall.ENETUNREACH) || errors.Is(err, syscall.ENETDOWN)
}
