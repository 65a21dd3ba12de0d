package page

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// How the page shows its stream is tested in a browser, in the module test/web. A bubble fails if a
// goroutine is left over.

// manager is a source whose name can change, and whose tree hangs.
type manager struct {
	name  atomic.Value
	asked atomic.Int64
}

func (m *manager) live() *Live {
	m.name.Store("first")
	return NewLive(Source{
		Status: func(context.Context) (s client.Status, err error) {
			m.asked.Add(1)
			s.Cluster.Name, s.Buckets = m.name.Load().(string), []cluster.BucketStatus{{Name: "orders"}}
			return s, nil
		},
		Tree:         func(ctx context.Context) (client.Process, error) { <-ctx.Done(); return client.Process{}, ctx.Err() },
		Map:          func(context.Context, string) (vbmap.Map, error) { return vbmap.Map{{"b", "a"}, {"a", ""}}, nil },
		Replications: func(context.Context) []cluster.ReplicationRecord { return nil },
		EventLog:     func(context.Context, uint64) ([]cluster.LoggedEvent, error) { return nil, nil },
	})
}

// browser reads a stream, unless it is stalled.
type browser struct {
	*httptest.ResponseRecorder
	stalled chan struct{}

	mu   sync.Mutex
	text strings.Builder
}

func (b *browser) Write(p []byte) (int, error) {
	if b.stalled != nil {
		<-b.stalled
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

// read returns the updates received since the last call.
func (b *browser) read() string {
	synctest.Wait()
	b.mu.Lock()
	defer b.mu.Unlock()
	defer b.text.Reset()
	return b.text.String()
}

func watch(ctx context.Context, l *Live, stalled chan struct{}) *browser {
	b := &browser{ResponseRecorder: httptest.NewRecorder(), stalled: stalled}
	go l.Stream(b, httptest.NewRequestWithContext(ctx, http.MethodGet, "/", nil), Viewer{Allowed: func() bool { return true }})
	return b
}

func TestUnchangedDataIsNotResent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m manager
		b := watch(t.Context(), m.live(), nil)
		first := b.read()
		assert.Contains(t, first, `"name":"first"`, "it does not wait for the tree")
		assert.Contains(t, first,
			"event: map\n"+`data: {"bucket":"orders","nodes":["b","a"],"width":2,"copies":[0,1,1,-1],"held":[]}`+"\n\n")
		<-time.After(client.Heartbeat)
		assert.Equal(t, ":\n\n", b.read())
		m.name.Store("second")
		<-time.After(statusInterval)
		assert.Regexp(t, `^event: status\ndata: .*"second".*\n\n$`, b.read())
		<-time.After(pollTimeout)
		assert.Contains(t, b.read(), "event: tree\n"+`data: {"error":"the manager has not answered within 5s"}`)
	})
}

func TestViewersShareTheirPolls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m manager
		live := m.live()
		ctx, leave := context.WithCancel(t.Context())
		for range 20 {
			watch(ctx, live, nil)
		}
		<-time.After(10*statusInterval + time.Millisecond)
		assert.EqualValues(t, 11, m.asked.Load())
		leave()
		<-time.After(time.Hour)
		assert.EqualValues(t, 11, m.asked.Load(), "nobody is looking")

		m.name.Store("second")
		assert.NotContains(t, watch(t.Context(), live, nil).read(), "first", "the next viewer sees nothing old")
	})
}

func TestSlowViewerSkipsUpdatesWithoutBlockingOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m manager
		live, stalled := m.live(), make(chan struct{})
		slow, quick := watch(t.Context(), live, stalled), watch(t.Context(), live, nil)
		for _, name := range []string{"second", "third"} {
			synctest.Wait()
			m.name.Store(name)
			<-time.After(statusInterval)
			assert.Contains(t, quick.read(), name)
		}
		close(stalled)
		text := slow.read()
		assert.Contains(t, text, "third")
		assert.NotContains(t, text, "second")
	})
}

func TestStartingReplicationIsNotShownAsBroken(t *testing.T) {
	var links brokenLinks
	poll := func(state string, err error) int {
		links.update([]cluster.ReplicationRecord{{Status: dcp.ReplicationStatus{State: state, LastError: err}}})
		return len(links.latest())
	}
	assert.Equal(t, []int{0, 1, 0, 1}, []int{poll("starting", nil), poll("connecting", nil), poll("up", nil), poll("down", io.EOF)})
}

func TestRecentMovesAndCrashesAreBounded(t *testing.T) {
	var r Recent // it has missed the start, as with a rebalance that a new manager continues
	at := func(ms int) time.Time { return time.UnixMilli(int64(ms)) }
	for vb := range 1000 {
		r.RecordEvent(cluster.MoveStepped{VB: uint16(vb), From: "a", To: "a", Build: []string{"c"}, Step: cluster.StepReplica, At: at(vb)})
		r.RecordEvent(cluster.MoveStepped{VB: uint16(vb), Previous: cluster.StepReplica, Step: cluster.StepStream, At: at(vb + 1)})
		if vb >= 100 {
			r.RecordEvent(cluster.MoveEnded{VB: uint16(vb), At: at(vb + 2)})
		}
		r.RecordReplication(dcp.ReplicationCrashed{Reason: errors.New("gone"), At: at(vb)})
	}
	line := r.timeline(at(5000))
	require.Len(t, line.Moves, shownMoving+shownMoved)
	assert.Equal(t, move{From: "a", To: "c", Steps: []step{{cluster.StepReplica, 0}, {cluster.StepStream, 1}}}, line.Moves[0],
		"the oldest stays in sight")
	assert.Equal(t, timeline{line.Moves, 5000, 100 - shownMoving}, line)
	require.Len(t, r.lastCrashes(), shownCrashes)
	assert.Equal(t, at(999), r.lastCrashes()[0].At)

	r.RecordEvent(cluster.RebalanceEnded{Report: cluster.Report{Ended: at(6000)}})
	r.RecordEvent(cluster.MoveStepped{VB: 1001, Step: cluster.StepReplica, At: at(6001)})
	line = r.timeline(at(9000))
	assert.Equal(t, timeline{line.Moves, 6000, 0}, line, "nothing is under way any more")
	assert.True(t, line.Moves[0].Unfinished)

	var log notableEvents
	for seq := range uint64(1000) {
		log.add([]cluster.LoggedEvent{
			{Seq: 2*seq + 1, Type: "audit", At: at(int(seq))}, {Seq: 2*seq + 2, Type: "vbucketMoveDone", HasVB: true},
		})
	}
	require.Len(t, log.events, shownEvents)
	assert.Equal(t, []any{at(999), uint64(2000)}, []any{log.events[shownEvents-1].At, log.last})
}
