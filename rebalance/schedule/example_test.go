package schedule_test

import (
	"fmt"

	"github.com/shearpin/shearpin/rebalance/schedule"
)

// Move three vbuckets, with one backfill on each node at a time.
func Example() {
	s := schedule.New([]schedule.Move{
		{VB: 0, Old: []string{"a"}, New: []string{"c"}},
		{VB: 1, Old: []string{"a"}, New: []string{"d"}},
		{VB: 2, Old: []string{"b"}, New: []string{"d"}},
	}, schedule.Limits{BackfillsPerNode: 1})
	for round := 1; !s.Done(); round++ {
		for _, move := range s.Next() {
			fmt.Printf("round %d: vb %d from %s to %s\n", round, move.VB, move.Old[0], move.New[0])
			s.MoveDone(move.VB)
		}
	}
	// Output:
	// round 1: vb 2 from b to d
	// round 1: vb 0 from a to c
	// round 2: vb 1 from a to d
}
