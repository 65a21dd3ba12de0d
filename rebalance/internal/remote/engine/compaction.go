package engine

import (
	"context"
	"encoding/json"
	"strings"
	"time"

	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/stall"
)

// compactionStall is how long the agent lets a compaction run without progress.
//
// The agent must notice a stall before the manager times out and starts compacting another file.
// Progress is measured for the whole bucket, so the second compaction would make the first look
// healthy.
const compactionStall = 29 * time.Minute

// compaction returns the handler for [enginecmd.Compact]. It wraps the given function, which does
// the compaction, in a timeout. If the manager hasn't set one, the compaction may run for as long
// as it makes progress.
func (e *Engine) compaction(run func(context.Context, string, order[json.RawMessage]) (any, error)) Handler {
	local := func(ctx context.Context, _, bucket string, o enginecmd.Order) error {
		return e.connections.Do(ctx, bucket, false, o.Do)
	}
	return handleWithoutTimeout(e, true, func(ctx context.Context, bucket string, o order[json.RawMessage]) (answer any, err error) {
		limit := stall.Limit{After: compactionStall}
		if o.Limit() > 0 {
			limit = stall.Limit{After: o.Limit(), Total: true}
		}
		progress := enginecmd.Counters(local, e.Node, bucket, "", func(name string) bool {
			return strings.HasPrefix(name, stat.CompactionIO)
		})
		err = limit.Run(ctx, progress, func(ctx context.Context) (err error) {
			answer, err = run(ctx, bucket, o)
			return err
		})
		return answer, err
	})
}
