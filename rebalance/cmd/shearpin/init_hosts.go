package main

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
)

// hostFlags make init write the files of a whole cluster.
type hostFlags struct {
	Host      []string `sep:"none" placeholder:"NAME=ADDRESS[,GROUP]" help:"A machine for an engine and its agent; may be repeated. To add more later, see shearpin machines."`
	Addresses []string `sep:"none" placeholder:"NAME=ADDRESS,..." help:"${addresses}"`
	Folder    string   `placeholder:"DIR" help:"The folder for the files of all machines. Default: ./cluster."`
	SSHUser   string   `name:"ssh-user" placeholder:"NAME" help:"Log in as this user with sudo, instead of root. The folder remembers it."`
	Managers  int      `placeholder:"N" help:"Number of managers, on the first machines of different groups: 1, or 3 with etcd. Default: 3 if there are enough machines. You can go from 1 to 3 later."`
	Daemon    string   `placeholder:"PATH" help:"Path of the engine on the machines (/opt/couchbase/bin/memcached). For a trial, --daemon=embedded runs Shearpin's own KV node."`

	change hostChange
}

// script translates the flags of "shearpin init" into those of "shearpin machines". It always sets
// --script, because init prints its steps as a script instead of running them.
func (f *hostFlags) script() planFlags {
	return planFlags{Folder: cmp.Or(f.Folder, defaultFolder), SSHUser: f.SSHUser, Script: true}
}

func (c *initCommand) wholeCluster() bool {
	return len(c.Host)+len(c.Addresses) > 0 || c.Managers != 0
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
		return errors.New("--node, --agent, --system and --config are for a single file, " +
			"and cannot be combined with the flags for a whole cluster")
	}
	c.change = hostChange{planFlags: c.script(), managers: c.Managers, daemon: c.Daemon}
	return cmp.Or(c.change.parse("--host", c.Host, c.Addresses), c.change.validate())
}

// runOnHosts writes the folder of a whole cluster.
func (c *initCommand) runOnHosts(s streams) int {
	hasChosenReplicas := false
	exit := c.change.runOn(func() (*layout.Cluster, error) {
		cluster, err := c.readOrNew()
		hasChosenReplicas = err == nil && len(cluster.Hosts) == 0 && c.Replicas == nil && hasRoomForSafeReplicas(len(c.change.hosts))
		if hasChosenReplicas {
			cluster.BucketSettings.Replicas = new(settings.SafeReplicas)
		}
		return cluster, err
	}, s)
	if exit == exitComplete && hasChosenReplicas {
		fmt.Fprintf(s.err, "%s %s.\n", c.Bucket, safeReplicasCost)
	}
	return exit
}

// readOrNew returns the cluster that the folder describes, or a new one without hosts.
func (c *initCommand) readOrNew() (*layout.Cluster, error) {
	dir := c.change.Folder
	hosts := c.change.hosts
	renew := c.change.renew
	known, err := layout.Read(dir)
	// These requests only make sense for an existing cluster: new addresses for its hosts, or
	// giving no hosts at all. If cluster.json is missing, the user may have moved the cluster's
	// private files away, so check for that and report it.
	if err == nil && known == nil && (renew || len(hosts) == 0) {
		err = new(layout.Cluster).CheckIntact(dir)
	}
	switch {
	case err != nil:
		return nil, err
	case known == nil && renew:
		return nil, fmt.Errorf("cannot renew certificates: %s contains no cluster", dir)
	case known == nil && len(hosts) == 0:
		return nil, fmt.Errorf("%s contains no cluster; a new one needs --host", dir)
	case known == nil:
		managers := 1
		if len(hosts) >= 3 {
			managers = 3
		}
		fresh := layout.New(cmp.Or(c.Managers, managers), cmp.Or(c.Daemon, "/opt/couchbase/bin/memcached"), c.Bucket)
		fresh.BucketSettings = c.settings()
		return fresh, c.checkBucket(len(hosts))
	case c.bucketFlags != (bucketFlags{}) && !c.repeatsBucketOf(known):
		return nil, fmt.Errorf("%s already contains a cluster; --vbuckets, --replicas and --quota are only for a new cluster", dir)
	case c.Bucket != defaultBucket && c.Bucket != known.Bucket:
		return nil, fmt.Errorf("%s already contains a cluster; --bucket cannot be changed", dir)
	}
	return known, nil
}

// repeatsBucketOf reports whether the flags describe the first bucket of an existing cluster. The
// default number of replicas depends on the release and on the hosts that the cluster began with,
// so without --replicas any number matches.
func (c *initCommand) repeatsBucketOf(known *layout.Cluster) bool {
	given := c.settings()
	given.Replicas = cmp.Or(given.Replicas, known.BucketSettings.Replicas)
	return given.YAML(len(known.Hosts)) == known.BucketSettings.YAML(len(known.Hosts))
}
