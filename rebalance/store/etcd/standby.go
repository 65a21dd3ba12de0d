package etcd

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/shearpin/shearpin/rebalance/store"
)

// Standby is a manager that is waiting to become the leader.
type Standby = store.Standby

var _ store.Shared = (*Store)(nil)

const (
	// maxStandbys bounds the answer of [Store.Standbys].
	maxStandbys = 32
	// unfitDelay is how long an unfit standby waits for another standby to become the leader,
	// before it tries itself.
	unfitDelay = 3 * time.Second
)

// Standbys lists the managers that are waiting for this store. A standby that has died stays in the
// list for another 5 s.
func (s *Store) Standbys(ctx context.Context) ([]Standby, error) {
	return s.readAnnouncements(ctx, standbysKey, afterStandbys)
}

func (s *Store) readAnnouncements(ctx context.Context, from, before string) (all []Standby, err error) {
	err = s.timeouts.run(ctx, func(ctx context.Context) error {
		found, err := s.calls.Read(ctx, s.prefix+from, s.prefix+before, maxStandbys)
		for _, one := range found {
			var standby Standby
			if json.Unmarshal([]byte(one.value), &standby) == nil { // otherwise another program wrote the key
				all = append(all, standby)
			}
		}
		return err
	})
	return all, err
}

// Fitness returns the result of [Options.Fitness], or nil if that isn't set. The leader uses it
// when it can't reach any agent, to decide how soon to step down in favour of a standby: see
// [store.Shared]. If it has never reached an agent, it steps down sooner if Fitness returns an
// error.
func (s *Store) Fitness() error { return s.options.Fitness() }

// Managers returns [Profile].Managers, the number of managers that the cluster should have.
//
// While fewer are running, the leader refuses to store the first bucket setting that needs
// [store.Buckets.RequireBucketSettings]. That would lock releases before 0.8 out of the store, and
// a missing manager may still run such a release.
func (s *Store) Managers() int { return s.options.Profile().Managers }

// URLs returns this manager's [Options].URL, and [Profile].URLs.
func (s *Store) URLs() (own string, all []string) { return s.options.URL, s.options.Profile().URLs }

// announcement is a standby's key in etcd.
type announcement struct {
	key    string
	lease  int64
	stored *Standby // nil until it is stored in etcd
}

// announce registers this manager in etcd as a standby. Until that has succeeded, the leader
// reports the standby as missing. The argument under is the prefix of the key to write:
// standbysKey, or straysKey if this manager is retired.
func (w *waiter) announce(ctx context.Context, under string, profile Profile, unfit error) {
	a, standby := &w.announcement, Standby{Name: w.Name, URL: w.URL, BucketKinds: true, BucketSettings: true}
	standby.ID, standby.Settings, standby.Expiring = profile.ID, profile.Settings, profile.Expiring
	if !strings.HasPrefix(a.key, w.Prefix+under) {
		w.withdraw(ctx)
	}
	if unfit != nil {
		standby.Unfit = unfit.Error()
	}
	if err := w.storeAnnouncement(ctx, under, standby); err != nil {
		w.Log.Debug("standby_not_announced", "err", err)
	}
}

// storeAnnouncement writes the key that announces this standby, if its content has changed, and
// keeps the key's lease alive. If there is no lease yet, or it has expired, it gets a new one.
//
// It renews the lease both after getting it and after writing the key. If etcd's disks are slow,
// those two requests together can take longer than the lease lasts.
func (w *waiter) storeAnnouncement(ctx context.Context, under string, standby Standby) error {
	a := &w.announcement
	renew := func(ctx context.Context) error { return w.calls.KeepAliveOnce(ctx, a.lease) }
	err := rpctypes.ErrLeaseNotFound
	if a.lease != 0 {
		err = w.timeouts.runRenewal(ctx, renew)
	}
	if errors.Is(err, rpctypes.ErrLeaseNotFound) {
		*a = announcement{key: w.Prefix + under + rand.Text()}
		err = w.timeouts.run(ctx, func(ctx context.Context) (err error) {
			if a.lease, err = w.calls.Grant(ctx, leaseTime); err != nil {
				return err
			}
			return renew(ctx)
		})
	}
	if err != nil || (a.stored != nil && *a.stored == standby) {
		return err
	}
	value, err := json.Marshal(standby)
	if err != nil {
		return err
	}
	return w.timeouts.run(ctx, func(ctx context.Context) error {
		if _, _, err := w.calls.Write(ctx, nil, []change{{pair: pair{a.key, string(value)}, lease: a.lease}}); err != nil {
			return err
		}
		a.stored = &standby
		return renew(ctx)
	})
}

// withdraw removes the announcement. If that fails, its lease expires by itself.
func (w *waiter) withdraw(ctx context.Context) {
	if lease := w.announcement.lease; lease != 0 {
		w.announcement = announcement{}
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), callTimeout)
		defer cancel()
		_ = w.calls.Revoke(ctx, lease)
	}
}
