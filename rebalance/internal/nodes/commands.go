package nodes

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/remote/engine"
)

// Commands sends commands to the engines of all nodes: through the node's remote agent if it has one, otherwise directly.
type Commands struct {
	Members *catalog.Members
	// Call sends a request to a remote agent.
	Call     engine.Caller
	Directly *enginecmd.Engines
	// While returns the context of a command, which ends when the node cannot be expected to answer.
	While func(ctx context.Context, node string) (context.Context, context.CancelFunc)
}

// Send is a [enginecmd.Send].
func (c *Commands) Send(ctx context.Context, node, bucket string, o enginecmd.Order) error {
	ctx, done := c.While(ctx, node)
	defer done()
	if _, beside := c.Members.AgentOf(node); beside {
		return engine.Send(c.Call)(ctx, node, bucket, o)
	}
	return c.Directly.Send(ctx, node, bucket, o)
}

// Line returns a connection that shows whether a node's engine is up. It connects on first use.
func (c *Commands) Line(node, bucket string) (enginecmd.Line, error) {
	if _, beside := c.Members.AgentOf(node); beside {
		return engine.NewLine(func(ctx context.Context, node, request, bucket string, args, answer any) error {
			ctx, done := c.While(ctx, node)
			defer done()
			return c.Call(ctx, node, request, bucket, args, answer)
		}, node, bucket), nil
	}
	line, err := c.Directly.Line(node, bucket)
	return awaited{line, c, node}, err
}

// awaited is a line that stops waiting once its node counts as silent.
type awaited struct {
	enginecmd.Line
	commands *Commands
	node     string
}

func (a awaited) Connected(ctx context.Context) (<-chan struct{}, error) {
	ctx, done := a.commands.While(ctx, a.node)
	defer done()
	return a.Line.Connected(ctx)
}
