package engine

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
)

// slowCompaction is an engine whose compaction takes five hours. Its counter grows until
// progressEnds, while clients never stop writing.
type slowCompaction struct {
	engineconn.KV
	progressEnds time.Time
}

func (slowCompaction) FileSize(context.Context, uint16) (uint64, error) { return 1, nil }
func (slowCompaction) Reset()                                           {}
func (slowCompaction) Close() error                                     { return nil }

func (slowCompaction) Compact(ctx context.Context, _ uint16, _ time.Time) error {
	select {
	case <-time.After(5 * time.Hour):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (c slowCompaction) Stats(_ context.Context, _ string, each func(key, value string)) error {
	each("ep_io_compaction_write_bytes", max(time.Until(c.progressEnds), 0).String())
	each("ep_io_total_write_bytes", time.Now().String())
	return nil
}

func TestACompactionOnlyTimesOutWithoutProgress(t *testing.T) {
	for name, c := range map[string]struct {
		progress, limit, takes time.Duration
		want                   error
	}{
		"it progresses to the end": {progress: 5 * time.Hour, takes: 5 * time.Hour},
		"it hangs at once":         {takes: 29 * time.Minute, want: context.DeadlineExceeded},
		"it hangs after two hours": {progress: 2 * time.Hour, takes: 2*time.Hour + 29*time.Minute, want: context.DeadlineExceeded},
		"the manager sets a deadline": {
			progress: 5 * time.Hour, limit: 40 * time.Minute, takes: 40*time.Minute - answerMargin, want: context.DeadlineExceeded,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				b := &agent{engine: New(Options{Dial: func(string, string) (engineconn.KV, error) {
					return slowCompaction{progressEnds: began.Add(c.progress)}, nil
				}})}
				defer func() { require.NoError(t, b.engine.Close()) }()
				_, err := enginecmd.Ask(t.Context(), Send(b.call), c.limit, "n1", "orders", enginecmd.Compact{VB: 1})
				assert.Equal(t, c.takes, time.Since(began))
				if c.want == nil {
					require.NoError(t, err)
				} else {
					require.ErrorContains(t, err, c.want.Error())
				}
			})
		})
	}
}
