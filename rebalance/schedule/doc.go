// Package schedule decides which vbucket moves next. It is pure: it takes the plan and the finished
// work, and returns the moves that may start now.
//
//	s := schedule.New(moves, schedule.Limits{})
//	for !s.Done() {
//		for _, move := range s.Next() {
//			// start move
//		}
//		// wait for a move to report, then call s.BackfillDone(vb) or s.MoveDone(vb)
//	}
//
// A move starts by filling its backfill nodes with data: the old active, the new one, and every
// replica that is new to the chain. [Limits] bounds how many backfills a node takes part in, and
// how many actives it gives and takes at a time. Among the possible moves, those that the busiest
// node waits for come first, then those that spread the load.
//
// The result is exactly that of scoring every move each time, but much cheaper: moves that differ
// only in their vbucket are scored together, and only if a node was freed since. Scheduling 65 536
// moves takes well below a second in total.
package schedule
