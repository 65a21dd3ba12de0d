package health_test

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/internal/health"
)

func TestAReplicationThatGivesUpOnADeadNodeLogsNoWarning(t *testing.T) {
	var text strings.Builder
	log := health.ReplicationLog(slog.New(slog.NewTextHandler(&text, &slog.HandlerOptions{Level: slog.LevelWarn})),
		func(node string) bool { return node == "dead" })
	log.With("consumer", "n0").Warn("link_gave_up", "producer", "dead")
	log.With("consumer", "dead").Warn("link_gave_up", "producer", "n0")
	assert.Empty(t, text.String())
	log.With("consumer", "n1").Warn("link_gave_up", "producer", "n0")
	log.Warn("foreign_connection", "producer", "dead")
	assert.Equal(t, 2, strings.Count(text.String(), "level=WARN"))
}
