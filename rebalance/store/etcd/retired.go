package etcd

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// The manager of a replaced machine still has a valid login for etcd, and an outdated
// configuration. So the other managers record its ID in etcd, where it finds out that it must not
// lead. This guards against a machine that starts by accident, not against a stolen key.

// Profile is what a manager tells the other managers.
type Profile struct {
	// ID distinguishes the manager from a successor with the same name and address. It must stay
	// the same when the manager restarts. A manager without an ID can't be retired.
	ID string
	// Retired are the IDs of managers that must never lead again. etcd keeps every ID that any
	// manager has ever listed.
	Retired []string
	// Settings becomes [Standby].Settings. It must contain no secret.
	Settings string
}

// ErrRetired means that another manager has listed this one in [Profile].Retired.
var ErrRetired = errors.New("this manager must not lead, because its machine was retired")

const (
	// maxRetired bounds the IDs that are read from etcd.
	maxRetired = 4096
	// retirementInterval is the interval at which the leader checks whether it has been retired.
	retirementInterval = 2 * time.Second
)

// RetiredManagers lists the retired managers that are running. They are not among [Store.Standbys].
func (s *Store) RetiredManagers(ctx context.Context) ([]Standby, error) {
	return s.readAnnouncements(ctx, straysKey, afterStrays)
}

// syncRetired returns [ErrRetired] if this manager is retired. Otherwise it records the retired IDs
// that etcd lacks, as it does after it has lost its data.
func (o *Options) syncRetired(ctx context.Context, c calls, profile Profile) error {
	if profile.ID == "" && len(profile.Retired) == 0 {
		return nil
	}
	return withTimeout(ctx, func(ctx context.Context) error {
		recorded, err := c.Read(ctx, o.Prefix+retiredKey, o.Prefix+afterRetired, maxRetired)
		if err != nil {
			return err
		}
		record := func(id string) pair { return pair{o.Prefix + retiredKey + id, "retired"} }
		if slices.Contains(recorded, record(profile.ID)) {
			return ErrRetired
		}
		for _, id := range profile.Retired {
			// If the managers share an ID, recording it would leave none that could lead.
			if id == "" || id == profile.ID || slices.Contains(recorded, record(id)) {
				continue
			}
			if _, _, err := c.Write(ctx, nil, []change{{pair: record(id)}}); err != nil {
				o.Log.Debug("retirement_not_recorded", "err", err) // the next poll tries again
				break
			}
		}
		return nil
	})
}

// watchRetirement gives up the store if this manager is retired while it leads. The lease's
// renewals deal with any failure of etcd.
func (s *Store) watchRetirement() {
	for timing.Sleep(s.ctx, retirementInterval) {
		if err := s.options.syncRetired(s.ctx, s.calls, s.options.Profile()); errors.Is(err, ErrRetired) {
			_ = s.lose(err) // Err returns it
		}
	}
}
