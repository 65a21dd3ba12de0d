package rebalance

import (
	"context"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

const engineLogTimeout = 8 * time.Second

// EngineLog returns the end of the log of a node's engine: the entries in its last size bytes, or in the last 2 MiB if that is less. What the
// engine has marked as user data is hidden. If the node has no agent, or its agent is too old or finds no log in [AgentConfig].EngineFolder, absent
// says so. EngineLog waits a few seconds at most.
func (c *Cluster) EngineLog(ctx context.Context, node string, size int) (text, absent string, err error) {
	tail, err := ask(ctx, c, func(ctx context.Context) (wire.LogTail, error) {
		if _, known := c.members.Endpoint(node); !known {
			return wire.LogTail{}, fmt.Errorf("%w: %q", ErrUnknownNode, node)
		}
		return workercmd.WithTimeout(ctx, engineLogTimeout, func(ctx context.Context) (wire.LogTail, error) {
			return c.router.Remote.EngineLog(ctx, node, size)
		})
	})
	return tail.Text, tail.Absent, err
}
