package failover

import (
	"context"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
)

// A graceful failover moves a node's writes to the memory of other nodes. If one of those crashed
// before it had persisted them, the failed-over node would have the only copy after all.

// drainTimeout limits the wait for the other nodes' disks. It is short, because no other failover
// can begin meanwhile.
const drainTimeout = 5 * time.Second

// RecordDrained sets [cluster.Member].Drained of nodes that have just been failed over without any
// change of their own, once all other copies are persisted. If that fails, the only effect is that
// the nodes can't be removed without consent while they are down.
func (f *Failovers) RecordDrained(ctx context.Context, nodes []string) {
	if len(nodes) == 0 {
		return
	}
	err := f.awaitPersisted(ctx)
	if err == nil {
		err = f.Members.Change(ctx, func(doc *catalog.ClusterDocument) error {
			for i, member := range doc.Members {
				doc.Members[i].Drained = member.Drained || slices.Contains(nodes, member.Name)
			}
			return nil
		})
	}
	if err != nil {
		f.Log.With("part", "failover").Info("disks_not_awaited", "nodes", nodes, "err", err)
	}
}

func (f *Failovers) awaitPersisted(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, drainTimeout)
	defer cancel()
	docs, err := f.Buckets.List(ctx)
	if err != nil {
		return err
	}
	var waits task.ErrGroup
	for _, doc := range docs {
		waits.Go(func() error { return f.Repairer.AwaitPersisted(ctx, doc, "") })
	}
	return waits.Wait()
}
