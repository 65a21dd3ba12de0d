// Package schedule decides which vbucket moves next. It does no I/O and moves nothing itself: the
// caller gives it the planned moves, reports which of them have finished, and gets back the moves
// that may start now.
//
//	s := schedule.New(moves, schedule.Limits{})
//	for !s.Done() {
//		for _, move := range s.Next() {
//			// start move
//		}
//		// wait for a move to report, then call s.BackfillDone(vb) or s.MoveDone(vb)
//	}
//
// A move starts with a backfill, which involves its "backfill nodes": the old active, the new
// active, and every replica that is new to the chain. [Limits] bounds how many backfills a node
// takes part in, and how many actives it hands over or receives at a time. Among the moves that can
// start, those that involve the busiest node come first, then those that spread the load.
//
// The result is the same as if every move were scored on every call, but much cheaper to compute:
// moves that differ only in their vbucket are scored together, and only if one of their nodes has
// been freed since the last call. Scheduling 65 536 moves takes well below a second in total.
package schedule
