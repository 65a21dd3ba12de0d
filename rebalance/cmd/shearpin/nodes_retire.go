package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// nodesRetireCommand takes nodes out of the cluster, whatever state they are in.
type nodesRetireCommand struct {
	managerFlags

	Names     []string      `arg:"" name:"node" help:"The nodes. Those that are no longer members are ignored."`
	AllowLoss bool          `help:"Remove nodes even if they may have data that no other node has, and that can't be saved."`
	AllowDown bool          `help:"Accept only part of that loss: the last changes of nodes that are down. Lost vbuckets still stop the command."`
	Check     bool          `help:"Only wait until the first step could begin, or say what prevents it. Nothing changes."`
	Timeout   time.Duration `default:"5m" help:"How long to wait for a manager, for nodes, or for another rebalance to end (${default})."`
}

func (c *nodesRetireCommand) validate() error {
	return cmp.Or(checkPositive("--timeout", c.Timeout), c.managerFlags.validate())
}

// minDowntime is how long a node must have been down before "nodes retire" fails it over. This
// gives a node that is merely restarting time to come back, so that it can be removed by a
// rebalance instead.
const minDowntime = 10 * time.Second

// retirement is the next action to take in order to retire nodes. At most one field is set. If none
// is, the nodes have all left the cluster.
//
//   - waitFor lists reasons to wait.
//   - failOver lists nodes to fail over.
//   - remove lists failed-over nodes to remove.
//   - empty lists running nodes to drain with a rebalance.
type retirement struct {
	waitFor, failOver, remove, empty []string
}

func nextRetirement(status rebalance.Status, names []string, now time.Time) retirement {
	var down, failedOver, up, unclear []string
	for _, m := range status.Members {
		i := slices.IndexFunc(status.Nodes, func(n rebalance.NodeStatus) bool { return n.Node == m.Name })
		switch {
		case !slices.Contains(names, m.Name):
		case m.Membership != rebalance.Active:
			failedOver = append(failedOver, m.Name)
		case i >= 0 && status.Nodes[i].State == rebalance.NodeUp:
			up = append(up, m.Name)
		case i >= 0 && status.Nodes[i].State == rebalance.NodeDown && now.Sub(status.Nodes[i].Since) >= minDowntime:
			down = append(down, m.Name)
		default:
			unclear = append(unclear, m.Name+" doesn't answer, but may be restarting")
		}
	}
	holdsCopies := func(node string) bool { // after a failover that was refused for some vbuckets
		return slices.ContainsFunc(status.Buckets, func(b rebalance.BucketStatus) bool {
			return b.Map.Nodes[node] != rebalance.CopyCount{}
		})
	}
	switch {
	case len(unclear) > 0:
		return retirement{waitFor: unclear}
	case status.State == rebalance.FailingOver && len(down) > 0: // an automatic failover, during which another would be refused
		return retirement{waitFor: busy(status)}
	case len(down) > 0 || slices.ContainsFunc(failedOver, holdsCopies):
		return retirement{failOver: append(down, failedOver...)}
	case len(failedOver)+len(up) == 0:
		return retirement{}
	case len(busy(status)) > 0:
		return retirement{waitFor: busy(status)}
	case len(failedOver) > 0:
		return retirement{remove: failedOver}
	case len(notUp(status)) > 0:
		return retirement{waitFor: notUp(status)}
	}
	return retirement{empty: up}
}

var errLostVBuckets = fmt.Errorf("some vbuckets are lost, and a node that was failed over may have their data: add it back, or, %w",
	rebalance.ErrLossNotAllowed)

// isDown reports whether a node's engine is gone, so that its diverged changes can't be saved.
func isDown(status client.Status, name string) bool {
	return slices.ContainsFunc(status.Nodes, func(n rebalance.NodeStatus) bool { return n.Node == name && n.Gone() })
}

// refusal returns an error if removing the nodes would need a consent that the flags don't give. It
// lets the command stop before it has changed anything.
func (c *nodesRetireCommand) refusal(status client.Status, next retirement) error {
	isPersistent := func(b rebalance.BucketStatus) bool { return b.Kind != rebalance.Ephemeral }
	down := lists.Keep(slices.Concat(next.failOver, next.remove), func(name string) bool {
		isDrained := slices.ContainsFunc(status.Members, func(m rebalance.Member) bool { return m.Name == name && m.Drained })
		return isDown(status, name) && !isDrained
	})
	switch {
	case c.AllowLoss:
	case next.remove != nil && hasLostVBuckets(status):
		return errLostVBuckets
	case !c.AllowDown && len(down) > 0 && slices.ContainsFunc(status.Buckets, isPersistent):
		return fmt.Errorf("%s is down, so any changes that only it has can't be saved: start it, or, %w",
			down[0], rebalance.ErrLossNotAllowed)
	}
	return nil
}

// warnOfUnknownNames warns about names that are not members. They are not an error, because an
// interrupted script may repeat the command after the nodes have been retired.
func (c *nodesRetireCommand) warnOfUnknownNames(members []rebalance.Member, s streams) {
	for _, name := range c.Names {
		if !slices.ContainsFunc(members, func(m rebalance.Member) bool { return m.Name == name }) {
			fmt.Fprintf(s.err, "warning: %s is not a member: it was retired earlier, or the name is wrong.\n", advice.Word(name))
		}
	}
}

// check verifies that the first step of retiring the nodes could begin, without taking that step.
// If it couldn't, check keeps trying until c.Timeout has passed, because a node may be about to
// return, or an automatic failover may be running.
func (c *nodesRetireCommand) check(s streams) int {
	api, err := c.client()
	if err != nil {
		return reportError(err, exitUsage, c.JSON, s)
	}
	defer api.Close()
	// Let the wait below time out a second before ctx does. Its error says why the nodes can't be
	// retired, whereas that of ctx wouldn't.
	ctx, cancel := context.WithTimeout(context.Background(), c.Timeout+time.Second)
	defer cancel()
	wait := waitCommand{managerFlags: c.managerFlags, Timeout: c.Timeout, Verbose: !c.JSON, also: func(status client.Status) []string {
		// A real retirement waits for minDowntime in case a node is only restarting. A check
		// needn't, so pass a time at which that wait is over.
		next := nextRetirement(status.Status, c.Names, time.Now().Add(minDowntime))
		err := c.refusal(status, next)
		if err == nil && next.failOver != nil {
			_, err = api.CheckFailover(ctx, rebalance.FailoverRequest{Nodes: next.failOver})
		}
		if err != nil {
			return []string{err.Error()}
		}
		return next.waitFor
	}}
	_, exit := wait.await(s)
	if exit == exitComplete {
		printResult(s, c.JSON, map[string][]string{"can_retire": c.Names},
			fixedText[map[string][]string]("%s can be removed", advice.And(c.Names)))
	}
	return exit
}

// hasLostVBuckets reports whether a bucket has vbuckets without any copy. It ignores caches,
// because any rebalance recreates their lost vbuckets.
func hasLostVBuckets(status client.Status) bool {
	return slices.ContainsFunc(status.Buckets, func(b rebalance.BucketStatus) bool {
		return b.Map.Lost > 0 && b.Eviction != rebalance.AutoDelete
	})
}

// isOvertaken reports whether the manager refused a request because the cluster changed after we
// read its status. For example, somebody else may have started a rebalance, or already removed the
// node.
func isOvertaken(err error) bool {
	return hasCode(err, client.CodeRunning) || hasCode(err, client.CodeFailover) || hasCode(err, client.CodeUnknownNode)
}

// maxRetirementSteps bounds the loop that retires nodes. A step is repeated whenever another
// command gets in first, which could otherwise go on forever.
const maxRetirementSteps = 1000

func (c *nodesRetireCommand) run(s streams) int {
	if c.Check {
		return c.check(s)
	}
	var next retirement
	wait := waitCommand{managerFlags: c.managerFlags, Timeout: c.Timeout, Verbose: !c.JSON, also: func(status client.Status) []string {
		next = nextRetirement(status.Status, c.Names, time.Now())
		return next.waitFor
	}}
	var failedOn []string       // the nodes that the last rebalance could not empty
	steps := 3*len(c.Names) + 2 // each node takes at most three, unless other commands get in between
	for step := 0; step < steps && step < maxRetirementSteps; step++ {
		status, exit := wait.await(s)
		if step == 0 && exit == exitComplete {
			c.warnOfUnknownNames(status.Members, s)
		}
		switch refusal := c.refusal(status, next); {
		case exit != exitComplete:
		case refusal != nil:
			exit = c.status(&client.Problem{Code: client.CodeUnsafe, Text: refusal.Error()}, s)
		case next.failOver != nil:
			exit = (&failoverCommand{managerFlags: c.managerFlags, Nodes: next.failOver}).run(s)
		case next.empty != nil && slices.Equal(next.empty, failedOn):
			exit = exitFailed
		case next.empty != nil:
			var refusal error
			exit = c.follow(func(api *client.Client, ctx context.Context) (started client.Started, err error) {
				started, refusal = api.Rebalance(ctx, client.RebalanceRequest{Remove: next.empty})
				return started, refusal
			}, s)
			if isOvertaken(refusal) {
				exit = exitComplete
				steps++
			} else if exit == exitFailed { // a node that has just died still shows as up, so check again
				failedOn, exit = next.empty, exitComplete
			}
		case next.remove == nil:
			printResult(s, c.JSON, map[string]any{"retired": c.Names, "changed": step > 0},
				fixedText[map[string]any]("retired %s", advice.And(c.Names)))
			return exitComplete
		default:
			removal := rebalance.Removal{AllowLoss: c.AllowLoss || (c.AllowDown && isDown(status, next.remove[0]))}
			exit = c.ask(s, func(ctx context.Context, api *client.Client) error {
				if err := api.RemoveNodeWith(ctx, next.remove[0], removal); !isOvertaken(err) {
					return err
				}
				steps++
				return nil
			})
		}
		if exit != exitComplete {
			return exit
		}
	}
	return c.status(errors.New("the nodes are still members: is another command adding them back?"), s)
}
