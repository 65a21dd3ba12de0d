package serve

import (
	"context"
	"net/http"
	"sync"
	"time"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
)

// follower shows one rebalance to any number of streams. Its goroutine ends with the rebalance.
type follower struct {
	run *rebalance.Run

	mu sync.Mutex
	// last is the latest update; changed is closed when there is a newer one.
	last    client.Update
	changed chan struct{}
}

func follow(run *rebalance.Run) *follower {
	return &follower{run: run, changed: make(chan struct{})}
}

// watch follows the rebalance until the rebalance or ctx has ended. lost reports whether the manager has lost its store.
func (f *follower) watch(ctx context.Context, lost func() bool) {
	for progress := range f.run.Progress() {
		f.show(client.Update{Progress: &progress})
	}
	// Wait returns at once, because either the rebalance or the orchestrator has ended.
	report, err := f.run.Wait(ctx)
	f.end(report, err, lost())
}

// end shows the last update.
func (f *follower) end(report *rebalance.Report, err error, lost bool) {
	if lost { // this manager no longer decides how the rebalance ends: the next leader resumes it, or has its report
		err = &client.Problem{Code: client.CodeNotLeader, Text: "the manager has lost access to its store"}
	}
	if err != nil {
		_, problem := NewProblem(err)
		f.show(client.Update{Problem: problem})
		return
	}
	f.show(client.Update{Report: report})
}

func (f *follower) show(update client.Update) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.last = update
	close(f.changed)
	f.changed = make(chan struct{})
}

func (f *follower) look() (last client.Update, changed <-chan struct{}) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.last, f.changed
}

// ended reports whether u is the last update.
func ended(u client.Update) bool { return u.Report != nil || u.Problem != nil }

// stream writes updates until the rebalance has ended or the client has left. When nothing is new it repeats the last
// one, so that the stream is never silent.
func (f *follower) stream(w http.ResponseWriter, r *http.Request) {
	lines := newLines(w)
	pulse := time.NewTicker(client.Heartbeat)
	defer pulse.Stop()
	for {
		update, changed := f.look()
		if update != (client.Update{}) { // otherwise there is no update yet
			if lines.write(update) != nil || lines.flush() != nil || ended(update) {
				return
			}
		}
		select {
		case <-changed:
		case <-pulse.C:
		case <-r.Context().Done():
			return
		}
	}
}
