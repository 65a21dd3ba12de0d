package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/serve"
	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
	"github.com/shearpin/shearpin/rebalance/internal/util/filelock"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Commands for the manager's store.
type (
	storeCommand struct {
		Backup  storeBackupCommand  `cmd:"" help:"Back up the whole store of a running manager to a file."`
		Restore storeRestoreCommand `cmd:"" help:"Restore the store from a backup. No manager may be running."`
		Recover storeRecoverCommand `cmd:"" hidden:"" help:"The step of machines recover that runs on the surviving manager's machine."`
	}
	storeBackupCommand struct {
		managerFlags

		File string `arg:"" help:"The file to write; an older backup is replaced."`
	}
	storeRestoreCommand struct {
		Config string `default:"cluster.yaml" placeholder:"FILE" help:"The manager's configuration, which says where the store is (${default})."`
		File   string `arg:"" help:"The backup."`
	}
)

func (c *storeBackupCommand) run(s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (map[string]any, error) {
		if err := checkReplaceable(c.File); err != nil {
			return nil, err
		}
		var text bytes.Buffer
		if err := api.Backup(ctx, &text); err != nil {
			return nil, err
		}
		return map[string]any{"file": c.File, "bytes": text.Len()}, writeWhole("backup", c.File, text.Bytes(), 0o600)
	}, fixedText[map[string]any]("wrote %s", c.File))
}

// checkReplaceable returns an error if path exists and is not an older backup. Above all, this
// protects the store itself, which the manager has open.
func checkReplaceable(path string) error {
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	case !info.Mode().IsRegular(): // reading from a pipe might never end
		return fmt.Errorf("%s is not a regular file", path)
	}
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer func() { _ = file.Close() }() // it was only read
	start := make([]byte, len(store.BackupPrefix))
	if n, err := io.ReadFull(file, start); (n > 0 && string(start) != store.BackupPrefix) || (n == 0 && !errors.Is(err, io.EOF)) {
		return fmt.Errorf("%s exists and is not a backup; move it away first", path)
	}
	return nil
}

func (c *storeRestoreCommand) validate() error { return checkPath("--config", c.Config) }

func (c *storeRestoreCommand) run(s streams) int {
	file, err := config.Load(c.Config)
	if err != nil {
		return fail(err, exitUsage, s)
	}
	if err := checkNoManager(file); err != nil {
		return fail(err, exitFailed, s)
	}
	backup, err := os.Open(c.File)
	if err != nil {
		return fail(err, exitFailed, s)
	}
	defer func() { _ = backup.Close() }() // it was only read
	made := file.Resolve(file.Store)
	if file.Etcd != nil {
		made, err = "the store in etcd", restoreEtcd(backup, file, logOf(file.Log, slog.LevelError, s.err))
	} else {
		err = filelock.InFolder(filepath.Dir(made), func() error { return restore(backup, made) })
	}
	if err != nil {
		return fail(err, exitFailed, s)
	}
	console.New(s.out, false).Step(fmt.Sprintf("created %s; its buckets are left alone until all nodes have reported their maps", made))
	return exitComplete
}

// restoreEtcd is [restore] for a store in etcd.
func restoreEtcd(backup *os.File, file *config.Config, log *slog.Logger) error {
	ctx, cancel := context.WithTimeout(context.Background(), client.Longest)
	defer cancel()
	made, err := serve.OpenStore(ctx, file, log)
	if err != nil {
		return err
	}
	err = store.RemoveUnfinished(ctx, made)
	if err == nil {
		err = store.Restore(ctx, backup, made)
	}
	switch err = cmp.Or(err, made.Close()); {
	case errors.Is(err, store.ErrNotEmpty):
		return fmt.Errorf("etcd already has a store under %s; delete its keys first, or use another prefix", file.Etcd.Prefix)
	case err != nil:
		return fmt.Errorf("%s: %w", backup.Name(), err)
	}
	return nil
}

// restore creates a store at path and refuses to overwrite one. Leftovers of an interrupted restore
// are removed.
func restore(backup *os.File, path string) error {
	if _, err := os.Stat(path); err == nil {
		return fmt.Errorf("%s exists; move it away first", path)
	}
	scratch := path + ".restoring"
	if err := os.RemoveAll(scratch); err != nil {
		return err
	}
	defer func() { _ = os.Remove(scratch) }()
	made, err := store.OpenFile(scratch)
	if err != nil {
		return err
	}
	if err := cmp.Or(store.Restore(context.Background(), backup, made), made.Close()); err != nil {
		return fmt.Errorf("%s: %w", backup.Name(), err)
	}
	return atomicfile.Rename(scratch, path)
}
