package health

import (
	"context"
	"log/slog"
	"slices"
)

// ReplicationLog returns a logger for package dcp, which doesn't know the health of nodes. If a
// replication gives up because its producer or consumer is gone, that is logged at info level.
// Otherwise the node's failure would be hard to find among hundreds of warnings.
func ReplicationLog(log *slog.Logger, gone func(node string) bool) *slog.Logger {
	return slog.New(replicationLog{Handler: log.Handler(), gone: gone})
}

type replicationLog struct {
	slog.Handler
	gone func(node string) bool
	// with holds the attributes that have been added to the logger.
	with []slog.Attr
}

func (l replicationLog) WithAttrs(attrs []slog.Attr) slog.Handler {
	return replicationLog{l.Handler.WithAttrs(attrs), l.gone, slices.Concat(l.with, attrs)}
}

func (l replicationLog) Handle(ctx context.Context, r slog.Record) error {
	if r.Message == "link_gave_up" {
		expected := slices.ContainsFunc(l.with, l.namesDeadNode)
		r.Attrs(func(a slog.Attr) bool {
			expected = expected || l.namesDeadNode(a)
			return !expected
		})
		if expected {
			if r.Level = slog.LevelInfo; !l.Enabled(ctx, r.Level) {
				return nil
			}
		}
	}
	return l.Handler.Handle(ctx, r)
}

func (l replicationLog) namesDeadNode(a slog.Attr) bool {
	return (a.Key == "producer" || a.Key == "consumer") && l.gone(a.Value.String())
}
