package janitor

import (
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

// headStart is how long the repair of one bucket may delay the next. A repair can wait half a
// minute for a link that hangs, and a restarted engine refuses the clients of each bucket until
// that bucket has been repaired.
const headStart = time.Second

// repairStaggered repairs one bucket after the other, but lets slow repairs overlap. It calls the
// function repair for all buckets at once, so that their initial checks can be batched into the
// same messages to each node. Before that function takes an epoch, it must call awaitStart, which
// waits for the bucket's turn. Panics are propagated to the caller, so that they crash the janitor
// and not the program.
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
