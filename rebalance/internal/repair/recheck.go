package repair

import (
	"context"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file handles an active that dies during a poll. The nodes don't all answer at the same
// instant, so the active may still answer, while its replicas already report that their streams are
// gone.
//
// It would then seem that the replicas are cut off from a live active, and they would be marked as
// out of sync. They could never catch up with the dead active, so its failover would be refused. To
// avoid that, the producer of a newly lost stream is queried once more.

// recheckTimeout is how long [run.recheck] waits to find out whether a node has died. It only needs
// to be long enough to detect a refused connection, because a node that times out is assumed to be
// alive.
const recheckTimeout = time.Second

// recheck finds the nodes that have died just after answering a poll, and returns their errors. It
// removes those nodes from the given answers, as if they had died before the poll.
//
// It only queries the suspects that [run.lostProducers] returns.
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

// lostProducers returns the nodes that may have died just after answering the poll. The sign is
// that a node has reported that it serves clients, while a replica reports that its stream from
// that node is down. Only newly lost streams count, so replicas that are already known to be out of
// sync are ignored.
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
