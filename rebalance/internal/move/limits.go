package move

import (
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// Limits are how long each step may go without progress.
type Limits struct {
	Backfill, Persistence, Takeover, State, Stream time.Duration
	// Missing is how long a producer may keep reporting that a newly opened stream doesn't exist,
	// before the move fails. It is normal for a producer to report that for a short while.
	Missing time.Duration
	// CaughtUp is the number of missing documents below which a backfill counts as done.
	CaughtUp uint64
}

func (l Limits) of(s cluster.Step) time.Duration {
	switch s {
	case cluster.StepFiles, cluster.StepBackfill:
		return l.Backfill
	case cluster.StepPersist, cluster.StepBarrier, cluster.StepVerify:
		return l.Persistence
	case cluster.StepTakeover:
		return l.Takeover
	case cluster.StepStream, cluster.StepClose, cluster.StepOpen, cluster.StepUndoStreams:
		return l.Stream
	}
	return l.State
}
