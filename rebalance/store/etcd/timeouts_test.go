package etcd

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// slowDisk delays the calls that wait for etcd's log. As in etcd, reads do so too, and a change is
// applied even if its caller has given up.
type slowDisk struct {
	*link
	fsync *atomic.Int64
}

func (s slowDisk) sync(ctx context.Context, err error) error {
	if !timing.Sleep(ctx, time.Duration(s.fsync.Load())) {
		return ctx.Err()
	}
	return err
}

func (s slowDisk) Read(ctx context.Context, from, before string, limit int) ([]pair, error) {
	if err := s.sync(ctx, nil); err != nil {
		return nil, err
	}
	return s.link.Read(ctx, from, before, limit)
}

func (s slowDisk) Write(ctx context.Context, conditions []pair, changes []change) (bool, []string, error) {
	held, found, err := s.link.Write(ctx, conditions, changes)
	if err := s.sync(ctx, err); err != nil {
		return false, nil, err
	}
	return held, found, nil
}

func (s slowDisk) Grant(ctx context.Context, life time.Duration) (int64, error) {
	id, err := s.link.Grant(ctx, life)
	if err := s.sync(ctx, err); err != nil {
		return 0, err
	}
	return id, nil
}

func (s slowDisk) Revoke(ctx context.Context, id int64) error {
	return s.sync(ctx, s.link.Revoke(ctx, id))
}

func TestManagersLeadOnASlowDiskWithTheSameSafetyMargin(t *testing.T) {
	for _, delay := range []time.Duration{1100 * time.Millisecond, 2500 * time.Millisecond} {
		t.Run(delay.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				etcd := newFakeEtcd()
				var fsync atomic.Int64
				l := &link{fakeEtcd: etcd}
				first := <-start(t, slowDisk{l, &fsync}, "m1", true).opened
				defer first.Close()
				fsync.Store(int64(delay))
				second := start(t, slowDisk{&link{fakeEtcd: etcd}, &fsync}, "m2", false)
				for i := range 5 {
					actortest.Elapse(45 * time.Second)
					require.NoError(t, put(t, first, "key", fmt.Sprint(i)))
				}
				standbys, err := first.Standbys(t.Context())
				require.NoError(t, err)
				assert.Len(t, standbys, 1)

				l.set(func() { l.cut = true })
				<-first.Lost()
				etcd.edit(func() { assert.GreaterOrEqual(t, time.Until(etcd.leases[first.id]), time.Second) })
				actortest.Elapse(30 * time.Second)
				require.Len(t, second.opened, 1)
				next := <-second.opened
				defer next.Close()
				assert.Equal(t, map[string]string{"key": "4"}, content(t, next))
				require.NoError(t, put(t, next, "key", "5"))
			})
		})
	}
}

func TestAClosedStorePromisesNoTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := lead(t, &link{fakeEtcd: newFakeEtcd()}, "m1")
		require.NoError(t, s.Close())
		assert.False(t, s.Until().After(time.Now()))
		assert.False(t, isLost(s))
	})
}
