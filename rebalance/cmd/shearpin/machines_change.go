package main

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/authority"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/deploy"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/folder"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/prometheus"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// hostChange is a request to add or retire machines, or to renew their certificates.
type hostChange struct {
	planFlags

	hosts     []layout.Host
	addresses map[string][]string
	retire    []string
	renew     bool
	// managers and daemon are new values for the cluster's settings; a zero value leaves a setting
	// unchanged.
	managers int
	daemon   string
}

// parse parses the arguments that describe the new machines, and the values of --addresses. The
// first argument is what error messages call a machine's argument, such as "machine".
func (c *hostChange) parse(label string, hosts, addresses []string) error {
	for _, text := range hosts {
		host, err := layout.ParseHost(text)
		if err != nil {
			return badFlag(label, printable.Text(text), err.Error())
		}
		c.hosts = append(c.hosts, host)
	}
	c.addresses = map[string][]string{}
	for _, text := range addresses {
		name, others, err := layout.ParseAddresses(text)
		if err != nil {
			return badFlag("--addresses", printable.Text(text), err.Error())
		}
		c.addresses[name] = append(c.addresses[name], others...)
		// Giving addresses for an existing machine implies renewing the certificates, which must
		// cover those addresses. Renew even if the cluster folder already lists the addresses,
		// because the machine may not have received the matching certificates yet.
		c.renew = c.renew || !slices.Contains(layout.Names(c.hosts), name)
	}
	return nil
}

// parseAndRun carries out a subcommand of machines.
func (c *hostChange) parseAndRun(hosts, addresses []string, s streams) int {
	if err := c.parse("machine", hosts, addresses); err != nil {
		return fail(err, exitUsage, s)
	}
	return c.runOn(c.cluster, s)
}

// runOn locks the folder, and applies the request to the cluster that read returns.
func (c *hostChange) runOn(read func() (*layout.Cluster, error), s streams) int {
	return c.withLock(s, func() int {
		cluster, err := read()
		if err != nil {
			return fail(err, exitUsage, s)
		}
		return c.apply(cluster, s)
	})
}

// alter updates the description of an existing cluster if the request retires machines or changes
// the managers, and reports whether it did. It normally returns false for a request that only adds
// nodes or renews certificates, which the caller must then handle itself.
func (c *hostChange) alter(cluster *layout.Cluster) (changes bool, err error) {
	if len(cluster.Hosts) == 0 {
		return false, nil
	}
	changes, err = cluster.Alter(c.Folder, c.retire, c.hosts, c.managers)
	switch {
	case err == nil && changes && c.renew:
		return false, errors.New("--addresses for an existing machine cannot be combined with a change of the managers")
	case err == nil && !changes && !c.renew && len(c.hosts) == 0:
		return false, fmt.Errorf("nothing to do: --managers is already %d", cluster.Managers)
	}
	return changes, err
}

// apply carries out the request. It builds a plan and has the operator confirm it. It then writes
// the machines' new files to the cluster folder, and runs the plan to bring the machines in line
// with those files.
func (c *hostChange) apply(cluster *layout.Cluster, s streams) int {
	if err := cluster.CheckFinished(); c.renew && err != nil {
		return fail(err, exitUsage, s)
	}
	cluster.Daemon = cmp.Or(c.daemon, cluster.Daemon)
	running := cluster.Hosts
	var added []layout.Host
	changes, err := c.alter(cluster)
	if err == nil && !changes {
		added, err = cluster.Add(c.hosts)
	}
	if err == nil {
		err = c.certify(cluster, changes)
	}
	if err != nil {
		return fail(err, exitUsage, s)
	}
	var plan *deploy.Plan
	if changes {
		plan = deploy.For(cluster, c.Folder).ChangePlan()
	} else {
		plan = c.startPlan(cluster, added, running, s)
	}
	if err := c.confirm(plan, s); err != nil {
		return fail(err, exitFailed, s)
	}
	if err := c.prepare(func() error { return folder.Write(cluster, c.Folder, c.renew) }); err != nil {
		return fail(err, exitFailed, s)
	}
	if end, short, err := authority.CutShort(c.Folder); err != nil {
		return fail(err, exitFailed, s)
	} else if short {
		fmt.Fprintf(s.err,
			"warning: the cluster's CA expires on %s, and no certificate is valid beyond that day. See the runbook \"Replace the CAs\".\n",
			end.Format(time.DateOnly))
	}
	warnOfAutoFailover(cluster, s)
	unmonitored, err := prometheus.WithoutReadToken(cluster, c.Folder)
	if err != nil {
		return fail(err, exitFailed, s)
	}
	fmt.Fprintf(s.err, "The files are in %s. Keep that folder safe: it gives control of the cluster.\n", c.Folder)
	fmt.Fprintf(s.err, "Prometheus's configuration is %s.\n", prometheus.Path(c.Folder))
	if len(unmonitored) > 0 {
		fmt.Fprintf(s.err, "These files don't let Prometheus in yet; docs/monitoring.md says what to add: %s\n",
			strings.Join(unmonitored, ", "))
	}
	return c.execute(plan, s)
}

// startPlan returns the plan that sets up and starts newly added hosts. If c.renew is set, the plan
// also renews the certificates of the running hosts.
func (c *hostChange) startPlan(cluster *layout.Cluster, added, running []layout.Host, s streams) *deploy.Plan {
	if c.renew {
		return deploy.For(cluster, c.Folder).StartPlan(added, running)
	}
	if len(added) == 0 {
		fmt.Fprintln(s.err, "The folder already has all of these hosts. Their steps are safe to repeat.")
		added = c.hosts
	}
	return deploy.For(cluster, c.Folder).StartPlan(added, nil)
}

// warnOfAutoFailover warns of the limitations of automatic failover on these machines, because init
// enables automatic failover.
func warnOfAutoFailover(c *layout.Cluster, s streams) {
	shape := settings.Shape{Nodes: len(c.Hosts), Shared: c.Managers > 1}
	if !shape.Shared {
		shape.ManagerOn = c.Hosts[0].Name
	}
	for _, w := range settings.AutoFailoverWarnings(rebalance.AutoFailoverSettings{Mode: rebalance.AutoFailoverOn}, shape) {
		fmt.Fprintf(s.err, "warning: %s.\n", w.Text)
	}
	if group := c.GroupWithQuorum(); group != "" {
		fmt.Fprintf(s.err, "warning: automatic failover cannot act if the group %s fails, because most managers run there. "+
			"It needs a manager in each of three groups.\n", group)
	}
}

// certify records the machines' extra addresses, and sets c.renew if they call for new
// certificates. It fails if the request conflicts with an unfinished replacement of the CAs or
// secrets.
//
// The last argument says whether the request retires machines or changes the managers. Such a
// request can't also change an existing machine's addresses.
func (c *hostChange) certify(cluster *layout.Cluster, changes bool) error {
	renew, err := cluster.SetAddresses(c.addresses)
	if err != nil {
		return err
	}
	if renew && changes {
		return errors.New("--addresses cannot change an existing machine while machines are being replaced")
	}
	c.renew = c.renew || renew
	return authority.CheckReplacement(cluster, c.Folder, c.renew)
}
