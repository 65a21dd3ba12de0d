package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"log/slog"
	"net"
	"os"
	"time"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/serve"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/store"
)

// probeTimeout is the timeout for asking a running manager which cluster it manages.
const probeTimeout = 5 * time.Second

// checkNoManager returns an error if the manager that this configuration describes is running.
// Commands that open the store directly or create a new one call it, so that the cluster doesn't
// end up with two managers. The store's lock isn't enough for that, because the store file may have
// been moved while the manager has it open.
//
// With etcd, there is no check. That store can't be moved, and the running manager may be just a
// standby.
func checkNoManager(file *config.Config) error {
	if file.Etcd != nil {
		return nil
	}
	network, addr := "tcp", file.Control.Listen
	if file.Control.Socket != "" {
		network, addr = "unix", file.Resolve(file.Control.Socket)
	}
	conn, err := (&net.Dialer{Timeout: probeTimeout}).DialContext(context.Background(), network, addr)
	if errors.Is(err, fs.ErrPermission) {
		return &client.UnreachableError{Where: addr, Err: err}
	}
	if err != nil {
		return nil // no manager is listening
	}
	_ = conn.Close() // nothing was sent
	whose := "a manager"
	if api, err := connectConfigured(file); err == nil {
		defer api.Close()
		ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
		defer cancel()
		if status, err := api.Status(ctx); err == nil {
			whose = fmt.Sprintf("the manager of the cluster %q", status.Cluster.Name)
		}
	}
	return fmt.Errorf("%s is running and answers at %s: stop it first", whose, addr)
}

// standalone rebalances without a running manager.
func (c *rebalanceCommand) standalone(s streams) int {
	file, err := config.Load(c.path())
	if err != nil {
		return reportError(err, exitUsage, c.JSON, s)
	}
	if err := checkNoManager(file); err != nil {
		return c.status(err, s)
	}
	level := max(file.Log.Level.Slog(), slog.LevelWarn) // progress is shown on the screen, not logged
	var state store.Store
	cluster, closeAll, err := serve.Open(context.Background(), file, logOf(file.Log, level, s.err),
		func(options *rebalance.Config) { state = options.Store })
	if err != nil {
		return c.status(err, s)
	}
	status, replicated := c.rebalanceOn(cluster, state, file, s), cluster.ResumesRebalances()
	ctx, cancel := context.WithTimeout(context.Background(), shutdownTimeout)
	defer cancel()
	if err := closeAll(ctx); err != nil && status == exitComplete {
		status = c.status(err, s)
	}
	// Without agents, this process ran the replications, so they have stopped. With agents, they
	// keep running after the command exits.
	if !replicated {
		fmt.Fprintf(s.err, "Replication has stopped: it needs a running manager (%s).\n", advice.NoManager().Command)
	}
	return status
}

func (c *rebalanceCommand) rebalanceOn(cluster *rebalance.Cluster, state store.Store, file *config.Config, s streams) int {
	ctx, cancel := context.WithTimeout(context.Background(), shutdownTimeout)
	defer cancel()
	ctx = rebalance.WithOrigin(ctx, rebalance.Origin{Who: fmt.Sprintf("uid %d", os.Getuid()), Reason: c.Reason})
	if err := serve.CheckBucketsExist(ctx, cluster, state, file, c.request()); err != nil {
		return c.status(err, s)
	}
	run, err := serve.Begin(ctx, cluster, c.request())
	if err != nil {
		return c.status(err, s)
	}
	console.New(s.err, false).Warn(run.Warning())
	return c.show(rebalanceHandle{
		follow: func(ctx context.Context) iter.Seq2[client.Update, error] { return updatesOf(ctx, run) },
		stop:   run.Stop,
	}, s)
}

// updatesOf yields the updates of a rebalance in this process.
func updatesOf(ctx context.Context, run *rebalance.Run) iter.Seq2[client.Update, error] {
	return func(yield func(client.Update, error) bool) {
		for progress := range run.Progress() {
			if !yield(client.Update{Progress: &progress}, nil) {
				return
			}
		}
		report, err := run.Wait(ctx) // returns at once: the rebalance has ended
		yield(client.Update{Report: report}, err)
	}
}
