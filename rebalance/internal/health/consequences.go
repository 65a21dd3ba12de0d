package health

import (
	"context"
	"errors"
	"log/slog"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// consequences are the warnings that a dead node causes in each bucket and replication.
var consequences = []string{"link_gave_up", "map_not_published", "clients_not_told"}

// Quiet returns a log in which these warnings are only information if they are about a node that is gone. Its death has been logged, and
// would be hard to find among hundreds of them.
func Quiet(log *slog.Logger, gone func(node string) bool) *slog.Logger {
	return slog.New(quiet{Handler: log.Handler(), gone: gone})
}

type quiet struct {
	slog.Handler
	gone func(node string) bool
	// with are the logger's own attributes.
	with []slog.Attr
}

func (q quiet) WithAttrs(attrs []slog.Attr) slog.Handler {
	return quiet{q.Handler.WithAttrs(attrs), q.gone, slices.Concat(q.with, attrs)}
}

func (q quiet) Handle(ctx context.Context, r slog.Record) error {
	if r.Level == slog.LevelWarn && slices.Contains(consequences, r.Message) {
		explained := slices.ContainsFunc(q.with, q.explains)
		r.Attrs(func(a slog.Attr) bool {
			explained = explained || q.explains(a)
			return !explained
		})
		if explained {
			if r.Level = slog.LevelInfo; !q.Enabled(ctx, r.Level) {
				return nil
			}
		}
	}
	return q.Handler.Handle(ctx, r)
}

// explains reports whether an attribute names a node that is gone, or is an error that only such nodes have caused.
func (q quiet) explains(a slog.Attr) bool {
	switch a.Key {
	case "node", "producer", "consumer":
		return q.gone(a.Value.String())
	case "err":
		var failed *cluster.NodesError
		err, _ := a.Value.Any().(error)
		return errors.As(err, &failed) && !slices.ContainsFunc(failed.Failed, func(e *cluster.NodeError) bool { return !q.gone(e.Node) })
	}
	return false
}
