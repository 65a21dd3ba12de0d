package nodeagent

import (
	"bytes"
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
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
			"orders": {
				Load: "load-A", Untouched: true,
				Copies: map[uint16]workercmd.Stopped{7: {UUID: 12345, Topology: [][]string{{"n1", "n0"}}}},
			},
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

func TestTheFileOnlyCallsCopiesUntouchedWhileTheAgentIsNotRunning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path, log := filepath.Join(t.TempDir(), "fence"), slog.New(slog.DiscardHandler)
		isStored := func() bool { return openFenceFile(path, log).get().Fenced["orders"].Untouched }
		for run := range 2 {
			file := openFenceFile(path, log)
			ctx, exit := context.WithCancel(t.Context())
			go file.keepWriting(ctx)
			if run == 0 {
				file.setFenced("orders", fencedCopies{Load: "load-A", Copies: map[uint16]workercmd.Stopped{7: {UUID: 1}}, Untouched: true})
			}
			synctest.Wait()
			assert.False(t, isStored(), "run %d", run)
			exit()
			synctest.Wait()
			assert.True(t, isStored(), "run %d", run)
		}
	})
}

func TestOnlyUntouchedCopiesThatAreLoadedAsTheyWereStoppedAreVouchedFor(t *testing.T) {
	dead := workercmd.Copy{State: mcbp.VBucketDead, UUID: 1}
	for name, c := range map[string]struct {
		untouched bool
		load      string
		loaded    workercmd.Copy
		want      string
	}{
		"after a restart":            {true, "load-B", dead, "load-A"},
		"without a restart":          {true, "load-A", dead, ""},
		"after an attempt to revive": {false, "load-B", dead, ""},
		"loaded as an active":        {true, "load-B", workercmd.Copy{State: mcbp.VBucketActive, UUID: 1}, ""},
		"loaded from an older fence": {true, "load-B", workercmd.Copy{State: mcbp.VBucketDead, UUID: 2}, ""},
	} {
		f := &fence{file: openFenceFile("", nil)}
		f.file.setFenced("orders", fencedCopies{Load: "load-A", Copies: map[uint16]workercmd.Stopped{7: {UUID: 1}}, Untouched: c.untouched})
		answer := workercmd.Copies{Load: c.load, Copies: map[uint16]workercmd.Copy{7: c.loaded}}
		assert.Equal(t, c.want, f.fencedLoad("orders", answer), name)
	}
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
