package trace_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/trace"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// syncBuffer lets a test read what was written while the trace continues.
type syncBuffer struct {
	mu     sync.Mutex
	buf    bytes.Buffer
	fail   error
	closed bool
}

func (b *syncBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.fail != nil {
		return 0, b.fail
	}
	return b.buf.Write(p)
}

func (b *syncBuffer) Close() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closed = true
	return nil
}

func (b *syncBuffer) lines(t *testing.T) []map[string]any {
	b.mu.Lock()
	defer b.mu.Unlock()
	var out []map[string]any
	for line := range strings.Lines(b.buf.String()) {
		var m map[string]any
		d := json.NewDecoder(strings.NewReader(line))
		d.UseNumber()
		require.NoError(t, d.Decode(&m), "line %q", line)
		out = append(out, m)
	}
	return out
}

func TestALineHasTimestampComponentEventAndAttributes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b syncBuffer
		tr := trace.New(&b, time.Now())
		log := slog.New(tr.Handler()).With("part", "node")
		actortest.Elapse(1500 * time.Nanosecond)
		log.Info("fault_injected", "vb", 17, "add_opaque", mcbp.Opaque{0xff, 0, 0x11, 0xff}, "code", mcbp.EndStateChanged,
			"err", errors.New("broken"), "link", slog.GroupValue(slog.String("producer", "n0")))
		require.NoError(t, tr.Close())
		assert.True(t, b.closed)

		assert.Equal(t, []map[string]any{{
			"t_ns":       json.Number("1500"),
			"level":      "INFO",
			"event":      "fault_injected",
			"part":       "node",
			"vb":         json.Number("17"),
			"add_opaque": "ff0011ff",
			"code":       "state changed",
			"err":        "broken",
			"link":       map[string]any{"producer": "n0"},
		}}, b.lines(t))
	})
}

func TestLineStartsWithTimestamp(t *testing.T) {
	var b syncBuffer
	tr := trace.New(&b, time.Now())
	slog.New(tr.Handler()).Debug("step")
	require.NoError(t, tr.Close())
	assert.Regexp(t, `^\{"t_ns":\d+,"level":"DEBUG","event":"step"\}\n$`, b.buf.String())
}

func TestAttributesNamedLikeBuiltInKeysArePreserved(t *testing.T) {
	var b syncBuffer
	tr := trace.New(&b, time.Now())
	slog.New(tr.Handler()).WithGroup("g").Info("event", "time", "noon", "msg", "hello")
	require.NoError(t, tr.Close())
	assert.Equal(t, map[string]any{"time": "noon", "msg": "hello"}, b.lines(t)[0]["g"])
}

func TestBufferedLinesReachTheFileWithoutClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b syncBuffer
		tr := trace.New(&b, time.Now())
		slog.New(tr.Handler()).Info("first")
		assert.Empty(t, b.lines(t), "a line costs no system call")
		actortest.Elapse(time.Second)
		assert.Len(t, b.lines(t), 1)
		require.NoError(t, tr.Close())
	})
}

func TestManyGoroutinesWriteWholeLines(t *testing.T) {
	var b syncBuffer
	tr := trace.New(&b, time.Now())
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			log := slog.New(tr.Handler())
			for i := range 500 {
				log.Info("tick", "i", i, "pad", strings.Repeat("x", i%200))
			}
		})
	}
	wg.Wait()
	require.NoError(t, tr.Close())
	assert.Len(t, b.lines(t), 4_000)
}

func TestTheFirstWriteErrorIsRecordedWithoutFailingCallers(t *testing.T) {
	b := syncBuffer{fail: errors.New("disk full")}
	tr := trace.New(&b, time.Now())
	log := slog.New(tr.Handler())
	for range 10_000 {
		log.Info("filler", "pad", strings.Repeat("x", 100))
	}
	assert.ErrorIs(t, tr.Close(), b.fail)
	log.Info("after the end")
	assert.ErrorIs(t, tr.Close(), b.fail, "closing twice is harmless")
	assert.True(t, b.closed)
}
