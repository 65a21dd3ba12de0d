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

// Live keeps pages up to date. It asks its source only while somebody looks, and no more often for many viewers than for one.
type Live struct {
	source Source
	// Recent has to hear what happens from the start, because nobody looks until something is wrong.
	Recent Recent
	// History has to hear the same, and to record.
	History *History

	mu sync.Mutex
	// now is nil without viewers.
	now *showing
}

// showing lasts from the first viewer's arrival until the last one has left.
type showing struct {
	board   *board
	viewers int
	end     context.CancelFunc
	polls   sync.WaitGroup
}

// NewLive makes a Live without viewers.
func NewLive(source Source) *Live { return &Live{source: source, History: newHistory()} }

// Viewer is whoever has opened the page.
type Viewer struct {
	Name  string `json:"name"`
	Admin bool   `json:"admin"`
	// Allowed is asked again and again. The stream ends when it says no.
	Allowed func() bool `json:"-"`
}

// Stream sends all parts of the page, and each again whenever it changes, until the request ends.
func (l *Live) Stream(w http.ResponseWriter, r *http.Request, viewer Viewer) {
	shown := l.enter(r.Context())
	defer l.leave(shown)
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Accel-Buffering", "no") // or nginx would keep events until it has many
	pulse := time.NewTicker(client.Heartbeat)
	defer pulse.Stop()
	parts, seen := []part{{event: "viewer", data: encode(viewer)}}, uint64(0)
	for {
		newer, changed := shown.board.since(seen)
		if !viewer.Allowed() || send(w, append(parts, newer...)) != nil {
			return
		}
		if parts = nil; len(newer) > 0 {
			seen = newer[len(newer)-1].version
		}
		select {
		case <-changed:
		case <-pulse.C:
		case <-r.Context().Done():
			return
		}
	}
}

// send writes parts as events. Without any it writes a comment, which shows that the stream is alive.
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

func (l *Live) enter(ctx context.Context) *showing {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.now == nil {
		ctx, end := context.WithCancel(context.WithoutCancel(ctx))
		s := &showing{board: newBoard(), end: end}
		var log notable
		var broken brokenLinks
		// Trees and replications are asked for by themselves: they wait for agents, and must not keep back the news that one is gone.
		s.polls.Go(func() {
			poll(ctx, statusPause, func(ctx context.Context) { l.postStatus(ctx, s.board, &log, broken.now()) })
		})
		s.polls.Go(func() { poll(ctx, agentPause, func(ctx context.Context) { broken.see(l.source.Replications(ctx)) }) })
		s.polls.Go(func() { poll(ctx, agentPause, func(ctx context.Context) { l.postTree(ctx, s.board) }) })
		l.now = s
	}
	l.now.viewers++
	return l.now
}

// leave returns for the last viewer only when nothing is asked any more.
func (l *Live) leave(s *showing) {
	l.mu.Lock()
	s.viewers--
	last := s.viewers == 0
	if last {
		l.now = nil
	}
	l.mu.Unlock()
	if last {
		s.end()
		s.polls.Wait()
	}
}

const (
	statusPause = 500 * time.Millisecond
	agentPause  = 2 * time.Second
	// longestPause is for clusters so large that a look takes long.
	longestPause = 10 * time.Second
	// lookLimit is when the page says that the manager hangs.
	lookLimit = 5 * time.Second
)

var errHangs = fmt.Errorf("the manager has not answered within %v", lookLimit)

// poll looks again and again until ctx ends. It spends about a tenth of its time on that, or less.
func poll(ctx context.Context, pause time.Duration, look func(context.Context)) {
	for {
		began := time.Now()
		limited, cancel := context.WithTimeoutCause(ctx, lookLimit, errHangs)
		look(limited)
		cancel()
		select {
		case <-time.After(min(max(pause, 10*time.Since(began)), longestPause)):
		case <-ctx.Done():
			return
		}
	}
}
