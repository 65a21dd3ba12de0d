package nodeagent

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
)

// A manager relies on the end of a session that it can no longer keep.
func TestALateHeartbeatDoesNotExtendASession(t *testing.T) {
	withAgent(t, "", func(t *testing.T, a *testAgent) {
		m := a.manager("m1", 1)
		m.leads(3)
		answer, err := m.ask(wire.BeatRequest, wire.Beat{LeaseMS: 5000})
		require.NoError(t, err)
		var report wire.Report
		require.NoError(t, json.Unmarshal(answer.Value, &report))
		late := wire.Beat{LeaseMS: 5000, UntilMS: report.ClockMS + 5000}
		actortest.Elapse(4 * time.Second) // on its way
		_, err = m.ask(wire.BeatRequest, late)
		require.NoError(t, err)
		require.NoError(t, m.command(activate(3, 7)))
		actortest.Elapse(time.Second + time.Millisecond)
		require.ErrorAs(t, m.command(activate(3, 7)), new(*wire.NoSession))
	})
}
