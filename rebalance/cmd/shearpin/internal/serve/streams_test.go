package serve

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
)

// A stream sends something even when nothing happens, so that a client can tell a waiting rebalance
// from a hanging manager.
func TestAnIdleStreamRepeatsItsLastUpdate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFollower(nil)
		ctx, cancel := context.WithCancel(t.Context())
		answer := httptest.NewRecorder()
		request := httptest.NewRequestWithContext(ctx, http.MethodGet, "/", nil)
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			f.stream(answer, request)
		}()
		actortest.Elapse(client.Heartbeat / 2)
		assert.Empty(t, answer.Body.String(), "nothing has happened yet")
		f.publish(client.Update{Progress: &rebalance.Progress{MovesPlanned: 7}})
		actortest.Elapse(3 * client.Heartbeat)
		cancel()
		<-ended
		assert.Equal(t, "no", answer.Header().Get("X-Accel-Buffering"), "nginx would hold the lines back")
		lines := strings.Split(strings.TrimSpace(answer.Body.String()), "\n")
		require.Len(t, lines, 4, "once when it happened, and at each heartbeat")
		for _, line := range lines {
			assert.Contains(t, line, `"moves_planned":7`)
		}
	})
}

// This problem makes the client ask the next leader, whereas a failed report would be final.
func TestALostStoreEndsTheStreamWithNotLeader(t *testing.T) {
	f := newFollower(nil)
	f.end(&rebalance.Report{Outcome: rebalance.Failed}, nil, true)
	last, _ := f.latest()
	assert.Nil(t, last.Report)
	assert.Equal(t, client.CodeNotLeader, last.Problem.Code)
}
