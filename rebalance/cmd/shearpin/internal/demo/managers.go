package demo

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/processes"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// KillLeader kills the manager that leads, in the middle of the rebalance. A standby finishes it.
const KillLeader = "kill-leader"

// electionTimeout is how long the cluster may be without a leader.
const electionTimeout = 60 * time.Second

// etcdSource is where the source of etcd's server is in a checkout.
const etcdSource = "rebalance/cmd/shearpin/etcd"

var errNoEtcd = errors.New("several managers need etcd: run the demo in a checkout of Shearpin, or name the program with --etcd PATH")

// startEtcd starts an etcd with one member. Without --etcd it is built first.
func (d *Demo) startEtcd(ctx context.Context, deployment *processes.Cluster) error {
	d.activity = "starting etcd"
	program := d.opts.Etcd
	if program == "" {
		source, err := findSource()
		if err != nil {
			return err
		}
		d.step("building etcd from %s, which takes a few minutes the first time", etcdSource)
		program = filepath.Join(deployment.Dir(), "etcd")
		build := exec.CommandContext(ctx, "go", "build", "-o", program, ".")
		build.Dir = source
		if fields, err := build.CombinedOutput(); err != nil {
			return fmt.Errorf("go build: %w: %s", err, fields)
		}
	}
	program, err := filepath.Abs(program) // etcd runs in another directory
	if err != nil {
		return err
	}
	return deployment.StartEtcd(ctx, program, 1)
}

// findSource looks for the source of the etcd server in the checkout that contains the working
// directory.
func findSource() (string, error) {
	dir, err := os.Getwd()
	for err == nil {
		source := filepath.Join(dir, etcdSource)
		if _, missing := os.Stat(filepath.Join(source, "go.mod")); missing == nil {
			return source, nil
		}
		parent := filepath.Dir(dir)
		if parent == dir {
			return "", errNoEtcd
		}
		dir = parent
	}
	return "", err
}

// startManagers starts several managers, one of which becomes the leader.
func (mp *multiProcess) startManagers(ctx context.Context) error {
	for i := range mp.opts.Managers {
		manager, err := mp.processes.StartManager(ctx, fmt.Sprintf("m%d", i), processes.InEtcd)
		if err != nil {
			return err
		}
		mp.managers = append(mp.managers, manager)
	}
	return mp.awaitLeader(ctx)
}

// killLeader kills the leader, and waits until another manager leads.
func (mp *multiProcess) killLeader(ctx context.Context) error {
	mp.manager.Kill()
	mp.client.Close()
	return mp.awaitLeader(ctx)
}

// awaitLeader finds the leader, which is the only manager that accepts commands.
func (mp *multiProcess) awaitLeader(ctx context.Context) error {
	ctx, cancel := context.WithTimeoutCause(ctx, electionTimeout, fmt.Errorf("no manager became leader within %v", electionTimeout))
	defer cancel()
	for {
		for _, m := range mp.managers {
			api := m.Client()
			if _, err := api.Throttle(ctx); err == nil {
				mp.manager, mp.client = m, api
				return nil
			}
			api.Close()
		}
		if !timing.Sleep(ctx, pollInterval) {
			return context.Cause(ctx)
		}
	}
}
