package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/demo"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/trouble"
	"github.com/shearpin/shearpin/rebalance/internal/printable"
)

// waitCommand waits until the cluster has reached a state, for scripts.
type waitCommand struct {
	managerFlags

	Healthy  bool          `help:"Wait until all active nodes are up and every vbucket has its active and all replicas, in sync."`
	Balanced bool          `help:"Wait until no rebalance is running or pending, and a new one would have nothing to move."`
	Idle     bool          `help:"Wait until a manager leads, and no rebalance or failover is running."`
	Up       bool          `help:"Wait until all active nodes and their agents are up, even if replicas are missing."`
	Managers bool          `help:"Wait until all managers and all members of etcd work. A standby that was killed still counts for up to 5 s."`
	Settled  bool          `help:"Wait until a machine can be taken away: for 6 s, the cluster has been healthy and balanced, with all managers, no failed-over node and no maintenance window."`
	Buckets  []string      `placeholder:"BUCKET" help:"Wait until these buckets exist and serve clients."`
	Timeout  time.Duration `default:"5m" help:"Give up after this time (${default})."`
	Verbose  bool          `env:"SHEARPIN_WAIT_VERBOSE" help:"Say every 10 s what is still missing."`

	// also returns further unmet conditions, for other commands that wait.
	also func(client.Status) []string
}

func (c *waitCommand) validate() error {
	if !c.Healthy && !c.Balanced && !c.Idle && !c.Up && !c.Managers && !c.Settled && len(c.Buckets) == 0 {
		return errors.New("say what to wait for: --healthy, --balanced, --idle, --up, --managers, --settled or --buckets")
	}
	if c.Timeout <= 0 {
		return &demo.FlagError{Flag: "--timeout", Value: c.Timeout.String(), Why: "must be more than 0"}
	}
	return c.managerFlags.validate()
}

// waited is the result as JSON.
type waited struct {
	Done bool `json:"done"`
	// Missing lists the conditions that were not met in time.
	Missing []string `json:"missing"`
	// FailedOver are the nodes that were not waited for. It is only set with Done.
	FailedOver []string `json:"failed_over,omitempty"`
}

// waitEvery is the interval at which the manager is polled.
const waitEvery = 200 * time.Millisecond

// settledFor is long enough to rule out stale status: a killed standby is still listed for 5 s, and the copies must have been polled twice.
const settledFor = 6 * time.Second

func (c *waitCommand) run(_ []string, s streams) int {
	status, exit := c.await(s)
	if exit == exitComplete {
		result := waited{Done: true, Missing: []string{}}
		for _, member := range status.Members {
			if member.Membership == rebalance.FailedOver {
				result.FailedOver = append(result.FailedOver, member.Name)
			}
		}
		c.show(result, c.achieved(status), s)
	}
	return exit
}

// await polls until all conditions are met, and only prints failures. It also waits for a manager that doesn't answer, which may still be starting.
func (c *waitCommand) await(s streams) (_ client.Status, exit int) {
	api, err := c.client()
	if err != nil {
		c.tell(err, s)
		return client.Status{}, exitUsage
	}
	defer api.Close()
	ctx, cancel := context.WithTimeout(context.Background(), c.Timeout)
	defer cancel()
	ticker := time.NewTicker(waitEvery)
	defer ticker.Stop()
	began, answered, missing := time.Now(), false, []string{"the manager has not answered"}
	troubled, sayAt := began, began.Add(silentFor)
	for {
		status, now, err := c.look(ctx, api, time.Since(began))
		if err != nil || len(now) > 0 {
			troubled = time.Now()
		} else if c.Settled && time.Since(troubled) < settledFor {
			now = []string{fmt.Sprintf("the cluster has been in order for less than %v", settledFor)}
		}
		var refused *client.Problem
		var unreachable *client.UnreachableError
		switch {
		case errors.As(err, &refused) && refused.Code == client.CodeUnauthorised, errors.Is(err, fs.ErrPermission):
			return status, c.status(err, s)
		case ctx.Err() != nil: // the last complete answer is more useful than a timeout
		case err != nil:
			answered, missing = !errors.As(err, &unreachable), []string{err.Error()}
		case len(now) == 0:
			return status, exitComplete
		default:
			answered, missing = true, now
		}
		if c.Verbose && time.Now().After(sayAt) {
			sayAt = time.Now().Add(10 * time.Second)
			fmt.Fprintf(s.err, "  waiting: %s\n", printable.Line(strings.Join(missing, "; ")))
		}
		select {
		case <-ticker.C:
			continue
		case <-s.signals:
			return status, c.status(errInterrupted, s)
		case <-ctx.Done():
		}
		c.show(waited{Missing: missing}, "", s)
		if !answered {
			return status, exitUnreachable
		}
		return status, exitFailed
	}
}

// look polls the manager once, and returns the unmet conditions. elapsed is how long the command has been waiting.
func (c *waitCommand) look(ctx context.Context, api *client.Client, elapsed time.Duration) (status client.Status, missing []string, err error) {
	if c.Healthy || c.Settled {
		var unready *client.Problem
		_, err := api.Ready(ctx)
		if errors.As(err, &unready) {
			missing = append(missing, "the manager is not ready: "+unready.Text)
		} else if err != nil {
			return status, nil, err
		}
	}
	if status, err = api.Status(ctx); err != nil {
		return status, nil, err
	}
	if c.Healthy {
		missing = append(missing, unhealthy(status.Status)...)
		for _, f := range trouble.Managers(status.Managers) {
			// A rolling upgrade waits for health while a manager is away, so warnings only count until etcd has been checked.
			if f.Level == trouble.Critical || len(status.Managers.Etcd) == 0 {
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
		missing = append(missing, trouble.Texts(trouble.ManagerFailures(status.Managers))...)
		if len(missing) == 0 && status.Managers != nil && status.Managers.Age > elapsed { // a manager may have been stopped since the last check
			missing = append(missing, "the managers have not been checked since this command began")
		}
	}
	if c.Settled {
		missing = append(missing, unsettled(status)...)
	}
	if c.also != nil {
		missing = append(missing, c.also(status)...)
	}
	return status, append(missing, unserved(status, c.Buckets)...), nil
}

// unsettled says why no machine should be taken away. Health alone ignores nodes that are out of the map, and missing standbys.
func unsettled(status client.Status) (missing []string) {
	for _, node := range inactive(status.Members) {
		missing = append(missing, node+" is failed over")
	}
	if status.Maintenance != nil {
		missing = append(missing, "a maintenance window is open")
	}
	return slices.Concat(missing, unhealthy(status.Status), unbalanced(status), trouble.Texts(trouble.ManagerFailures(status.Managers)))
}

func inactive(members []rebalance.Member) (names []string) {
	for _, m := range members {
		if m.Membership != rebalance.Active {
			names = append(names, m.Name)
		}
	}
	return names
}

func busy(status rebalance.Status) []string {
	if status.State != rebalance.Idle {
		return []string{fmt.Sprintf("the manager is %s", status.State)}
	}
	return nil
}

// notUp says which nodes and buckets a rebalance could not work with.
func notUp(status rebalance.Status) (missing []string) {
	for _, member := range status.Members {
		up := slices.ContainsFunc(status.Nodes, func(n rebalance.NodeStatus) bool {
			return n.Node == member.Name && n.State == rebalance.NodeUp && (n.Agent == nil || n.Agent.State == rebalance.AgentConnected)
		})
		if member.Membership == rebalance.Active && !up {
			missing = append(missing, member.Name+" or its agent is not up")
		}
	}
	for _, b := range status.Buckets {
		if b.Hold != "" {
			missing = append(missing, fmt.Sprintf("%s is held: %s", b.Name, b.Hold))
		}
	}
	return missing
}

// unhealthy lists the nodes and copies that are not working. Nodes that were failed over don't count.
func unhealthy(status rebalance.Status) (missing []string) {
	for _, member := range status.Members {
		i := slices.IndexFunc(status.Nodes, func(n rebalance.NodeStatus) bool { return n.Node == member.Name })
		switch {
		case member.Membership != rebalance.Active:
		case i < 0 || status.Nodes[i].State == rebalance.NodeUnknown && status.Nodes[i].Problem == "":
			missing = append(missing, member.Name+" has not answered yet")
		case status.Nodes[i].State != rebalance.NodeUp:
			missing = append(missing, fmt.Sprintf("%s is %s: %s", member.Name, status.Nodes[i].State, status.Nodes[i].Reason))
		case status.Nodes[i].Problem != "" && status.Nodes[i].Problem != rebalance.NodeSlow:
			missing = append(missing, fmt.Sprintf("%s: %s", member.Name, status.Nodes[i].Reason))
		case status.Nodes[i].Agent != nil && status.Nodes[i].Agent.State != rebalance.AgentConnected:
			text := member.Name + ": its agent is not connected"
			if reason := status.Nodes[i].Agent.Reason; reason != "" {
				text += ": " + reason
			}
			missing = append(missing, text)
		}
	}
	missing = append(missing, trouble.Texts(trouble.Contested(status.Contested))...)
	missing = append(missing, trouble.Texts(trouble.UsersBehind(status.UsersBehind))...)
	for _, b := range status.Buckets {
		missing = append(missing, unserving(status, b)...)
		if b.Map.Short > 0 {
			missing = append(missing, fmt.Sprintf("%s: %d vbuckets have too few replicas%s", b.Name, b.Map.Short, scarce(b, status.Members)))
		}
		missing = append(missing, trouble.Texts(trouble.Replicas(b))...)
		if len(b.Held) > 0 {
			missing = append(missing, fmt.Sprintf("%s: %d vbuckets are held: %s", b.Name, len(b.Held), b.Held[0].Reason))
		}
		for _, problem := range b.Problems {
			if problem != b.Hold { // the hold is already listed
				missing = append(missing, b.Name+": "+problem)
			}
		}
	}
	return missing
}

// scarce says that a bucket wants more copies than there are nodes: waiting or another rebalance would not help.
func scarce(b rebalance.BucketStatus, members []rebalance.Member) string {
	nodes := 0
	for _, member := range members {
		if member.Membership == rebalance.Active {
			nodes++
		}
	}
	if b.Replicas < nodes {
		return ""
	}
	return fmt.Sprintf(": %s need %s, and there are %d", trouble.Count(b.Replicas, "replica"), trouble.Count(b.Replicas+1, "active node"), nodes)
}

// unbalanced lists the vbucket moves that are still needed.
func unbalanced(status client.Status) []string {
	missing := busy(status.Status)
	if status.Retry != nil {
		missing = append(missing, "a failed rebalance will start again")
	}
	for _, b := range status.Configuration.Missing {
		missing = append(missing, b.String())
	}
	for _, b := range status.Buckets {
		if b.Map.Planning {
			missing = append(missing, b.Name+": the moves are still being calculated")
		}
		if b.Map.Moving > 0 {
			missing = append(missing, fmt.Sprintf("%s: %d vbuckets have to move", b.Name, b.Map.Moving))
		}
	}
	return missing
}

// unserved says which of the buckets clients cannot use yet, and why.
func unserved(status client.Status, buckets []string) (missing []string) {
	for _, name := range buckets {
		i := slices.IndexFunc(status.Buckets, func(b rebalance.BucketStatus) bool { return b.Name == name })
		if i < 0 {
			text := fmt.Sprintf("there is no bucket %q", name)
			for _, b := range status.Configuration.Missing {
				if b.Name == name {
					text = b.String()
				}
			}
			missing = append(missing, text)
			continue
		}
		missing = append(missing, unserving(status.Status, status.Buckets[i])...)
	}
	return missing
}

// unserving says why clients cannot use all of a bucket.
func unserving(status rebalance.Status, b rebalance.BucketStatus) (missing []string) {
	switch {
	case b.Hold != "":
		return []string{fmt.Sprintf("%s is held: %s", b.Name, b.Hold)}
	case b.Map.Lost+trouble.Unreachable(status, b) > 0:
		return []string{fmt.Sprintf("%s: %d vbuckets have no active", b.Name, b.Map.Lost+trouble.Unreachable(status, b))}
	case b.Checked.IsZero():
		return []string{b.Name + " has not been checked yet"}
	}
	return nil
}

// achieved summarises the conditions that were met.
func (c *waitCommand) achieved(status client.Status) string {
	var is []string
	if c.Healthy {
		is = append(is, "healthy")
	}
	if c.Balanced {
		is = append(is, "balanced")
	}
	if c.Idle {
		is = append(is, "idle")
	}
	if c.Up {
		is = append(is, "up")
	}
	if c.Managers {
		is = append(is, "all managers running")
	}
	if c.Settled {
		is = append(is, "settled")
	}
	if len(c.Buckets) > 0 {
		is = append(is, "serving "+strings.Join(c.Buckets, ", "))
	}
	return fmt.Sprintf("%s: %s, %s", strings.Join(is, ", "), trouble.Count(len(status.Members), "node"), trouble.Count(len(status.Buckets), "bucket"))
}

// show prints the result.
func (c *waitCommand) show(w waited, achieved string, s streams) {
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
