package collect

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
)

// EngineLogs writes the end of each node's engine log to w, under a heading with the node's name.
// If a node has no log, it writes the reason instead.
//
// It fetches the logs concurrently with the read function, which must behave like
// rebalance.Cluster.EngineLog. The error names the nodes that did not respond.
func EngineLogs(ctx context.Context, nodes []string, read func(
	ctx context.Context, node string, size int,
) (text, absent string, err error), w io.Writer,
) error {
	texts, errs := make([]string, len(nodes)), make([]error, len(nodes))
	var all sync.WaitGroup
	for i, node := range nodes {
		all.Go(func() {
			// The logs of all nodes go into one file of at most partSize bytes. Divide half of that
			// among the nodes, which leaves room for the headings.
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
