package nodeagent

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// openExchange is a manager's end of an exchange. It keeps the agent's writes apart.
type openExchange struct {
	*httptest.ResponseRecorder
	t      *testing.T
	orders *io.PipeWriter
	writes chan string
}

func (e *openExchange) Write(p []byte) (int, error) {
	e.writes <- string(p)
	return len(p), nil
}

func (m *manager) openExchange() *openExchange {
	body, orders := io.Pipe()
	e := &openExchange{httptest.NewRecorder(), m.t, orders, make(chan string, 100)}
	go m.server.ServeHTTP(e, httptest.NewRequestWithContext(m.t.Context(), http.MethodPost, "/v1/exchange", body))
	require.NoError(m.t, json.NewEncoder(orders).Encode(m.request))
	e.takeWrites()
	return e
}

func (e *openExchange) order(id string, c workercmd.Command) {
	name, args, err := wire.EncodeCommand(c)
	require.NoError(e.t, err)
	require.NoError(e.t,
		json.NewEncoder(e.orders).Encode(wire.Order{Name: name, ID: id, Bucket: "orders", Args: args}))
	synctest.Wait()
}

// takeWrites describes each write since the last call, by the kinds of its events and the IDs of
// its answers.
func (e *openExchange) takeWrites() (writes []string) {
	synctest.Wait()
	for range len(e.writes) {
		var parts []string
		for line := range strings.Lines(strings.TrimSpace(<-e.writes)) {
			var event wire.Event
			if json.Unmarshal([]byte(line), &event) != nil {
				event.Kind, _, _ = strings.Cut(line, " ")
			}
			parts = append(parts, event.Kind)
		}
		writes = append(writes, strings.Join(parts, " "))
	}
	return writes
}

func TestResponsesAreBatchedUnlessUrgent(t *testing.T) {
	withAgent(t, "", func(t *testing.T, a *testAgent) {
		m := a.manager("m1", 1)
		m.leads(3)
		e := m.openExchange()
		defer e.orders.Close()
		a.engine.slow[0] = make(chan struct{})

		e.order("alone", activate(3, 1))
		assert.Equal(t, []string{"state_set alone"}, e.takeWrites())

		e.order("slow", activate(3, 0))
		e.order("a", activate(3, 1))
		e.order("b", activate(3, 2))
		assert.Empty(t, e.takeWrites())
		actortest.Elapse(linger)
		assert.Equal(t, []string{"state_set state_set a b"}, e.takeWrites(), "a slow order holds the others up only briefly")

		e.order("takeover", workercmd.Takeover{VB: 1})
		assert.Equal(t, []string{"takeover"}, e.takeWrites())
		a.events.Publish(dcp.ReplicationCrashed{Reason: io.EOF})
		assert.Equal(t, []string{"replication_crashed"}, e.takeWrites())

		e.order("c", activate(3, 1))
		close(a.engine.slow[0])
		assert.Equal(t, []string{"state_set state_set c slow"}, e.takeWrites())

		require.NoError(t, m.command(activate(3, 1)))
		assert.Equal(t, []string{"state_set"}, e.takeWrites(), "an answer outside the exchange needs its events too")
	})
}

// The agent only keeps its latest events, so a command that sets many states must not hold all of
// them back.
func TestEventBacklogIsFlushedBeforeCommandCompletes(t *testing.T) {
	withAgent(t, "", func(t *testing.T, a *testAgent) {
		m := a.manager("m1", 1)
		m.leads(3)
		e := m.openExchange()
		defer e.orders.Close()
		for vb := range uint16(eventsAtOnce) {
			a.server.StateSet("orders", "n1", workercmd.CopyState{VB: vb})
		}
		assert.Equal(t, eventsAtOnce, strings.Count(fmt.Sprint(e.takeWrites()), "state_set"))
	})
}
