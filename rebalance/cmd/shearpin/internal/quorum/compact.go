package quorum

import (
	"context"
	"errors"
	"fmt"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/shearpin/shearpin/rebalance/store/etcd"
)

// Compact frees space in etcd, and clears the alarms that block writes for lack of space. Alarms
// about corruption stay. Members are defragmented one at a time, because a member serves no
// requests meanwhile.
func Compact(ctx context.Context, o etcd.Options, report func(text string)) error {
	members, endpoints, err := survey(ctx, o)
	if err != nil {
		return err
	}
	var working string
	for _, m := range members {
		if !m.Works {
			report(fmt.Sprintf("skipped %s; repeat this command when that member is up", m.URL))
			continue
		}
		working = endpoints[m.ID]
		if err := withClient(ctx, o, working,
			func(ctx context.Context, c *clientv3.Client) error { return shrink(ctx, c, report) }); err != nil {
			return err
		}
	}
	return call(ctx, o, working, func(ctx context.Context, c *clientv3.Client) error {
		raised, err := c.AlarmList(ctx)
		if err != nil {
			return err
		}
		for _, alarm := range raised.Alarms {
			if alarm.Alarm == etcdserverpb.AlarmType_NOSPACE && err == nil {
				_, err = c.AlarmDisarm(ctx, (*clientv3.AlarmMember)(alarm))
			}
		}
		return err
	})
}

// shrink compacts and defragments the client's only endpoint. It fails if that member
// is still full.
func shrink(ctx context.Context, c *clientv3.Client, report func(text string)) error {
	endpoint := c.Endpoints()[0]
	before, err := c.Status(ctx, endpoint)
	if err != nil {
		return err
	}
	// WithCompactPhysical makes Compact wait until the member has removed the old revisions from
	// its database file. It waits even if it then returns ErrCompacted, so that error can be
	// ignored.
	if _, err := c.Compact(ctx, before.Header.Revision, clientv3.WithCompactPhysical()); err != nil &&
		!errors.Is(err, rpctypes.ErrCompacted) {
		return err
	}
	if _, err := c.Defragment(ctx, endpoint); err != nil {
		return err
	}
	after, err := c.Status(ctx, endpoint)
	if err != nil {
		return err
	}
	report(fmt.Sprintf("%s used %d MiB, and now uses %d of at most %d MiB",
		endpoint, before.DbSize>>20, after.DbSize>>20, after.DbSizeQuota>>20))
	if after.DbSizeQuota > 0 && after.DbSize >= after.DbSizeQuota {
		return errors.New("it is still full: raise quota-backend-bytes in each member's etcd.yaml, " +
			"restart one member at a time, and repeat this command")
	}
	return nil
}
