package backup

import (
	"context"
	"fmt"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/route"
	"github.com/shearpin/shearpin/rebalance/internal/vbstream"
)

// engineWarnings warns if the engine of any active may have left documents out of its streams.
func (b *bucket) engineWarnings(ctx context.Context) []string {
	const unknown = "can't tell whether the engines are older than 7.6.4: "
	isOld := false
	err := b.retry(ctx, 1, func(ctx context.Context, m *route.Map) (int, error) {
		for _, addr := range actives(m) {
			if err := b.routes.Attempt(ctx, m, addr, func(ctx context.Context, node *kv.Client) error {
				answer, err := node.Do(ctx, &mcbp.Packet{Opcode: mcbp.OpVersion})
				isOld = isOld || (err == nil && vbstream.SkipsUnreadable(string(answer.Value())))
				return err
			}); err != nil {
				return 1, err
			}
		}
		return 0, nil
	})
	switch {
	case isOld:
		return []string{fmt.Sprintf("the backup of %q may be incomplete: %s", b.name, vbstream.SkipWarning)}
	case err != nil:
		return []string{unknown + err.Error()}
	}
	return nil
}
