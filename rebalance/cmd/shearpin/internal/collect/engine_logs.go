package collect

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
)

// EngineLogs writes the tail of each engine's log, or the reason why there is no log, under a
// heading. read works like rebalance.Cluster.EngineLog. Nodes are queried concurrently, and the
// error names those that did not answer.
func EngineLogs(ctx context.Context, nodes []string, read func(
	ctx context.Context, node string, size int,
) (text, absent string, err error), w io.Writer,
) error {
	texts, errs := make([]string, len(nodes)), make([]error, len(nodes))
	var all sync.WaitGroup
	for i, node := range nodes {
		all.Go(func() {
			// each node gets a share of the part, with room left for the headings
			text, absent, err := read(ctx, node, partSize/2/len(nodes))
			switch {
			case err != nil:
				text, errs[i] = fmt.Sprintf("no log: %v\n", err), fmt.Errorf("node %s: %w", node, err)
			case absent != "":
				text = "no log: " + absent + "\n"
			}
			texts[i] = text
		})
	}
	all.Wait()
	for i, node := range nodes {
		if _, err := fmt.Fprintf(w, "==> %s <==\n%s\n", node, texts[i]); err != nil {
			return err
		}
	}
	return errors.Join(errs...)
}
