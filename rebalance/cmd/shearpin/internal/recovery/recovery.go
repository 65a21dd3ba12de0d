// Package recovery forms a cluster from the surviving nodes when most of the managers' machines are
// permanently lost. It forecasts the data loss, and detects lost machines that come back. Package
// layout prepares the machines.
package recovery

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/resolve"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Lost lists the nodes that were declared lost the last time that the cluster was rebuilt from its
// survivors. It is saved in the store once those nodes have been failed over.
type Lost struct {
	Nodes []rebalance.Node `json:"nodes"`
	// WatchUntil is when managers stop probing the lost nodes' addresses, which may be reassigned
	// to other machines.
	WatchUntil time.Time `json:"watch_until"`
}

const (
	watchFor     = 30 * 24 * time.Hour
	probeTimeout = 3 * time.Second
)

// ReadLost returns nil if the cluster has never been recovered.
func ReadLost(ctx context.Context, s store.Store) (*Lost, error) {
	lost, revision, err := record.At[Lost](s, record.LostMachines).Read(ctx)
	if err != nil || revision == 0 {
		return nil, err
	}
	return &lost, nil
}

// Answering finds lost machines that have come back. It returns the lost nodes whose addresses
// accept TCP connections, but skips addresses that current members have taken over. It only
// connects and doesn't log in, because a lost machine must not learn the new password.
func Answering(ctx context.Context, dialer *resolve.Dialer, lost, members []rebalance.Node) []rebalance.Node {
	var addrs []string
	for _, node := range lost {
		if !slices.ContainsFunc(members, func(m rebalance.Node) bool { return m.Addr == node.Addr }) {
			addrs = append(addrs, node.Addr)
		}
	}
	dialer.Await(ctx, addrs...) // a slow name server must not make a machine seem lost
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	answers, _ := engineconn.Each(addrs, func(addr string) (bool, error) {
		conn, err := dialer.Dial(ctx, "tcp", addr)
		if err == nil {
			_ = conn.Close() // nothing was sent
		}
		return true, err
	})
	return slices.DeleteFunc(slices.Clone(lost), func(n rebalance.Node) bool { return !answers[n.Addr] })
}

// Run rebuilds a cluster from its surviving nodes, in three steps:
//
//  1. It copies the old store into config.Store, unless an earlier call has done so.
//  2. It corrects the vbucket maps to match the copies that the survivors really have.
//  3. It fails over all other nodes, and removes them from the cluster.
//
// Vbuckets without a surviving copy are recreated empty by a rebalance that allows the loss. It is
// safe to call Run again, as long as no manager has used the new store.
func Run(ctx context.Context, config rebalance.Config, old store.Store, survivors []string) (err error) {
	buckets, err := Forecast(ctx, config, old, survivors)
	if err != nil {
		return err
	}
	if err := changeUUID(ctx, old, survivors); err != nil {
		return err
	}
	if err := fill(ctx, config.Store, old); err != nil {
		return err
	}
	done, err := ReadLost(ctx, config.Store)
	if err != nil {
		return err
	}
	config.Supersede = true
	cluster, err := rebalance.Open(ctx, config)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, cluster.Close(ctx)) }()
	lost := slices.DeleteFunc(cluster.Nodes(), func(n rebalance.Node) bool { return slices.Contains(survivors, n.Name) })
	if done == nil {
		if err := whenIdle(ctx, cluster,
			func() error { return failOver(ctx, cluster, slices.Sorted(maps.Keys(buckets)), settings.NamesOf(lost)) }); err != nil {
			return err
		}
		if err := record.At[Lost](config.Store, record.LostMachines).Save(ctx, Lost{lost, time.Now().Add(watchFor)}); err != nil {
			return err
		}
	}
	for _, node := range lost {
		remove := func() error { return cluster.RemoveNodeWith(ctx, node.Name, rebalance.Removal{AllowLoss: true}) }
		if err := whenIdle(ctx, cluster, remove); err != nil {
			return err
		}
	}
	return nil
}

// whenIdle calls a function that changes the cluster, and retries it for as long as it fails
// because a rebalance or a failover is running. The cluster may start those by itself, to resume
// interrupted work or to rebuild replicas. whenIdle stops a running rebalance before it retries.
func whenIdle(ctx context.Context, cluster *rebalance.Cluster, change func() error) error {
	for {
		err := change()
		if !errors.Is(err, rebalance.ErrRebalanceRunning) && !errors.Is(err, rebalance.ErrFailoverRunning) {
			return err
		}
		if run := cluster.CurrentRun(); run != nil {
			err = errors.Join(err, run.Stop(ctx))
		}
		if !timing.Sleep(ctx, time.Second) {
			return err
		}
	}
}

// identity is the store's record of the cluster's identity. Its format must match the record that
// the nodes package writes.
type identity struct {
	rebalance.ClusterIdentity

	Former      []string `json:"former"`
	FormerNodes []string `json:"former_nodes"`
}

// changeUUID gives the cluster a new UUID in the store, and records that the cluster may take over
// the surviving nodes from its former UUID.
//
// Without a new UUID, the agents might reject the recovered cluster's manager. An agent rejects a
// manager whose leadership term is lower than one that it has already seen. The new term comes from
// a possibly outdated store or from this machine's clock, so it may well be lower. But agents only
// compare terms that belong to the same cluster UUID.
func changeUUID(ctx context.Context, s store.Store, survivors []string) error {
	_, _, err := record.At[identity](s, record.Identity).Update(ctx, func(known *identity, revision uint64) (record.Outcome, error) {
		if revision == 0 {
			return record.Leave, nil
		}
		known.Former = append(known.Former, known.UUID)
		known.UUID, known.FormerNodes = nodes.NewUUID(), survivors
		return record.Put, nil
	})
	return err
}

// fill copies the contents of the old store into the new store, unless an earlier attempt has done
// so. If the old store has a [Lost] record, fill deletes that record first.
func fill(ctx context.Context, fresh, old store.Store) error {
	// The record of an earlier recovery would pass for this one's.
	if err := record.At[Lost](old, record.LostMachines).Delete(ctx); err != nil {
		return err
	}
	var backup bytes.Buffer
	if err := errors.Join(store.Backup(ctx, old, &backup), store.RemoveUnfinished(ctx, fresh)); err != nil {
		return err
	}
	if err := store.Restore(ctx, &backup, fresh); !errors.Is(err, store.ErrNotEmpty) {
		return err
	}
	return nil
}

// adopt adopts the given buckets, and then those that only the survivors' agents remember.
func adopt(ctx context.Context, cluster *rebalance.Cluster, buckets, lost []string) error {
	options := []rebalance.AdoptOption{rebalance.AdoptWithout(lost...), rebalance.AdoptAfterDisaster()}
	for _, bucket := range buckets {
		// The agents may know that a bucket has been deleted since the store's backup.
		if err := cluster.Adopt(ctx, bucket, options...); err != nil && !errors.Is(err, rebalance.ErrNoPublishedMap) {
			return err
		}
	}
	status, err := cluster.Status(ctx)
	if err != nil {
		return err
	}
	for _, bucket := range status.UnknownBuckets {
		if err := cluster.Adopt(ctx, bucket.Name, options...); err != nil {
			return err
		}
	}
	return nil
}

func failOver(ctx context.Context, cluster *rebalance.Cluster, buckets, lost []string) error {
	if err := adopt(ctx, cluster, buckets, lost); err != nil {
		return err
	}
	for _, node := range lists.Exclude(settings.NamesOf(cluster.Nodes()), lost...) {
		if err := cluster.AddBack(ctx, node); err != nil { // a survivor that was failed over may have the last copies
			return err
		}
	}
	report, err := cluster.Failover(ctx, rebalance.FailoverRequest{
		Nodes: lost, AllowUnsafe: true, Force: true, Reason: "the machines are lost for good",
	})
	if err != nil {
		return err
	}
	return report.Err
}
