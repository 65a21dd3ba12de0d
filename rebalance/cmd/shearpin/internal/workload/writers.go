package workload

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shearpin/shearpin/rebalance/kvclient"
)

// writeInterval is the time between the writes of one writer. Writers should observe the rebalance,
// not compete with it for the CPU.
const writeInterval = time.Millisecond

// Writers keep updating documents until they are stopped. Each document has exactly one writer.
type Writers struct {
	stop  context.CancelFunc
	group *errgroup.Group
}

// StartWriters starts one writer per client. Writer i of n updates the documents whose number is i
// modulo n, in an order derived from seed. The documents must have been loaded. A writer stops at
// its first error, which Stop returns.
func StartWriters(ctx context.Context, clients []*kvclient.Client, corpus *Corpus, seed uint64) *Writers {
	stopping, stop := context.WithCancel(ctx)
	group := new(errgroup.Group)
	for i, client := range clients {
		draw := rand.New(rand.NewPCG(seed, uint64(i)))
		group.Go(func() error {
			ticks := time.NewTicker(writeInterval)
			defer ticks.Stop()
			mine := (corpus.Ledger.Docs() - i + len(clients) - 1) / len(clients)
			for {
				select {
				case <-stopping.Done():
					return nil
				case <-ticks.C:
				}
				doc := draw.IntN(mine)*len(clients) + i
				if err := corpus.write(ctx, client, doc); err != nil {
					return fmt.Errorf("writer %d: %w", i, err)
				}
			}
		})
	}
	return &Writers{stop: stop, group: group}
}

// Stop waits for the writes in progress, which time out after writeTimeout, and returns the first
// error of any writer.
func (w *Writers) Stop() error {
	w.stop()
	return w.group.Wait()
}
