package page

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// Recent remembers details for the page that the cluster's status lacks: the steps of the latest
// vbucket moves, and the latest crashes of replications, each with the last control messages on its
// connections. Its methods never block, so the code that publishes events may call them directly.
// The zero value is ready to use.
type Recent struct {
	mu     sync.Mutex
	moving map[vbucket]*move
	moved  []*move
	// The field over is true once the rebalance has ended. The moves of a failed rebalance may
	// still send events after that, and those events must not add new moves to the list.
	over    bool
	crashes []*heardCrash
	// failure is the last rebalance's failure, as long as no crash has been found to explain it.
	failure *failedRebalance
}

// How many running moves, finished moves and crashes the page shows.
const (
	shownMoving  = 24
	shownMoved   = 12
	shownCrashes = 5
)

type vbucket struct {
	Bucket string `json:"bucket"`
	VB     uint16 `json:"vb"`
}

// move is a vbucket move, as shown in one row of the page's rebalance timeline. Times are in
// milliseconds since 1970.
type move struct {
	vbucket
	From  string `json:"from"`
	To    string `json:"to"`
	Steps []step `json:"steps"`
	// Ended is 0 while the move is in progress. Unfinished means that the move failed
	// or was stopped.
	Ended      float64 `json:"ended"`
	Unfinished bool    `json:"unfinished"`
}

type step struct {
	Step  cluster.Step `json:"step"`
	Began float64      `json:"began"`
}

func milliseconds(t time.Time) float64 { return float64(t.UnixMicro()) / 1000 }

// RecordEvent records an event of the cluster.
func (r *Recent) RecordEvent(event cluster.Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch e := event.(type) {
	case cluster.RebalanceStarted:
		r.moved, r.over = nil, false
	case cluster.MoveStepped:
		r.handleMoveStep(e)
	case cluster.MoveEnded:
		r.end(vbucket{e.Bucket, e.VB}, e.At, e.Err != nil)
	case cluster.RebalanceEnded:
		for vb := range r.moving {
			r.end(vb, e.Report.Ended, true)
		}
		r.over, r.failure = true, failureOf(e.Report)
		r.blame()
	}
}

func (r *Recent) handleMoveStep(e cluster.MoveStepped) {
	vb := vbucket{e.Bucket, e.VB}
	if r.moving == nil {
		r.moving = map[vbucket]*move{}
	}
	if !r.over && e.Step != "" && e.Previous == "" {
		to := e.To
		if to == e.From && len(e.Build) > 0 { // the active stays
			to = e.Build[0]
		}
		r.moving[vb] = &move{vbucket: vb, From: e.From, To: to}
	}
	if m := r.moving[vb]; m != nil && e.Step != "" {
		m.Steps = append(m.Steps, step{e.Step, milliseconds(e.At)})
	}
}

func (r *Recent) end(vb vbucket, at time.Time, unfinished bool) {
	if m := r.moving[vb]; m != nil {
		m.Ended, m.Unfinished = milliseconds(at), unfinished
		delete(r.moving, vb)
		r.moved = tail(append(r.moved, m), shownMoved)
	}
}

// timeline lists moves in the order in which they began. If too many moves are in flight, it keeps
// the oldest, because the rebalance is waiting for those.
type timeline struct {
	Moves []move `json:"moves"`
	// Until is the end of the period that the moves cover, in milliseconds since 1970. It is the
	// manager's current time while a move is in progress, and otherwise the end of the last move.
	Until float64 `json:"until"`
	// More is how many moves in progress are left out.
	More int `json:"more"`
}

func (r *Recent) timeline(now time.Time) timeline {
	r.mu.Lock()
	t := timeline{Moves: []move{}}
	var moving []move
	for _, m := range r.moved {
		t.Moves, t.Until = append(t.Moves, *m), max(t.Until, m.Ended)
	}
	for _, m := range r.moving {
		moving, t.Until = append(moving, *m), milliseconds(now) // steps are only appended, so the copy stays as it is
	}
	r.mu.Unlock()
	inOrder := func(a, b move) int {
		return cmp.Or(cmp.Compare(a.Steps[0].Began, b.Steps[0].Began), cmp.Compare(a.VB, b.VB))
	}
	slices.SortFunc(moving, inOrder)
	t.More = max(0, len(moving)-shownMoving)
	t.Moves = append(t.Moves, moving[:len(moving)-t.More]...)
	slices.SortFunc(t.Moves, inOrder)
	return t
}
