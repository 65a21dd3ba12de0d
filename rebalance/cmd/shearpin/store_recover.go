package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/recovery"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/util/resolve"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/store/etcd"
)

// storeRecoverCommand is the part of machines recover that runs in /etc/shearpin on the surviving
// manager's machine.
type storeRecoverCommand struct {
	Check     bool     `help:"Change nothing, but show what would be lost. Fail if a lost node answers."`
	Backup    string   `placeholder:"FILE" help:"Take the old store from this backup."`
	EtcdData  string   `arg:"" help:"The data directory of the old member of etcd."`
	Survivors []string `arg:"" name:"node" help:"The nodes that are left. All others are lost."`
}

const (
	nightlyStores = "/var/lib/shearpin-cluster-backup/clusters/*/store.backup"
	// recoverTimeout leaves engines time to load their buckets from disk.
	recoverTimeout = 30 * time.Minute
)

func (c *storeRecoverCommand) validate() error { return checkPath("--backup", c.Backup) }

func (c *storeRecoverCommand) run(s streams) int {
	ctx, done := interruptible(s)
	defer done()
	ctx, cancel := context.WithTimeout(ctx, recoverTimeout)
	defer cancel()
	return finish(c.recover(ctx, s), s)
}

func (c *storeRecoverCommand) recover(ctx context.Context, s streams) error {
	file, err := config.Load(defaultConfig)
	if err != nil {
		return err
	} else if file.Etcd == nil {
		return errors.New(defaultConfig + " has no etcd section")
	}
	log := logOf(file.Log, slog.LevelError, s.err)
	options, err := file.Cluster(log)
	if err != nil {
		return err
	}
	old, err := c.oldStore(ctx, file.Etcd.Prefix, nightlyStores, s)
	if err != nil {
		return err
	}
	defer func() { _ = old.Close() }() // it is in memory
	if err := nodes.CheckOwner(ctx, old, options.Name, options.Nodes); err != nil {
		return err
	}
	if c.Check {
		return c.forecast(ctx, options, old, s)
	}
	at, err := file.EtcdOptions(log)
	if err != nil {
		return err
	}
	opening, cancel := context.WithTimeout(ctx, time.Minute) // an interrupted attempt holds the store until its lease expires
	defer cancel()
	if options.Store, err = etcd.Open(opening, at); err != nil {
		return fmt.Errorf("opening the new store, which no manager may be using: %w", err)
	}
	if entries, err := options.Store.List(ctx, ""); err == nil && len(entries) > 0 { // the recovery reports any error
		fmt.Fprintln(s.out,
			"An earlier attempt has written to the new store. If it copied the old store completely, that copy is used instead.")
	}
	return errors.Join(recovery.Run(ctx, options, old, c.Survivors), options.Store.Close())
}

// oldStore returns the best copy of the cluster's store that is available on this machine. That is
// the first of these that applies:
//   - the file given with --backup
//   - the data of the surviving etcd member, if it is readable
//   - the newest nightly backup that matches the given glob pattern
//   - an empty store
func (c *storeRecoverCommand) oldStore(ctx context.Context, prefix, nightly string, s streams) (store.Store, error) {
	path := c.Backup
	if path == "" {
		salvaged, err := etcd.Salvage(c.EtcdData, prefix)
		if err == nil {
			fmt.Fprintln(s.out, "The store is taken from the surviving member of etcd.")
			return salvaged, nil
		}
		fmt.Fprintf(s.out, "The surviving member of etcd can't be read: %v.\n", err)
		var newest time.Time
		// There may be several matches, because a cluster's backups go into a new folder whenever
		// it adopts a bucket. Use the newest.
		backups, _ := filepath.Glob(nightly)
		for _, found := range backups {
			if info, err := os.Stat(found); err == nil && info.ModTime().After(newest) {
				path, newest = found, info.ModTime()
			}
		}
		if len(backups) > 1 && newest.After(time.Now()) {
			return nil, fmt.Errorf("%s is dated in the future, so it may not be the newest backup. Choose one with --backup: %s",
				path, strings.Join(backups, ", "))
		}
		if path == "" {
			fmt.Fprintln(s.out, "Without --backup, the store is rebuilt from the nodes. Check the users afterwards.")
			return store.NewMemory(), nil
		}
	}
	backup, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = backup.Close() }() // it was only read
	old := store.NewMemory()
	if err := store.Restore(ctx, backup, old); err != nil {
		return nil, fmt.Errorf("%s: %w. Choose another backup with --backup; to skip a nightly backup, rename it", path, err)
	}
	fmt.Fprintf(s.out, "The store is taken from %s. Later changes to users and buckets are taken from the agents.\n", path)
	return old, nil
}

func (c *storeRecoverCommand) forecast(ctx context.Context, options rebalance.Config, old store.Store, s streams) error {
	lost := slices.DeleteFunc(slices.Clone(options.Nodes), func(n rebalance.Node) bool { return slices.Contains(c.Survivors, n.Name) })
	if alive := recovery.Answering(ctx, resolve.System, lost, nil); len(alive) > 0 {
		return fmt.Errorf("%s is not lost: its engine answers at %s. Start its other services to keep its data, or else turn it off",
			alive[0].Name, alive[0].Addr)
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	buckets, err := recovery.Forecast(ctx, options, old, c.Survivors)
	for _, name := range slices.Sorted(maps.Keys(buckets)) {
		for _, line := range buckets[name].Lines() {
			fmt.Fprintf(s.out, "%s: %s\n", name, line)
		}
	}
	return err
}
