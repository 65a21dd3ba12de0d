package serve

import (
	"context"
	"encoding/json"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
)

// lines is a streamed response with one JSON object per line. Each line has its own write deadline.
type lines struct {
	w          http.ResponseWriter
	controller *http.ResponseController
}

func newLines(w http.ResponseWriter) lines {
	w.Header().Set("Content-Type", "application/x-ndjson")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("X-Accel-Buffering", "no") // otherwise nginx would hold the lines back
	return lines{w, http.NewResponseController(w)}
}

func (l lines) write(v any) error {
	line, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return l.raw(append(line, '\n'))
}

func (l lines) raw(text []byte) error {
	web.Extend(l.w, 0)
	_, err := l.w.Write(text)
	return err
}

func (l lines) flush() error { return l.controller.Flush() }

// heartbeat writes an empty line, to show that the stream is alive.
func (l lines) heartbeat() error {
	if err := l.raw([]byte("\n")); err != nil {
		return err
	}
	return l.flush()
}

// follower passes the updates of one rebalance to any number of streams. Its goroutine ends with
// the rebalance.
type follower struct {
	run *rebalance.Run

	mu sync.Mutex
	// last is the latest update; changed is closed when there is a newer one.
	last    client.Update
	changed chan struct{}
}

func newFollower(run *rebalance.Run) *follower {
	return &follower{run: run, changed: make(chan struct{})}
}

// pausePerMove spaces the updates of a rebalance's progress out. Each lists all moves in flight,
// and hundreds of those would take the CPU time that the engines need to finish them.
const pausePerMove = 4 * time.Millisecond

// watch follows the rebalance until the rebalance or ctx has ended. lost reports whether the
// manager has lost its store, and blameStop is [Manager.blameStop].
func (f *follower) watch(ctx context.Context, lost func() bool, blameStop func(error) error) {
	for progress := range f.run.Progress() {
		f.publish(client.Update{Progress: &progress})
		pause, cancel := context.WithTimeout(ctx, min(time.Duration(len(progress.InFlight))*pausePerMove, time.Second))
		_, _ = f.run.Wait(pause) // the end of the rebalance cuts the pause short, and is handled below
		cancel()
	}
	// The loop above only ends when the rebalance or its orchestrator has ended, so Wait returns at
	// once.
	report, err := f.run.Wait(ctx)
	f.end(report, blameStop(err), lost())
}

// end publishes the last update.
func (f *follower) end(report *rebalance.Report, err error, lost bool) {
	if lost { // this manager no longer decides how the rebalance ends: the next leader resumes it, or has its report
		err = &client.Problem{Code: client.CodeNotLeader, Text: "the manager has lost access to its store"}
	}
	if err != nil {
		_, problem := NewProblem(err)
		f.publish(client.Update{Problem: problem})
		return
	}
	f.publish(client.Update{Report: report})
}

func (f *follower) publish(update client.Update) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.last = update
	close(f.changed)
	f.changed = make(chan struct{})
}

func (f *follower) latest() (last client.Update, changed <-chan struct{}) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.last, f.changed
}

// isLastUpdate reports whether u is the last update.
func isLastUpdate(u client.Update) bool { return u.Report != nil || u.Problem != nil }

// stream writes updates until the rebalance has ended or the client has disconnected. When there is
// no new update, it repeats the last one as a keep-alive.
func (f *follower) stream(w http.ResponseWriter, r *http.Request) {
	lines := newLines(w)
	pulse := time.NewTicker(client.Heartbeat)
	defer pulse.Stop()
	for {
		update, changed := f.latest()
		if update != (client.Update{}) { // otherwise there is no update yet
			if lines.write(update) != nil || lines.flush() != nil || isLastUpdate(update) {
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

// eventsAhead is how many events are buffered for a slow client.
const eventsAhead = 256

// events serves the event log, one JSON object per line, starting after the event that the query
// names. If the query has the "follow" option, it goes on to stream new events until the client
// disconnects.
func (m *Manager) events(w http.ResponseWriter, r *http.Request) {
	since, follow, err := parseEventsQuery(r)
	if err != nil {
		refuse(w, err)
		return
	}
	lines := newLines(w)
	if !follow {
		events, err := m.cluster.EventLog(r.Context(), since)
		if err != nil {
			refuse(w, m.blameStop(err))
			return
		}
		for _, event := range events {
			if lines.write(event) != nil {
				return
			}
		}
		return
	}
	ctx, cancel := context.WithCancel(r.Context())
	pending := make(chan rebalance.LoggedEvent, eventsAhead)
	defer func() {
		cancel()
		for range pending { // drain the channel until its writer has ended
		}
	}()
	go func() {
		defer close(pending)
		for event := range m.cluster.FollowEventLog(ctx, since) {
			select {
			case pending <- event:
			case <-ctx.Done():
				return
			}
		}
	}()
	pulse := time.NewTicker(client.Heartbeat)
	defer pulse.Stop()
	for {
		select {
		case event, more := <-pending:
			if !more || lines.write(event) != nil || (len(pending) == 0 && lines.flush() != nil) {
				return
			}
		case <-pulse.C:
			if lines.heartbeat() != nil {
				return
			}
		}
	}
}

// parseEventsQuery reads the query parameters.
func parseEventsQuery(r *http.Request) (since uint64, follow bool, err error) {
	if text := r.FormValue("since"); text != "" {
		if since, err = strconv.ParseUint(text, 10, 64); err != nil {
			return 0, false, &web.FieldError{Field: "since", Value: strconv.Quote(text), Why: "must be the number of an event"}
		}
	}
	err = queryBool(r, "follow", &follow)
	return since, follow, err
}
