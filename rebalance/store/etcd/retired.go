package etcd

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// The manager on a replaced machine still has valid etcd credentials, but an outdated
// configuration. So the other managers record its ID in etcd as retired, and a manager that finds
// its own ID there refuses to lead. This guards against a machine that is started by accident, not
// against a stolen key.

// Profile is the information that a manager advertises to the other managers.
type Profile struct {
	// ID identifies the manager, so that it can be barred from leading by listing it in Retired. A
	// replacement machine may have the same name and address, but has a different ID. The ID must
	// stay the same when the manager restarts. A manager without an ID can't be retired.
	ID string
	// Retired are the IDs of managers that must never lead again. etcd keeps every ID that any
	// manager has ever listed.
	Retired []string
	// Settings is a summary of the manager's configuration. While the manager is a standby, it is
	// published as [Standby].Settings, for the leader to compare with its own. It must contain no
	// secret.
	Settings string
	// Managers is the number of managers that the cluster should have, or 0 if that is unknown.
	Managers int
	// URLs are the URLs of all managers that the cluster should have, if they are known.
	//
	// They tell the leader which machine a missing manager belongs on. That matters when a machine
	// asks for permission to shut down while a manager is missing. If the missing manager is the
	// machine's own, the leader can still agree, because no further manager is lost.
	URLs []string
	// Expiring describes the manager's certificates that expire soon. While the manager is a
	// standby, it is published as [Standby].Expiring, for the leader to report.
	Expiring string
}

// ErrRetired means that another manager has listed this one in [Profile].Retired.
var ErrRetired = errors.New("this manager must not lead, because its machine was retired")

const (
	// maxRetired is the most IDs of retired managers that are read from etcd.
	maxRetired = 4096
	// retirementInterval is the interval at which the leader checks whether it has been retired.
	retirementInterval = 2 * time.Second
)

// RetiredManagers lists the retired managers that are running. They are not among [Store.Standbys].
func (s *Store) RetiredManagers(ctx context.Context) ([]Standby, error) {
	return s.readAnnouncements(ctx, straysKey, afterStrays)
}

// syncRetired reads etcd's list of retired managers, which must never lead again. It returns
// [ErrRetired] if this manager is on the list. Otherwise it adds any IDs from [Profile].Retired
// that the list lacks, for example because etcd has lost its data.
func (o *Options) syncRetired(ctx context.Context, c calls, t *timeouts, profile Profile) error {
	if profile.ID == "" && len(profile.Retired) == 0 {
		return nil
	}
	return t.run(ctx, func(ctx context.Context) error {
		recorded, err := c.Read(ctx, o.Prefix+retiredKey, o.Prefix+afterRetired, maxRetired)
		if err != nil {
			return err
		}
		record := func(id string) pair { return pair{o.Prefix + retiredKey + id, "retired"} }
		if slices.Contains(recorded, record(profile.ID)) {
			return ErrRetired
		}
		for _, id := range profile.Retired {
			// Skip our own ID, even if the profile lists it as retired. All managers might have
			// that same ID, and then none of them could lead.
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

// watchRetirement runs while this manager is the leader. It periodically checks whether the manager
// has been retired, and if so gives up the lease. It ignores errors from etcd, because the
// goroutine that renews the lease deals with outages.
func (s *Store) watchRetirement() {
	for timing.Sleep(s.ctx, retirementInterval) {
		if err := s.options.syncRetired(s.ctx, s.calls, s.timeouts, s.options.Profile()); errors.Is(err, ErrRetired) {
			_ = s.lose(err) // Err returns it
		}
	}
}
