package nodes

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// fullStore refuses all writes.
type fullStore struct{ store.Store }

func (fullStore) CompareAndSet(context.Context, string, []byte, uint64) (uint64, error) {
	return 0, errors.New("the disk is full")
}

func TestFailuresToStoreAKindAndToSetAQuotaAreLoggedSeparately(t *testing.T) {
	for name, quotaErr := range map[string]error{"the quota is set": nil, "the quota is refused": errors.New("refused")} {
		t.Run(name, func(t *testing.T) {
			memory := store.NewMemory()
			buckets, err := store.NewBuckets(t.Context(), memory)
			require.NoError(t, err)
			_, err = buckets.Create(t.Context(), store.BucketDoc{
				Name: "orders", UUID: "u", VBuckets: 1, Servers: []string{"n0"}, Map: vbmap.Map{{"n0"}},
			})
			require.NoError(t, err)
			send := func(_ context.Context, _, _ string, o enginecmd.Order) error {
				if _, sets := o.Command.(enginecmd.SetQuota); sets {
					return quotaErr
				}
				return json.Unmarshal([]byte(`[["ep_bucket_type","persistent"],["ep_backend","magma"]]`), o.Answer)
			}
			n := New(Options{Store: memory, Buckets: buckets, Limits: &cluster.Limits{Query: time.Minute}}, send)
			require.NoError(t, n.Creator.SaveConfig(t.Context(), cluster.BucketConfig{Name: "orders"}))
			n.Staleness.Trust("orders", "n0")
			n.Creator.store = fullStore{memory}

			var log strings.Builder
			watch := &nodeWatch{watcher: n.Watcher(nil, nil, nil, nil).(*watcher), bucketOn: bucketOn{"orders", "n0"}}
			watch.log = slog.New(slog.NewTextHandler(&log, nil))
			lost := make(chan struct{})
			close(lost)
			watch.whileConnected(t.Context(), lost)

			assert.Contains(t, log.String(), `msg=bucket_kind_not_learned err="the disk is full"`)
			if quotaErr == nil {
				assert.NotContains(t, log.String(), "quota_not_set")
			} else {
				assert.Contains(t, log.String(), "msg=quota_not_set err=refused\n")
			}
		})
	}
}
