package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"text/tabwriter"
	"time"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/configs"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/quorum"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
	"github.com/shearpin/shearpin/rebalance/store/etcd"
)

// Commands for the members of etcd. They talk to etcd, not to a manager, and each can be repeated.
type (
	etcdCommand struct {
		List    etcdListCommand    `cmd:"" default:"withargs" help:"Show the members."`
		Join    etcdJoinCommand    `cmd:"" help:"Add this machine as a learner, and prepare its etcd.yaml. Start etcd afterwards."`
		Promote etcdPromoteCommand `cmd:"" help:"Give this machine's learner a vote, once it has caught up."`
		Remove  etcdRemoveCommand  `cmd:"" help:"Remove members, unless that would risk the quorum."`
		Compact etcdCompactCommand `cmd:"" help:"Make room in a full etcd: drop the old versions of all keys, shrink the file of each member in turn, and allow writes again."`
	}
	etcdFlags struct {
		Config  string        `default:"cluster.yaml" placeholder:"FILE" help:"The manager's configuration (${default}). This machine's etcd.yaml must be next to it."`
		Timeout time.Duration `default:"1m" help:"Give up after this time (${default})."`
	}
	etcdListCommand    struct{ etcdFlags }
	etcdCompactCommand struct{ etcdFlags }
	etcdPromoteCommand struct{ etcdFlags }
	etcdJoinCommand    struct {
		etcdFlags

		Check bool `help:"Change nothing, but fail if another member knows that this machine was a member and has lost its data."`
	}
	etcdRemoveCommand struct {
		etcdFlags

		URLs []string `arg:"" name:"url" help:"The peer URLs of the members."`
		Down bool     `help:"Only remove those that don't answer, and learners."`
	}
)

func (f *etcdFlags) validate() error {
	return cmp.Or(checkPositive("--timeout", f.Timeout), checkPath("--config", f.Config))
}

// withEtcd runs work against the configured etcd, and returns the exit status.
func (f *etcdFlags) withEtcd(s streams, work func(context.Context, etcd.Options) error) int {
	file, err := config.Load(f.Config)
	if err != nil {
		return fail(err, exitUsage, s)
	}
	if file.Etcd == nil {
		return fail(fmt.Errorf("%s has no etcd section", f.Config), exitUsage, s)
	}
	options, err := file.EtcdOptions(slog.New(slog.DiscardHandler))
	if err != nil {
		return fail(err, exitUsage, s)
	}
	ctx, done := interruptible(s)
	defer done()
	ctx, cancel := context.WithTimeout(ctx, f.Timeout)
	defer cancel()
	return finish(work(ctx, options), s)
}

func reachGoal(ctx context.Context, o etcd.Options, goal quorum.Goal, s streams) ([]quorum.Member, error) {
	return quorum.Reach(ctx, o, goal, func(step quorum.Step) { fmt.Fprintf(s.out, "etcd: %s %s\n", step.Action, step.Member.URL) })
}

func (c *etcdListCommand) run(s streams) int {
	return c.withEtcd(s, func(ctx context.Context, o etcd.Options) error {
		members, err := reachGoal(ctx, o, func([]quorum.Member) (quorum.Step, error) { return quorum.Step{}, nil }, s)
		if err != nil {
			return err
		}
		table := tabwriter.NewWriter(s.out, 0, 0, 2, ' ', 0)
		fmt.Fprintln(table, "MEMBER\tURL\tSTATE")
		for _, m := range members {
			state := "down"
			if m.Learner {
				state = "learner"
			} else if m.Works {
				state = "up"
			}
			fmt.Fprintf(table, "%s\t%s\t%s\n", printable.Text(cmp.Or(m.Name, "-")), printable.Text(m.URL), state)
		}
		return table.Flush()
	})
}

func (c *etcdJoinCommand) run(s streams) int {
	return c.withEtcd(s, func(ctx context.Context, o etcd.Options) error {
		own, err := configs.ReadMember(filepath.Dir(c.Config))
		if err != nil {
			return err
		}
		_, err = os.Stat(filepath.Join(own.Data, "member", "wal"))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		hasData := err == nil
		if c.Check {
			encryption, _, err := o.Secrets()
			if err == nil && !hasData && quorum.HasRun(ctx, encryption, own.Peers(), own.URL) {
				return fmt.Errorf("etcd has run on this machine, but its data is gone. %s\n%s",
					advice.MachineLost(own.Name), advice.MajorityLost(own.Name, "NAME"))
			}
			return err
		}
		members, err := reachGoal(ctx, o, quorum.Join(own.URL, hasData), s)
		if err != nil || hasData {
			return err
		}
		var peers []string
		for _, m := range members {
			if m.URL == own.URL {
				m.Name = own.Name
			}
			peers = append(peers, cmp.Or(m.Name, fmt.Sprint(m.ID))+"="+m.URL)
		}
		return own.Join(peers)
	})
}

func (c *etcdPromoteCommand) run(s streams) int {
	return c.withEtcd(s, func(ctx context.Context, o etcd.Options) error {
		own, err := configs.ReadMember(filepath.Dir(c.Config))
		if err == nil {
			_, err = reachGoal(ctx, o, quorum.Promote(own.URL), s)
		}
		return err
	})
}

func (c *etcdRemoveCommand) run(s streams) int {
	return c.withEtcd(s, func(ctx context.Context, o etcd.Options) error {
		_, err := reachGoal(ctx, o, quorum.Remove(c.URLs, c.Down), s)
		return err
	})
}

func (c *etcdCompactCommand) run(s streams) int {
	return c.withEtcd(s, func(ctx context.Context, o etcd.Options) error {
		return quorum.Compact(ctx, o, func(text string) { fmt.Fprintln(s.out, "etcd:", printable.Text(text)) })
	})
}
