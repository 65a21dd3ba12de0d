package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/trouble"
	"github.com/shearpin/shearpin/rebalance/internal/conditions"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// waitCommand waits until the cluster has reached a state, for scripts.
type waitCommand struct {
	managerFlags

	Healthy  bool          `help:"Wait until all active nodes are up and every vbucket has its active and all replicas, in sync."`
	Balanced bool          `help:"Wait until no rebalance is running or pending, and a new one would have nothing to move."`
	Idle     bool          `help:"Wait until a manager leads, and no rebalance or failover is running."`
	Up       bool          `help:"Wait until all active nodes and their agents are up, even if replicas are missing."`
	Managers bool          `help:"Wait until all managers and all members of etcd work. A standby that was killed still counts for up to 5 s."`
	Settled  bool          `help:"Wait until a machine can be spared: healthy and balanced for 6 s, with all managers, no failed-over node and no maintenance window."`
	Buckets  []string      `placeholder:"BUCKET" help:"Wait until these buckets exist and serve clients."`
	Timeout  time.Duration `default:"5m" help:"Give up after this time (${default})."`
	Verbose  bool          `env:"SHEARPIN_WAIT_VERBOSE" help:"Print the unmet conditions every 10 s."`

	IgnoreFullCaches bool   `hidden:"" help:"Don't wait for caches that are out of memory."`
	IgnoreClients    bool   `hidden:"" help:"Don't wait until new clients can work."`
	Turn             string `hidden:"" placeholder:"NODE" help:"Don't wait for the problems that a restart of this node may cure."`

	// Other commands that reuse waitCommand can set this function to wait for conditions of their
	// own. It returns those that are not met yet.
	also func(client.Status) []string
}

func (c *waitCommand) validate() error {
	if !c.Healthy && !c.Balanced && !c.Idle && !c.Up && !c.Managers && !c.Settled && len(c.Buckets) == 0 {
		return errors.New("say what to wait for: --healthy, --balanced, --idle, --up, --managers, --settled or --buckets")
	}
	return cmp.Or(checkPositive("--timeout", c.Timeout), c.managerFlags.validate())
}

// waitResult is what the wait command prints with --json.
type waitResult struct {
	Done bool `json:"done"`
	// Missing lists the conditions that were not met in time.
	Missing []string `json:"missing"`
	// FailedOver lists the nodes that are still failed over, which the command doesn't wait for. It
	// is only set if Done is true.
	FailedOver []string `json:"failed_over,omitempty"`
}

func (c *waitCommand) run(s streams) int {
	status, exit := c.await(s)
	if exit == exitComplete {
		c.show(waitResult{Done: true, Missing: []string{}, FailedOver: failedOver(status.Members)}, c.describeMet(status), s)
	}
	return exit
}

// await polls until all conditions are met, and only prints failures. It also waits for a manager
// that doesn't answer, which may still be starting.
func (c *waitCommand) await(s streams) (status client.Status, exit int) {
	api, err := c.client()
	if err != nil {
		return status, reportError(err, exitUsage, c.JSON, s)
	}
	defer func() { api.Close() }() // it may be replaced
	ctx, cancel := context.WithTimeout(context.Background(), c.Timeout)
	defer cancel()
	began, answered, followsLeader := time.Now(), false, false
	nextReport := began.Add(quietPeriod)
	err = conditions.Await(ctx, c.Settled, func(ctx context.Context) (unmet []rebalance.Unmet, err error) {
		select {
		case <-s.signals:
			return nil, errInterrupted
		default:
		}
		var missing []string
		status, missing, err = c.poll(ctx, api, time.Since(began))
		if hasCode(err, client.CodeUnauthorised) || errors.Is(err, fs.ErrPermission) || ctx.Err() != nil {
			return nil, err
		}
		if !followsLeader {
			if leader := c.leaderBehindSocket(err); leader != nil {
				api.Close()
				api, followsLeader = leader, true
			}
		}
		answered = !errors.As(err, new(*client.UnreachableError)) && !hasCode(err, client.CodeClosing)
		if err != nil {
			missing = []string{c.withFolderAdvice(err).Error()}
		}
		if c.Verbose && len(missing) > 0 && time.Now().After(nextReport) {
			nextReport = time.Now().Add(10 * time.Second)
			fmt.Fprintf(s.err, "  waiting: %s\n", printable.Line(strings.Join(missing, "; ")))
		}
		for _, reason := range missing {
			unmet = append(unmet, rebalance.Unmet{Reason: reason})
		}
		return unmet, nil
	})
	var late *rebalance.UnmetError
	switch {
	case err == nil:
		return status, exitComplete
	case !errors.As(err, &late):
		return status, c.status(err, s)
	}
	c.show(waitResult{Missing: conditions.Reasons(late.Unmet)}, "", s)
	if !answered {
		return status, exitUnreachable
	}
	return status, exitFailed
}

// poll queries the manager once, and returns the unmet conditions. elapsed is how long the command
// has been waiting.
func (c *waitCommand) poll(
	ctx context.Context, api *client.Client, elapsed time.Duration,
) (status client.Status, missing []string, err error) {
	if c.Healthy || c.Settled {
		_, err := api.Ready(ctx)
		if unready, ok := errors.AsType[*client.Problem](err); ok {
			missing = append(missing, "the manager is not ready: "+unready.Text)
		} else if err != nil {
			return status, nil, err
		}
	}
	if status, err = api.Status(ctx); err != nil {
		return status, nil, err
	}
	if c.Healthy {
		missing = append(missing, conditions.Reasons(c.stop(conditions.RestartInPlace).Obstacles(status.Status, rebalance.Healthy))...)
		for _, f := range trouble.Managers(status.Managers) {
			// Ignore warnings, such as one manager being down. But if Etcd is empty, the leader
			// hasn't run its checks yet, and the warning that says so must keep us waiting.
			if f.Level == rebalance.LevelCritical || len(status.Managers.Etcd) == 0 {
				missing = append(missing, f.Text)
			}
		}
	}
	if c.Balanced {
		missing = append(missing, unbalanced(status)...)
	}
	if c.Idle && !c.Balanced {
		missing = append(missing, busy(status.Status)...)
	}
	if c.Up {
		missing = append(missing, notUp(status.Status)...)
	}
	if c.Managers {
		missing = append(missing, trouble.ManagerFailures(status.Managers).Texts()...)
		// The status only has the result of the leader's latest periodic check of the other
		// managers. If that check began before this command did, a manager may have been stopped
		// since, so wait for the next check.
		if len(missing) == 0 && status.Managers != nil && status.Managers.Age > elapsed {
			missing = append(missing, "the managers have not been checked since this command began")
		}
	}
	if c.Settled {
		missing = append(missing, trouble.Unsettled(status, c.stop(conditions.Restart))...)
	}
	if c.also != nil {
		missing = append(missing, c.also(status)...)
	}
	return status, append(missing, unservedBuckets(status, c.Buckets)...), nil
}

// stop returns the stop that the hidden flags describe. A rolling restart waits with --settled
// before a handover, and with --healthy before a restart in place, so the caller names the sort of
// restart.
func (c *waitCommand) stop(restart conditions.Sort) conditions.Stop {
	stop := conditions.Stop{Node: c.Turn, IgnoresClients: c.IgnoreClients}
	switch {
	case c.IgnoreFullCaches:
		stop.Sort = conditions.Upgrade
	case c.Turn != "":
		stop.Sort = restart
	}
	return stop
}

// The functions below build on the conditions of package rebalance, such as [rebalance.Healthy].
// They add a check that the library can't make: whether the configured buckets exist.

func unbalanced(status client.Status) []string {
	return append(reasons(status.Status, rebalance.Balanced), trouble.MissingBuckets(status)...)
}

func busy(status rebalance.Status) []string { return conditions.Reasons(conditions.Busy(status)) }

func notUp(status rebalance.Status) []string { return conditions.Reasons(conditions.NotUp(status)) }

func reasons(status rebalance.Status, wanted rebalance.Condition) []string {
	return conditions.Reasons(conditions.Unmet(status, wanted))
}

func failedOver(members []rebalance.Member) (names []string) {
	for _, m := range members {
		if m.Membership == rebalance.FailedOver {
			names = append(names, m.Name)
		}
	}
	return names
}

// unservedBuckets says which of the buckets clients cannot use yet, and why.
func unservedBuckets(status client.Status, buckets []string) (missing []string) {
	for _, name := range buckets {
		if !slices.ContainsFunc(status.Buckets, func(b rebalance.BucketStatus) bool { return b.Name == name }) {
			text := fmt.Sprintf("there is no bucket %q", name)
			for _, b := range status.Configuration.Missing {
				if b.Name == name {
					text = b.String()
				}
			}
			missing = append(missing, text)
			continue
		}
		missing = append(missing, conditions.Reasons(conditions.Unserving(status.Status, name))...)
	}
	return missing
}

// describeMet summarises the conditions that were met.
func (c *waitCommand) describeMet(status client.Status) string {
	var met []string
	for _, condition := range []struct {
		wanted bool
		text   string
	}{
		{c.Healthy, "healthy"},
		{c.Balanced, "balanced"},
		{c.Idle, "idle"},
		{c.Up, "up"},
		{c.Managers, "all managers running"},
		{c.Settled, "settled"},
		{len(c.Buckets) > 0, "serving " + strings.Join(c.Buckets, ", ")},
	} {
		if condition.wanted {
			met = append(met, condition.text)
		}
	}
	return fmt.Sprintf("%s: %s, %s",
		strings.Join(met, ", "), printable.Count(len(status.Members), "node"), printable.Count(len(status.Buckets), "bucket"))
}

// show prints the result.
func (c *waitCommand) show(w waitResult, achieved string, s streams) {
	switch {
	case c.JSON:
		printJSON(s.out, w)
	case w.FailedOver != nil:
		fmt.Fprintf(s.out, "%s; still failed over: %s\n", achieved, printable.Line(strings.Join(w.FailedOver, ", ")))
	case w.Done:
		fmt.Fprintln(s.out, achieved)
	default:
		fmt.Fprintf(s.err, "shearpin: timed out after %v:\n  %s\n", c.Timeout, printable.Text(strings.Join(w.Missing, "\n  ")))
	}
}

// quietPeriod is how long a command may wait before it prints what it is waiting for.
const quietPeriod = 2 * time.Second
