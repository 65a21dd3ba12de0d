package repair

import (
	"context"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// The nodes don't all answer a poll at the same instant. If an active dies just after it has
// answered, its replicas may already report that their streams are gone. The poll would then show
// replicas that are cut off from a live active, so they would get gaps. They could never catch up
// with the dead active, and their gaps would block its failover. So the producer of a stream that
// has just been lost is queried once more.

// recheckTimeout is how long [run.recheck] waits for a producer. It only needs to be long enough to
// detect a refused connection. A producer that doesn't answer in time may merely be slow, so its
// answer to the poll remains valid.
const recheckTimeout = time.Second

// recheck queries the producers of newly lost streams again. If such a query fails, recheck removes
// that producer from the given answers, as if it had died just before the poll. It returns the
// errors of those producers.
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

// lostProducers returns the nodes that may have died just after they answered the poll. Such a node
// has reported that it admits clients, but one of its replicas reports that its stream from that
// node is down. Replicas that are already known to be out of sync are ignored, so that only newly
// lost streams count.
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
