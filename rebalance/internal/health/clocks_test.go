package health

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

func TestABucketWaitsForTheClockOfABusyEngine(t *testing.T) {
	for name, test := range map[string]struct {
		takes, ahead time.Duration
		isRead       bool
		wrong        []string
	}{
		"a right clock":        {takes: 25 * time.Second, isRead: true},
		"a wrong clock":        {takes: 25 * time.Second, ahead: time.Hour, isRead: true, wrong: []string{"n2"}},
		"an engine that hangs": {takes: time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nodes := []string{"n0", "n1", "n2"}
				m := New(Options{
					Nodes: func() []string { return nodes }, Buckets: func(string) []string { return []string{"orders"} },
					Former: func(string) []string { return nil }, LacksBucket: func(error) bool { return false },
					Connect: func(context.Context, string) (Connection, error) { return nil, assert.AnError },
					Clock: func(ctx context.Context, node, _ string) (time.Time, error) {
						if node != "n2" {
							return time.Now(), nil
						} else if !timing.Sleep(ctx, test.takes) {
							return time.Time{}, ctx.Err()
						}
						return time.Now().Add(test.ahead), nil
					},
					Log: slog.New(slog.DiscardHandler),
				})
				failed := m.CheckClocks(t.Context(), "orders", nodes)
				assert.Equal(t, test.isRead, failed["n2"] == nil)
				assert.Equal(t, test.wrong, m.WrongClocks())
			})
		})
	}
}
