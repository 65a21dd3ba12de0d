package main

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/authority"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/deploy"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/folder"
)

// replaceFlags make init replace the CAs or the secrets of a cluster that it has written.
type replaceFlags struct {
	ReplaceCA      string   `name:"replace-ca" placeholder:"STEP" help:"Replace the CAs and all keys without downtime, in three steps: trust, switch and drop. See the runbook."`
	Without        []string `placeholder:"NAME" help:"Leave a machine that is down out of the steps trust and switch."`
	ReplaceSecrets bool     `help:"Replace the engines' password and the tokens while the cluster runs."`
}

// The steps of --replace-ca.
const (
	stepTrust  = "trust"
	stepSwitch = "switch"
	stepDrop   = "drop"
)

func (c *initCommand) replaces() bool { return c.ReplaceCA != "" || c.ReplaceSecrets }

func (c *initCommand) validateReplacement() error {
	others := len(c.Node)+len(c.Agent) > 0 || c.System || c.Config != defaultConfig || c.Bucket != defaultBucket || c.wholeCluster() || c.Daemon != ""
	switch {
	case c.ReplaceCA != "" && c.ReplaceCA != stepTrust && c.ReplaceCA != stepSwitch && c.ReplaceCA != stepDrop:
		return badFlag("--replace-ca", c.ReplaceCA, "must be trust, switch or drop")
	case len(c.Without) > 0 && c.ReplaceCA != stepTrust && c.ReplaceCA != stepSwitch:
		return errors.New("--without is only for the steps trust and switch; the others need all machines, so retire one that is gone")
	case others, c.bucketFlags != (bucketFlags{}), c.ReplaceCA != "" && c.ReplaceSecrets:
		return errors.New("--replace-ca and --replace-secrets cannot be combined with each other, or with other flags than --folder and --ssh-user")
	}
	c.Folder = cmp.Or(c.Folder, defaultFolder)
	return (&folderFlags{c.Folder, c.SSHUser}).validate()
}

// replace prepares the folder for a step, and carries out its plan.
func (c *initCommand) replace(flags *planFlags, s streams) int {
	cluster, err := layout.Read(c.Folder)
	switch {
	case err != nil:
	case cluster != nil:
		err = cluster.CheckFinished()
	case c.ReplaceCA == stepTrust:
		if cluster, err = layout.Recover(c.Folder); err == nil {
			fmt.Fprintf(s.err, "The private folder is missing, so it is rebuilt from the machines' files in %s.\n", c.Folder)
		}
	default:
		err = fmt.Errorf("%s describes no cluster. If its private folder is lost, begin with machines replace-ca trust", c.Folder)
	}
	if err != nil {
		return fail(err, exitUsage, s)
	}
	out, hosts, err := cluster.Without(c.Without)
	if err != nil {
		return fail(err, exitUsage, s)
	}
	var plan *deploy.Plan
	var prepare func(dir string) error
	next := "give " + layout.Access(c.Folder, "ca.pem") + " to all clients and Prometheus"
	switch c.ReplaceCA {
	case stepTrust:
		plan, prepare = deploy.For(cluster, c.Folder).TrustPlan(out, hosts, authority.Expired(cluster, c.Folder)), func(dir string) error { return folder.Trust(cluster, dir) }
		next += ", and only then run machines replace-ca switch."
	case stepSwitch:
		plan, next = deploy.For(cluster, c.Folder).SwitchPlan(out, hosts, nil), "go on with machines replace-ca drop."
		prepare = func(dir string) error {
			keys, err := folder.Switch(cluster, dir, out)
			plan = deploy.For(cluster, dir).SwitchPlan(out, hosts, keys) // the same steps, with keys that didn't exist before
			return err
		}
	case stepDrop:
		plan, prepare = deploy.For(cluster, c.Folder).DropPlan(), folder.WriteAccess
		next += " again, so that they drop the old CA too."
	default:
		plan, prepare = deploy.For(cluster, c.Folder).SecretsPlan(), func(dir string) error { return folder.NewSecrets(cluster, dir) }
		next = "use the new tokens in " + layout.Access(c.Folder, tokenFile) + " and in Prometheus's folder."
	}
	if err = c.checkOrder(); err == nil {
		err = flags.confirm(plan, s)
	}
	if err == nil {
		err = flags.prepare(func() error { return prepare(c.Folder) })
	}
	if err != nil {
		return fail(err, exitFailed, s)
	}
	exit := flags.execute(plan, s)
	if flags.Script {
		fmt.Fprintln(s.err, "When the script has finished,", next)
	} else if exit == exitComplete {
		fmt.Fprintln(s.err, "Now", next)
	}
	return exit
}

// checkOrder refuses a step that comes too early.
func (c *initCommand) checkOrder() error {
	switch {
	case c.ReplaceCA == stepSwitch && !layout.Replacing(c.Folder):
		return errors.New("there are no new CAs to switch to: begin with machines replace-ca trust")
	case c.ReplaceCA == stepDrop && layout.AwaitsSwitch(c.Folder):
		return errors.New("the machines still use the old CAs: machines replace-ca switch comes first")
	case c.ReplaceSecrets && layout.Replacing(c.Folder):
		return errors.New("finish replacing the CAs first: with the key of an old CA, the new secrets could be intercepted")
	}
	return nil
}
