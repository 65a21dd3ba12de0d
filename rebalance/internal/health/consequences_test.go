package health_test

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/internal/health"
)

func TestOnlyTheConsequencesOfADeadNodeAreNoWarnings(t *testing.T) {
	var text strings.Builder
	log := health.Quiet(slog.New(slog.NewTextHandler(&text, &slog.HandlerOptions{Level: slog.LevelWarn})), func(node string) bool { return node == "dead" })
	log.Warn("map_not_published", "node", "dead")
	log.With("consumer", "dead").Warn("link_gave_up", "producer", "n0")
	assert.Empty(t, text.String())
	log.Warn("map_not_published", "node", "n0")
	log.Warn("node_changed", "node", "dead")
	assert.Equal(t, 2, strings.Count(text.String(), "level=WARN"))
}
