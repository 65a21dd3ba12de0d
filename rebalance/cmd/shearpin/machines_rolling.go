package main

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/deploy"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/folder"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/prometheus"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/trouble"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/conditions"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/problems"
	"github.com/shearpin/shearpin/rebalance/internal/util/boundedfile"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
	"github.com/shearpin/shearpin/rebalance/internal/util/release"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// The subcommands of machines that work on one machine at a time.
type (
	rollingFlags struct {
		planFlags

		Timeout time.Duration `default:"10m" help:"How long the cluster may take to settle, or a machine to boot (${default}). A warm-up may take longer if it makes progress."`
	}
	machinesRestartCommand struct {
		rollingFlags

		Run     string `placeholder:"COMMAND" help:"A shell command to run as root on each machine while its engine is stopped. It runs to its end even if the connection is lost."`
		Reboot  bool   `help:"Reboot each machine, after --run, instead of only restarting its engine."`
		InPlace bool   `help:"Don't fail a node over gracefully first. Clients can't use its vbuckets while it restarts."`
		Abandon bool   `help:"Abandon an unfinished restart or upgrade, whoever started it: bring back the node that is out, and restart no others."`
	}
	machinesUpgradeCommand struct {
		rollingFlags

		Package string `arg:"" help:"The Debian package of Shearpin."`
		Force   bool   `help:"Install the package even if its release cannot read the store or a configuration."`
	}
	handOverCommand struct {
		managerFlags

		Node    string        `arg:"" help:"The node."`
		Timeout time.Duration `default:"10m" help:"How long to wait until the cluster can spare the node (${default})."`
	}
	recordRestartCommand struct {
		managerFlags

		Unfinished bool `help:"A rolling restart is unfinished. Without this flag, its record is cleared."`
		Run        bool `help:"It runs a command."`
		Reboot     bool `help:"It reboots the machines."`
		InPlace    bool `help:"It leaves out the graceful failover."`

		Node string `help:"It is about to fail this node over."`
	}
)

func (f *rollingFlags) validate() error {
	return cmp.Or(f.planFlags.validate(), checkPositive("--timeout", f.Timeout))
}

func (c *machinesRestartCommand) run(s streams) int {
	if c.Abandon && (c.Run != "" || c.Reboot || c.InPlace) {
		return fail(errors.New("--abandon can't be combined with --run, --reboot or --in-place"), exitUsage, s)
	}
	work := deploy.Rolling{Command: c.Run, Reboot: c.Reboot, InPlace: c.InPlace, AddBackTimeout: min(c.Timeout, longestAddBack)}
	work.Abandon = c.Abandon
	return c.withLock(s, func() int { return c.roll(work, s) })
}

// maxPackage bounds the package of an upgrade, in bytes.
const maxPackage = 1 << 30

func (c *machinesUpgradeCommand) run(s streams) int {
	digest := sha256.New()
	if err := boundedfile.Copy(digest, c.Package, maxPackage); err != nil {
		return fail(err, exitUsage, s)
	}
	work := deploy.Rolling{Package: c.Package, Digest: fmt.Sprintf("%x", digest.Sum(nil)), Force: c.Force}
	return c.withLock(s, func() int { return c.roll(work, s) })
}

func (f *rollingFlags) roll(work deploy.Rolling, s streams) int {
	cluster, err := f.cluster()
	if err == nil {
		err = cmp.Or(cluster.CheckFinished(), folder.ProtectTokens(cluster, f.Folder))
	}
	if err == nil {
		work.Program, err = os.Executable()
	}
	if err != nil {
		return fail(err, exitUsage, s)
	}
	if !f.Script { // with an outdated folder, the managers would be the wrong ones to ask
		if exit := f.runPlan(deploy.For(cluster, f.Folder).ProgressPlan(work), s); exit != exitComplete {
			return exit
		}
	}
	anyLeader := waitCommand{Config: f.Folder, Timeout: min(f.Timeout, time.Minute), Verbose: true}
	status, exit := anyLeader.await(s)
	if exit != exitComplete {
		return exit
	}
	work.Timeout = f.Timeout
	work.Marks, _ = fs.Glob(os.DirFS(layout.Progress(f.Folder)), "*") // the pattern is valid
	plan, err := rollingPlan(cluster, f.Folder, work, status)
	if err == nil {
		err = f.confirm(plan, s)
	}
	if err != nil {
		return fail(err, exitFailed, s)
	}
	if exit := f.execute(plan, s); exit != exitComplete {
		return exit
	}
	isRolledBack := work.Force // after a forced rollback, no manager may be left to ask
	if !f.Script && !work.Abandon {
		if now, answered := review(anyLeader.managerFlags, s); answered {
			status, isRolledBack = now, isOlderRelease(now.Release)
		}
	}
	err = errors.Join(folder.WriteAccess(f.Folder), folder.RememberUser(f.Folder, f.SSHUser))
	if err == nil && work.Package != "" {
		err = f.concludeUpgrade(status, isRolledBack, s)
	}
	return finish(err, s)
}

// review returns the status after a rolling restart or upgrade, if a manager answers. It prints any
// reasons why newly started clients can't use the cluster. The work can succeed in spite of such
// problems, because its final wait ignores them, so the operator has to be told.
func review(manager managerFlags, s streams) (status client.Status, answered bool) {
	manager.ask(s, func(ctx context.Context, api *client.Client) error { // it prints its error, but the work is done anyway
		now, err := api.Status(ctx)
		if err != nil {
			return err
		}
		status, answered = now, true
		for _, problem := range trouble.Of(now).Summary() {
			if problem.IsOfClients {
				s.warn(problem.Text)
			}
		}
		return nil
	})
	return status, answered
}

// isOlderRelease reports whether a manager's release, such as "shearpin 1.4", is older than this
// command's.
func isOlderRelease(name string) bool {
	numbers := func(name string) []int {
		n := make([]int, 2)
		_, _ = fmt.Sscanf(name, "%s %d.%d", new(string), &n[0], &n[1]) // the rest stay 0
		return n
	}
	return slices.Compare(numbers(name), numbers(release.Name)) < 0
}

// concludeUpgrade says what is left to do once a package has been installed. After a rollback, it
// recommends no setting and no alert, because the older release may not know them.
func (f *rollingFlags) concludeUpgrade(status client.Status, isRolledBack bool, s streams) error {
	if isRolledBack {
		fmt.Fprintln(s.err, advice.RolledBack())
		return nil
	}
	for _, note := range unusedSafeguards(status.Status) {
		fmt.Fprintln(s.err, note)
	}
	return prometheus.UpgradeAlerts(f.Folder, s.err)
}

// unusedSafeguards returns a note for each of these features that is turned off:
//   - handovers, which move a node's actives away before its engine stops
//   - the failover of nodes with bad disks
//   - the background comparison of replicas with their actives
//
// "shearpin init" turns them all on for a new cluster, but an upgrade leaves them off.
func unusedSafeguards(s rebalance.Status) (notes []string) {
	const where = " in each manager's cluster.yaml, and reload them."
	if auto := s.AutoFailover; auto == nil || auto.HandOver == nil || !*auto.HandOver {
		notes = append(notes, "Handovers are off, so a reboot takes the machine's vbuckets offline. To turn them on, "+
			"set hand_over: true, with mode: on and an add_back_after, under auto_failover"+where)
	}
	if auto := s.AutoFailover; auto == nil || auto.DiskPeriod <= 0 {
		notes = append(notes, "A node whose disk goes bad isn't failed over. To change that, "+
			"set disk_period: 2m, with mode: on, under auto_failover"+where)
	}
	if slices.ContainsFunc(s.Buckets, func(b rebalance.BucketStatus) bool { return b.Replicas > 0 && b.Comparison == nil }) {
		notes = append(notes, "The background comparison is off, so copies that differ go unnoticed. To turn it on, "+
			"set verify_interval: 168h"+where)
	}
	return notes
}

// rollingPlan checks a rolling restart or upgrade against the status of the running cluster. It
// returns the plan for it, with notes on what clients will notice.
func rollingPlan(cluster *layout.Cluster, dir string, work deploy.Rolling, status client.Status) (*deploy.Plan, error) {
	if work.Abandon {
		return deploy.For(cluster, dir).AbandonPlan(work), nil
	}
	hosts := layout.Names(cluster.Hosts)
	var members []string
	for _, m := range status.Members {
		members = append(members, m.Name)
	}
	slices.Sort(hosts)
	slices.Sort(members)
	if !slices.Equal(hosts, members) {
		return nil, fmt.Errorf("the folder has the machines %q, but the cluster has the nodes %q: "+
			"finish adding or retiring machines first", hosts, members)
	}
	stalled := notPersisting(status)
	if len(stalled) > 0 && work.InPlace {
		return nil, fmt.Errorf("a restart in place would lose the changes that %s only has in memory: "+
			"the status says how to save them", advice.And(stalled))
	}
	if err := checkCertificates(status, work); err != nil {
		return nil, err
	}
	work.Leader, work.Ailing = leadingHost(cluster.Hosts, status.Managers), ailingNodes(status)
	plan := deploy.For(cluster, dir).RollingPlan(work)
	note := func(format string, args ...any) {
		plan.Notes = append(plan.Notes, printable.Text(fmt.Sprintf(format, args...)))
	}
	for _, b := range status.Buckets {
		// Find out whether durable writes can still reach a majority while one node is down. Test
		// that on a sample chain with the bucket's number of replicas, from which one node is
		// removed.
		keepsMajority := insync.Durable(vbmap.Chain(members).Aligned(b.Replicas + 1).Without(members[0]))
		switch {
		case work.Package != "" && b.HasMinDurability():
			note("%s has a minimum durability, so all writes are delayed for a few seconds as each agent restarts.", b.Name)
		case work.Package != "":
			note("%s: clients keep working. Durable writes are delayed for a few seconds as each agent restarts.", b.Name)
		case b.Kind == rebalance.Ephemeral && b.Replicas == 0:
			return nil, fmt.Errorf("%s is ephemeral and has no replicas, so a restart would empty it: add a replica, or delete the bucket",
				b.Name)
		case work.InPlace && b.Kind == rebalance.Ephemeral:
			note("%s is ephemeral, so a restart empties a node's copies. "+
				"Its replicas take over afterwards, and may lack the last plain writes.", b.Name)
		case work.InPlace:
			note("%s: while a node restarts, clients can't use its vbuckets, and those that need its replicas cannot accept %s.",
				b.Name, problems.DurableWrites(b))
		case b.Replicas == 0, len(members) == 1:
			return nil, fmt.Errorf("%s has no replicas that could take over: add one, or accept the downtime with --in-place", b.Name)
		case !keepsMajority && b.HasMinDurability():
			note("%s has a minimum durability and no copy to spare, so all writes to a node's vbuckets fail "+
				"from its failover until its rebalance. Reads keep working.", b.Name)
		case !keepsMajority:
			note("%s has no copy to spare, so durable writes to a node's vbuckets pause: "+
				"they fail from its failover until its rebalance. Reads and other writes keep working.", b.Name)
		default:
			note("%s: reads and writes keep working, including durable ones.", b.Name)
		}
	}
	if work.Reboot && min(cluster.Managers, len(cluster.Hosts)) < 3 {
		note("While a manager's machine reboots, no manager leads, so nothing is repaired or failed over.")
	}
	if work.Leader == "" {
		note("The leader's machine is unknown, so it may not come last.")
	}
	if len(work.Ailing) > 0 {
		note("The status shows problems on %s. Such machines come first.", advice.And(work.Ailing))
	}
	first := conditions.Stop{Sort: conditions.Restart, IgnoresClients: true}
	if work.Package != "" {
		first.Sort = conditions.Upgrade
	}
	if len(stalled) > 0 {
		first.Node = stalled[0]
	}
	if missing := trouble.Unsettled(status, first); len(missing) > 0 {
		note("The cluster has not settled yet: %s.", strings.Join(missing, "; "))
	}
	return plan, nil
}

// leadingHost returns the name of the leader's host, or "" if the leader doesn't know its own
// address, as behind NAT.
func leadingHost(hosts []layout.Host, managers *client.Managers) string {
	if managers == nil {
		return hosts[0].Name
	}
	for _, h := range hosts {
		if at, err := url.Parse(managers.Leader.URL); err == nil && at.Hostname() == h.Address {
			return h.Name
		}
	}
	return ""
}

func (c *recordRestartCommand) run(s streams) int {
	return c.ask(s, func(ctx context.Context, api *client.Client) error {
		restart := cluster.RollingRestart{Unfinished: c.Unfinished, Run: c.Run, Reboot: c.Reboot, InPlace: c.InPlace, Node: c.Node}
		return api.SetRollingRestart(ctx, restart)
	})
}

func (c *handOverCommand) run(s streams) int {
	var out bool
	wait := waitCommand{
		managerFlags: c.managerFlags, Timeout: c.Timeout, Verbose: true, also: func(status client.Status) (missing []string) {
			out, missing = handedOver(status, c.Node)
			return missing
		},
	}
	if _, exit := wait.await(s); exit != exitComplete || out {
		return exit
	}
	c.Reason = cmp.Or(c.Reason, "rolling restart")
	return (&failoverCommand{managerFlags: c.managerFlags, Nodes: []string{c.Node}, Graceful: true}).run(s)
}

// handedOver reports whether the node is already failed over and gone from all maps, as an earlier,
// interrupted attempt may have left it. It also returns the reasons, if any, why the node's machine
// can't be taken down yet.
func handedOver(status client.Status, node string) (out bool, missing []string) {
	out = slices.Equal(failedOver(status.Members), []string{node}) &&
		!slices.ContainsFunc(status.Buckets, func(b rebalance.BucketStatus) bool {
			return b.Map.Lost > 0 || b.Map.Nodes[node] != rebalance.CopyCount{}
		})
	if !out {
		// An interrupted graceful failover may have moved some of the node's actives away.
		return false, trouble.Unsettled(status, conditions.Stop{Sort: conditions.Restart, Node: node, IsOut: true})
	}
	return true, slices.Concat(busy(status.Status), notUp(status.Status), trouble.ManagerFailures(status.Managers).Texts())
}
