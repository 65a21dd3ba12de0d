package serve

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/store/etcd"
)

// backup sends the whole store. It is assembled first, so that the client gets all of
// it or an error.
func (m *Manager) backup(w http.ResponseWriter, r *http.Request) {
	web.Extend(w, long)
	var text bytes.Buffer
	if err := m.cluster.Backup(r.Context(), &text); err != nil {
		refuse(w, m.blameStop(err))
		return
	}
	w.Header().Set("Content-Type", "application/x-ndjson")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	_, _ = w.Write(text.Bytes()) // fails only if the client has disconnected
}

func (m *Manager) setRestoring(ctx context.Context, _ *http.Request, mark cluster.Restoring) (struct{}, error) {
	return struct{}{}, m.cluster.SetRestoring(ctx, mark)
}

// Open opens the configured cluster and its store; closeAll closes both. If another manager has the
// store open, the error wraps store.ErrInUse.
func Open(ctx context.Context, c *config.Config, log *slog.Logger, tune ...func(*rebalance.Config)) (
	cluster *rebalance.Cluster, closeAll func(ctx context.Context) error, err error,
) {
	options, err := openStore(ctx, c, log)
	if err != nil {
		return nil, nil, err
	}
	for _, change := range tune {
		change(&options)
	}
	if cluster, err = rebalance.Open(ctx, options); err != nil {
		return nil, nil, errors.Join(err, options.Store.Close())
	}
	return cluster, func(ctx context.Context) error { return errors.Join(cluster.Close(ctx), options.Store.Close()) }, nil
}

// openStore returns the options for the configured cluster, with their Store open.
func openStore(ctx context.Context, c *config.Config, log *slog.Logger) (options rebalance.Config, err error) {
	if options, err = c.Cluster(log); err != nil {
		return options, err
	}
	if options.Store, err = OpenStore(ctx, c, log); err != nil {
		return options, fmt.Errorf("store: %w", err)
	}
	if _, err := checkStore(ctx, c, &options); err != nil {
		return options, errors.Join(err, options.Store.Close())
	}
	return options, nil
}

// checkStore returns an error if the store belongs to another cluster.
//
// For a store in etcd, it also reports whether the store has already been populated from a
// configuration. If so, it clears options.Nodes, because the configured nodes only serve to
// populate a new store.
func checkStore(ctx context.Context, c *config.Config, options *rebalance.Config) (seeded bool, err error) {
	if err := nodes.CheckOwner(ctx, options.Store, options.Name, options.Nodes); err != nil || c.Etcd == nil {
		return false, err
	}
	untouched, err := store.Untouched(ctx, options.Store)
	if !untouched {
		options.Nodes = nil
	}
	return !untouched, err
}

// OpenStore opens the configured store. If a manager has it open, the error wraps store.ErrInUse.
func OpenStore(ctx context.Context, c *config.Config, log *slog.Logger) (store.Store, error) {
	if c.Etcd == nil {
		return store.OpenFile(c.Resolve(c.Store))
	}
	options, err := c.EtcdOptions(log)
	if err != nil {
		return nil, err
	}
	etcdStore, err := etcd.OpenNow(ctx, options)
	if err != nil { // a nil *etcd.Store would not be a nil Store
		return nil, err
	}
	return etcdStore, nil
}
