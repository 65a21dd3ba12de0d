package janitor

import (
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

// headStart is how long the repair of one bucket may delay the next. It is short because the next
// bucket may be rejecting clients until it is repaired, while one repair can spend half a minute
// waiting for a hung connection.
const headStart = time.Second

// repairStaggered repairs one bucket after the other, but doesn't let a slow repair hold up the
// next for longer than [headStart].
//
// It starts the callback for all buckets at once, so that their initial checks can share the
// messages to each node. The callback must then call awaitStart before it takes a new epoch or
// changes anything. That call blocks until it is the bucket's turn.
//
// A panic in the callback is propagated to the caller, so that it crashes the janitor and not the
// program.
func repairStaggered(
	buckets []string, repair func(bucket string, awaitStart func()) cluster.JanitorBucketReport,
) []cluster.JanitorBucketReport {
	reports := make([]cluster.JanitorBucketReport, len(buckets))
	mayStart, ended := make([]chan struct{}, len(buckets)), make([]chan struct{}, len(buckets))
	var repairs task.Group
	for i, bucket := range buckets {
		mayStart[i], ended[i] = make(chan struct{}), make(chan struct{})
		repairs.Go(func() {
			defer close(ended[i])
			reports[i] = repair(bucket, func() { <-mayStart[i] })
		})
	}
	for i := range buckets {
		close(mayStart[i])
		select {
		case <-ended[i]:
		case <-time.After(headStart):
		}
	}
	repairs.Wait()
	return reports
}
