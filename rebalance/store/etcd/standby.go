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

// Fitness runs the application's check of whether this manager can act as the leader,
// [Options.Fitness]. It returns nil if there is no such check. An error can make the leader step
// down sooner: see [store.Shared].
func (s *Store) Fitness() error { return s.options.Fitness() }

// Managers returns [Profile].Managers, the number of managers that the cluster should have.
//
// The leader uses it to notice that a manager is absent.
func (s *Store) Managers() int { return s.options.Profile().Managers }

// URLs returns this manager's own URL, from [Options].URL, and the URLs of all managers that the
// cluster should have, from [Profile].URLs.
func (s *Store) URLs() (own string, all []string) { return s.options.URL, s.options.Profile().URLs }

// announcement is a standby's key in etcd.
type announcement struct {
	key    string
	lease  int64
	stored *Standby // nil until it is stored in etcd
}

// announce writes a key to etcd that tells the leader that this manager is running. Until that has
// succeeded, the leader reports the manager as missing.
//
// The key's prefix is standbysKey for a standby. It is straysKey for a retired manager, which may
// never lead, but which the leader should report if it is still running.
func (w *waiter) announce(ctx context.Context, under string, profile Profile, unfit error) {
	a, standby := &w.announcement, Standby{Name: w.Name, URL: w.URL}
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

// storeAnnouncement maintains the etcd key that shows that this standby is running. It renews the
// key's lease, or gets a new lease if there is no valid one. It only writes the key if the key is
// new or its value has changed.
//
// On slow disks, getting a lease and writing the key can together take longer than the lease lasts.
// So the lease is renewed after each of those two steps.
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
