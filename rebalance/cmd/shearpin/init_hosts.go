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

// hostFlags make init write the files of a whole cluster.
type hostFlags struct {
	Host      []string `sep:"none" placeholder:"NAME=ADDRESS[,GROUP]" help:"A machine for an engine and its agent; may be repeated. To add more later, see shearpin machines."`
	Retire    []string `placeholder:"NAME" help:"A machine to take out of the cluster, dead or alive. A new --host takes over its manager, and may have the same name or address."`
	Addresses []string `sep:"none" placeholder:"NAME=ADDRESS,..." help:"${addresses} For an existing machine, this implies --renew."`
	Folder    string   `placeholder:"DIR" help:"The folder for the files of all machines. Default: ./cluster."`
	SSHUser   string   `name:"ssh-user" placeholder:"NAME" help:"Log in as this user with sudo, instead of root. The folder remembers it."`
	Managers  int      `placeholder:"N" help:"Number of managers, on the first machines: 1, or 3 with etcd. Default: 3 if there are enough machines. 1 can grow to 3 later."`
	Daemon    string   `placeholder:"PATH" help:"Path of the engine on the machines (/opt/couchbase/bin/memcached). For a trial, --daemon=embedded runs Shearpin's own KV node."`
	Renew     bool     `help:"Renew the certificates of all machines."`

	hosts     []layout.Host
	addresses map[string][]string
}

func (c *initCommand) wholeCluster() bool {
	return len(c.Host)+len(c.Retire)+len(c.Addresses) > 0 || c.Renew || c.Managers != 0
}

func (c *initCommand) validateHosts() error {
	switch {
	case !c.wholeCluster() && (c.Folder != "" || c.Daemon != ""):
		return errors.New("--folder and --daemon need --host")
	case !c.wholeCluster() && c.SSHUser != "":
		return errors.New("--ssh-user needs --host")
	case !c.wholeCluster():
		return nil
	case len(c.Node)+len(c.Agent) > 0 || c.System || c.Config != defaultConfig:
		return errors.New("--node, --agent, --system and --config are for a single file, and cannot be combined with the flags for a whole cluster")
	case c.Renew && len(c.Retire) > 0:
		return errors.New("--retire cannot be combined with --renew")
	}
	for _, text := range c.Host {
		host, err := layout.ParseHost(text)
		if err != nil {
			return badFlag("--host", printable.Text(text), err.Error())
		}
		c.hosts = append(c.hosts, host)
	}
	if err := c.parseAddresses(); err != nil {
		return err
	}
	c.Folder = cmp.Or(c.Folder, defaultFolder)
	return (&folderFlags{c.Folder, c.SSHUser}).validate()
}

// readOrNew returns the cluster that the folder describes, or a new one without hosts.
func (c *initCommand) readOrNew() (*layout.Cluster, error) {
	known, err := layout.Read(c.Folder)
	if err == nil && known == nil && (c.Renew || len(c.Retire) > 0 || len(c.hosts) == 0) { // its private folder may have been moved away
		err = new(layout.Cluster).CheckIntact(c.Folder)
	}
	switch {
	case err != nil:
		return nil, err
	case known == nil && c.Renew:
		return nil, fmt.Errorf("cannot renew certificates: %s contains no cluster", c.Folder)
	case known == nil && (len(c.Retire) > 0 || len(c.hosts) == 0):
		return nil, fmt.Errorf("%s contains no cluster; a new one needs --host, and has nothing to retire", c.Folder)
	case known == nil:
		managers := 1
		if len(c.hosts) >= 3 {
			managers = 3
		}
		fresh := layout.New(cmp.Or(c.Managers, managers), cmp.Or(c.Daemon, "/opt/couchbase/bin/memcached"), c.Bucket)
		fresh.BucketSettings = c.settings()
		return fresh, c.checkBucket(len(c.hosts))
	case c.bucketFlags != (bucketFlags{}) && c.settings().YAML(len(known.Hosts)) != known.BucketSettings.YAML(len(known.Hosts)):
		return nil, fmt.Errorf("%s already contains a cluster; --vbuckets, --replicas and --quota are only for a new cluster", c.Folder)
	case c.Bucket != defaultBucket && c.Bucket != known.Bucket:
		return nil, fmt.Errorf("%s already contains a cluster; --bucket cannot be changed", c.Folder)
	case c.Renew && known.CheckFinished() != nil:
		return nil, known.CheckFinished()
	}
	known.Daemon = cmp.Or(c.Daemon, known.Daemon)
	return known, nil
}

// alter applies the flags to an existing cluster if they ask for more than new nodes or certificates, and reports whether they do.
func (c *initCommand) alter(cluster *layout.Cluster) (changes bool, err error) {
	if len(cluster.Hosts) == 0 {
		return false, nil
	}
	changes, err = cluster.Alter(c.Folder, c.Retire, c.hosts, c.Managers)
	switch {
	case err == nil && changes && c.Renew:
		return false, errors.New("--renew cannot be combined with a change of the managers")
	case err == nil && !changes && !c.Renew && len(c.hosts) == 0:
		return false, fmt.Errorf("nothing to do: --managers is already %d", cluster.Managers)
	}
	return changes, err
}

// writeCluster writes the folders, and carries out the plan that makes the machines match them.
func (c *initCommand) writeCluster(flags *planFlags, s streams) int {
	cluster, err := c.readOrNew()
	if err != nil {
		return fail(err, exitUsage, s)
	}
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
	if err := flags.confirm(plan, s); err != nil {
		return fail(err, exitFailed, s)
	}
	if err := flags.prepare(func() error { return folder.Write(cluster, c.Folder, c.Renew) }); err != nil {
		return fail(err, exitFailed, s)
	}
	if end, short, err := authority.CutShort(c.Folder); err != nil {
		return fail(err, exitFailed, s)
	} else if short {
		fmt.Fprintf(s.err, "warning: the cluster's CA expires on %s, and no certificate is valid beyond that day. See the runbook \"Replace the CAs\".\n",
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
		fmt.Fprintf(s.err, "These files don't let Prometheus in yet; docs/monitoring.md says what to add: %s\n", strings.Join(unmonitored, ", "))
	}
	return flags.execute(plan, s)
}

// startPlan is for a request that only adds nodes or renews the certificates of the running hosts.
func (c *initCommand) startPlan(cluster *layout.Cluster, added, running []layout.Host, s streams) *deploy.Plan {
	if c.Renew {
		return deploy.For(cluster, c.Folder).StartPlan(added, running)
	}
	if len(added) == 0 {
		fmt.Fprintln(s.err, "The folder already has all of these hosts. Their steps are safe to repeat.")
		added = c.hosts
	}
	return deploy.For(cluster, c.Folder).StartPlan(added, nil)
}

// warnOfAutoFailover warns of the limits of automatic failover on these machines, because init turns it on.
func warnOfAutoFailover(c *layout.Cluster, s streams) {
	shape := settings.Shape{Nodes: len(c.Hosts), Shared: c.Managers > 1}
	if !shape.Shared {
		shape.ManagerOn = c.Hosts[0].Name
	}
	for _, w := range settings.AutoFailoverWarnings(rebalance.AutoFailoverSettings{Mode: rebalance.AutoFailoverOn}, shape) {
		fmt.Fprintf(s.err, "warning: %s.\n", w.Text)
	}
}

func (c *initCommand) parseAddresses() error {
	c.addresses = map[string][]string{}
	for _, text := range c.Addresses {
		name, addresses, err := layout.ParseAddresses(text)
		if err != nil {
			return badFlag("--addresses", printable.Text(text), err.Error())
		}
		c.addresses[name] = append(c.addresses[name], addresses...)
		// Even if the folder has these addresses, the machine may not have its certificates yet.
		c.Renew = c.Renew || !slices.ContainsFunc(c.hosts, func(h layout.Host) bool { return h.Name == name })
	}
	return nil
}

// certify decides which certificates are issued, and refuses to issue any that the machines couldn't use. changes means that machines are replaced.
func (c *initCommand) certify(cluster *layout.Cluster, changes bool) error {
	renew, err := cluster.SetAddresses(c.addresses)
	if err != nil {
		return err
	}
	if renew && changes {
		return errors.New("--addresses cannot change an existing machine while machines are being replaced")
	}
	c.Renew = c.Renew || renew
	return authority.CheckReplacement(cluster, c.Folder, c.Renew)
}
