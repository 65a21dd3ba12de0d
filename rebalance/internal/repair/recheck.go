package repair

import (
	"context"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// The nodes don't answer a poll at the same instant. If an active dies just after answering, its
// replicas may already report that their streams are gone. They would seem to be missing the writes
// of a live active, could never catch up, and so would block its failover.

// recheckTimeout only needs to be long enough to detect a refused connection. A node that is merely
// slow may be alive, so its earlier answer remains valid.
const recheckTimeout = time.Second

// recheck queries the producers of newly lost streams again. It removes those that fail from
// answers, as if they had died just before the poll, and returns their errors.
func (r *run) recheck(ctx context.Context, answers map[string]workercmd.Copies) engineconn.Failed {
	ctx, cancel := context.WithTimeout(ctx, recheckTimeout)
	defer cancel()
	_, failed := engineconn.Each(r.lostProducers(answers), func(node string) (any, error) {
		err := r.send(ctx, r.Limits.Query, node, workercmd.Query{})
		if ctx.Err() != nil {
			err = nil
		}
		return nil, err
	})
	for node := range failed {
		delete(answers, node)
	}
	return failed
}

// lostProducers returns the producers of newly lost streams: nodes that admit clients, but no
// longer stream to a replica that has no known gap.
func (r *run) lostProducers(answers map[string]workercmd.Copies) (producers []string) {
	for node, answer := range answers {
		for vb, producer := range answer.Wanted {
			if answer.Streams[vb] == producer || !answers[producer].Admits || slices.Contains(producers, producer) {
				continue
			}
			if r.known == nil || len(r.known.Gaps(vb, vbmap.Chain{node})) == 0 {
				producers = append(producers, producer)
			}
		}
	}
	slices.Sort(producers)
	return producers
}
