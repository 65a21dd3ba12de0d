package page

import (
	"context"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Source is the manager that the page shows.
type Source struct {
	Status       func(ctx context.Context) (client.Status, error)
	Tree         func(ctx context.Context) (client.Process, error)
	Map          func(ctx context.Context, bucket string) (vbmap.Map, error)
	EventLog     func(ctx context.Context, since uint64) ([]cluster.LoggedEvent, error)
	Replications func(ctx context.Context) []cluster.ReplicationRecord
}

// Live keeps open pages up to date. It only polls its source while there are viewers, and all
// viewers share the same polls.
type Live struct {
	source Source
	// Recent must be fed the cluster's events from the moment the manager opens the cluster, even
	// while nobody is viewing the page. People usually only open the page after something has gone
	// wrong.
	Recent Recent
	// History must be fed the cluster's events from the start, like Recent. The caller must also
	// run [History.Record].
	History *History

	mu sync.Mutex
	// current is nil without viewers.
	current *session
}

// session lasts from the first viewer's arrival until the last one has left.
type session struct {
	board   *board
	viewers int
	end     context.CancelFunc
	polls   sync.WaitGroup
}

// NewLive returns a Live without viewers.
func NewLive(source Source) *Live { return &Live{source: source, History: newHistory()} }

// Viewer describes a user who has the manager's web page open in a browser.
type Viewer struct {
	Name  string `json:"name"`
	Admin bool   `json:"admin"`
	// Allowed is polled while the stream is open. The stream ends when it returns false.
	Allowed func() bool `json:"-"`
}

// Stream sends all parts of the page, and each again whenever it changes, until the request ends.
func (l *Live) Stream(w http.ResponseWriter, r *http.Request, viewer Viewer) {
	shown := l.enter(r.Context())
	defer l.leave(shown)
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Accel-Buffering", "no") // otherwise nginx would buffer the events
	heartbeat := time.NewTicker(client.Heartbeat)
	defer heartbeat.Stop()
	parts, seen := []part{{event: "viewer", data: encode(viewer)}}, uint64(0)
	for {
		newer, changed := shown.board.since(seen)
		if !viewer.Allowed() || send(w, append(parts, newer...)) != nil {
			return
		}
		parts = nil
		if len(newer) > 0 {
			seen = newer[len(newer)-1].version
		}
		select {
		case <-changed:
		case <-heartbeat.C:
		case <-r.Context().Done():
			return
		}
	}
}

// send writes parts as server-sent events. If there are no parts, it writes a comment as a
// keep-alive.
func send(w http.ResponseWriter, parts []part) (err error) {
	web.Extend(w, 0)
	if len(parts) == 0 {
		_, err = fmt.Fprint(w, ":\n\n")
	}
	for i := 0; i < len(parts) && err == nil; i++ {
		_, err = fmt.Fprintf(w, "event: %s\ndata: %s\n\n", parts[i].event, parts[i].data)
	}
	if err != nil {
		return err
	}
	return http.NewResponseController(w).Flush()
}

func (l *Live) enter(ctx context.Context) *session {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.current == nil {
		ctx, end := context.WithCancel(context.WithoutCancel(ctx))
		s := &session{board: newBoard(), end: end}
		var log notableEvents
		var broken brokenLinks
		// Poll the status, the replications and the supervision tree in separate goroutines. The
		// last two have to wait for the agents. If an agent hangs, they must not delay the status,
		// which is what shows that the agent is gone.
		s.polls.Go(func() {
			poll(ctx, statusInterval, func(ctx context.Context) { l.postStatus(ctx, s.board, &log, broken.latest()) })
		})
		s.polls.Go(func() {
			poll(ctx, agentInterval, func(ctx context.Context) { broken.update(l.source.Replications(ctx)) })
		})
		s.polls.Go(func() { poll(ctx, agentInterval, func(ctx context.Context) { l.postTree(ctx, s.board) }) })
		l.current = s
	}
	l.current.viewers++
	return l.current
}

// leave removes a viewer. For the last one, it waits until polling has stopped.
func (l *Live) leave(s *session) {
	l.mu.Lock()
	s.viewers--
	last := s.viewers == 0
	if last {
		l.current = nil
	}
	l.mu.Unlock()
	if last {
		s.end()
		s.polls.Wait()
	}
}

const (
	statusInterval = 500 * time.Millisecond
	agentInterval  = 2 * time.Second
	// maxInterval caps the polling interval, which grows in large clusters where each poll is slow.
	maxInterval = 10 * time.Second
	// pollTimeout limits each query for the manager's state. After that time, the web page says
	// that the manager isn't answering.
	pollTimeout = 5 * time.Second
)

var errHangs = fmt.Errorf("the manager has not answered within %v", pollTimeout)

// poll calls query repeatedly until ctx ends. It pauses in between, so that polling takes about a
// tenth of the time at most.
func poll(ctx context.Context, interval time.Duration, query func(context.Context)) {
	for {
		began := time.Now()
		limited, cancel := context.WithTimeoutCause(ctx, pollTimeout, errHangs)
		query(limited)
		cancel()
		if !timing.Sleep(ctx, min(max(interval, 10*time.Since(began)), maxInterval)) {
			return
		}
	}
}
