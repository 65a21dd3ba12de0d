package janitor

import (
	"errors"
	"fmt"
	"runtime/debug"
	"sync"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// headStart is how long the repair of one bucket may delay the next. A repair can wait half a
// minute for a link that hangs, and a restarted engine refuses the clients of each bucket until
// that bucket has been repaired.
const headStart = time.Second

// repairStaggered repairs one bucket after the other, but lets slow repairs overlap. It calls
// repair for all buckets at once, so that their checks can be batched into the same messages to
// each node. repair must call awaitTurn before it takes an epoch. Panics are propagated to the
// caller, so that they crash the janitor and not the program.
func repairStaggered(
	buckets []string, repair func(bucket string, awaitTurn func()) cluster.JanitorBucketReport,
) []cluster.JanitorBucketReport {
	reports, panics := make([]cluster.JanitorBucketReport, len(buckets)), make([]error, len(buckets))
	turns, ended := make([]chan struct{}, len(buckets)), make([]chan struct{}, len(buckets))
	var repairs sync.WaitGroup
	for i, bucket := range buckets {
		turns[i], ended[i] = make(chan struct{}), make(chan struct{})
		repairs.Go(func() {
			defer close(ended[i])
			defer func() {
				if value := recover(); value != nil {
					panics[i] = fmt.Errorf("%v\n%s", value, debug.Stack())
				}
			}()
			reports[i] = repair(bucket, func() { <-turns[i] })
		})
	}
	for i := range buckets {
		close(turns[i])
		select {
		case <-ended[i]:
		case <-time.After(headStart):
		}
	}
	repairs.Wait()
	if err := errors.Join(panics...); err != nil {
		panic(err)
	}
	return reports
}
