package engine

import (
	"encoding/json"
	"testing"

	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/test/support/wiretest"
)

// Managers and agents of neighbouring releases understand each other.
func TestEngineRequestsOfOlderReleasesCanBeDecoded(t *testing.T) {
	wiretest.Check(t, "../../../testdata/protocol/1/engine.txt", []wiretest.Message{
		wiretest.Of("request", Question{}),
		wiretest.Of("order", order[json.RawMessage]{Command: []byte(`{}`)}),
		wiretest.Of("login", login{}),
		wiretest.Of("state", state{}),
		wiretest.Of("page", page{}),
		wiretest.Of("usage", map[string]health.Usage{}),
		wiretest.Of("machine", health.Report{}),
		wiretest.Of("engine_trouble", health.Trouble{}),
		wiretest.Of("old_map", enginecmd.OldMapError{}),
	})
}
