package main

import (
	"errors"
	"fmt"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/authority"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/deploy"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/folder"
)

// keyChange is a request to replace the cluster's secrets, or to carry out one of the three steps
// that replace its certificate authorities.
type keyChange struct {
	planFlags

	step    string
	without []string
}

// The steps of replace-ca, and the single step of replace-secrets.
const (
	stepTrust   = "trust"
	stepSwitch  = "switch"
	stepDrop    = "drop"
	stepSecrets = "secrets"
)

func (c *keyChange) run(s streams) int {
	if len(c.without) > 0 && c.step != stepTrust && c.step != stepSwitch {
		err := errors.New("--without is only for the steps trust and switch; the others need all machines, so retire one that is gone")
		return fail(err, exitUsage, s)
	}
	return c.withLock(s, func() int { return c.replace(s) })
}

// replace carries out the requested step of replacing the certificate authorities or the secrets.
// It updates the files in the cluster folder, and then runs a plan that applies the change on the
// machines.
func (c *keyChange) replace(s streams) int {
	cluster, err := layout.Read(c.Folder)
	switch {
	case err != nil:
	case cluster != nil:
		err = cluster.CheckFinished()
	case c.step == stepTrust:
		if cluster, err = layout.Recover(c.Folder); err == nil {
			fmt.Fprintf(s.err, "The private folder is missing, so it is rebuilt from the machines' files in %s.\n", c.Folder)
		}
	default:
		err = fmt.Errorf("%s describes no cluster. If its private folder is lost, begin with machines replace-ca trust", c.Folder)
	}
	if err != nil {
		return fail(err, exitUsage, s)
	}
	out, hosts, err := cluster.Without(c.without)
	if err != nil {
		return fail(err, exitUsage, s)
	}
	var plan *deploy.Plan
	var prepare func(dir string) error
	next := "give " + layout.Access(c.Folder, "ca.pem") + " to all clients and Prometheus"
	switch c.step {
	case stepTrust:
		plan, prepare = deploy.For(cluster, c.Folder).TrustPlan(out, hosts, authority.Expired(cluster, c.Folder)), func(dir string) error {
			return folder.Trust(cluster, dir)
		}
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
		err = c.confirm(plan, s)
	}
	if err == nil {
		err = c.prepare(func() error { return prepare(c.Folder) })
	}
	if err != nil {
		return fail(err, exitFailed, s)
	}
	exit := c.execute(plan, s)
	if c.Script {
		fmt.Fprintln(s.err, "When the script has finished,", next)
	} else if exit == exitComplete {
		fmt.Fprintln(s.err, "Now", next)
	}
	return exit
}

// checkOrder returns an error if c.step has to wait for another step of replacing the CAs.
func (c *keyChange) checkOrder() error {
	switch {
	case c.step == stepSwitch && !layout.Replacing(c.Folder):
		return errors.New("there are no new CAs to switch to: begin with machines replace-ca trust")
	case c.step == stepDrop && layout.AwaitsSwitch(c.Folder):
		return errors.New("the machines still use the old CAs: machines replace-ca switch comes first")
	case c.step == stepSecrets && layout.Replacing(c.Folder):
		return errors.New("finish replacing the CAs first: with the key of an old CA, the new secrets could be intercepted")
	}
	return nil
}
