package nodeagent

import (
	"bytes"
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

func TestAFenceFileOfFormat1IsReadAndWritten(t *testing.T) {
	want := fenceRecord{
		Format: 1, From: time.Date(2027, 1, 5, 12, 0, 0, 0, time.UTC),
		Arm: wire.Arm{
			Buckets: []string{"orders"}, After: 15 * time.Second,
			Nodes: []wire.DirectoryNode{{Name: "n0", Addr: "db0:11206"}, {Name: "n1", Addr: "db1:11206"}},
		},
		Fenced: map[string]fencedCopies{
			"orders": {Load: "load-A", Copies: map[uint16]workercmd.Stopped{7: {UUID: 12345, Topology: [][]string{{"n1", "n0"}}}}},
		},
	}
	log := slog.New(slog.DiscardHandler)
	assert.Equal(t, want, openFenceFile("testdata/format-1.fence", log).get())

	path := filepath.Join(t.TempDir(), "fence")
	file := openFenceFile(path, log)
	file.edit(func(r *fenceRecord) { *r = want })
	ended, end := context.WithCancel(t.Context())
	end()
	file.keepWriting(ended)
	assert.Equal(t, want, openFenceFile(path, log).get(), "the last change is written before the agent exits")
}

func TestAnUnreadableFenceFileIsReportedAndIgnored(t *testing.T) {
	for _, text := range []string{`{"format":1,"arm":{"buckets":["orders"]`, `{"format":2,"arm":{"buckets":["orders"]}}`} {
		path := filepath.Join(t.TempDir(), "fence")
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		var log bytes.Buffer
		assert.Equal(t, fenceRecord{Format: 1}, openFenceFile(path, slog.New(slog.NewTextHandler(&log, nil))).get())
		assert.Contains(t, log.String(), "fence_not_read")
	}
}
