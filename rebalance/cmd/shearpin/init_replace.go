package main

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/demo"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
)

// replaceFlags make init replace the CAs or the secrets of a cluster that it has written.
type replaceFlags struct {
	ReplaceCA      string   `name:"replace-ca" placeholder:"STEP" help:"Replace the CAs and all keys while the cluster runs, in three steps: trust, switch and drop. See the runbook."`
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
		return &demo.FlagError{Flag: "--replace-ca", Value: c.ReplaceCA, Why: "must be trust, switch or drop"}
	case len(c.Without) > 0 && c.ReplaceCA != stepTrust && c.ReplaceCA != stepSwitch:
		return errors.New("--without is only for --replace-ca trust and switch; the other steps need all machines, so retire one that is gone")
	case others, c.ReplaceCA != "" && c.ReplaceSecrets:
		return errors.New("--replace-ca and --replace-secrets cannot be combined with each other, or with other flags than --folder")
	}
	c.Folder = cmp.Or(c.Folder, defaultFolder)
	return checkPath("--folder", c.Folder)
}

// replace prepares the folder for a step, and prints its script.
func (c *initCommand) replace(s streams) int {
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
		err = fmt.Errorf("%s describes no cluster. If its private folder is lost, begin with --replace-ca trust", c.Folder)
	}
	if err != nil {
		return fail(err, exitUsage, s)
	}
	out, hosts, err := cluster.Without(c.Without)
	if err != nil {
		return fail(err, exitUsage, s)
	}
	var script, next string
	file := func(name string) string { return filepath.Join(c.Folder, cluster.Hosts[0].Name, name) }
	switch c.ReplaceCA {
	case stepTrust:
		err = cluster.Trust(c.Folder)
		script, next = cluster.TrustScript(c.Folder, out, hosts), "give "+file("ca.pem")+" to all clients and Prometheus, before --replace-ca switch."
	case stepSwitch:
		if err = cluster.Switch(c.Folder); err == nil {
			script, err = cluster.SwitchScript(c.Folder, out, hosts)
		}
		next = "go on with --replace-ca drop. Clients that don't trust the new CA yet can't connect any more."
	case stepDrop:
		script, err = cluster.DropScript(c.Folder)
		next = "give " + file("ca.pem") + " to all clients and Prometheus again, so that they drop the old CA too."
	default:
		script, err = cluster.ReplaceSecrets(c.Folder)
		next = "use the new tokens in " + file(tokenFile) + " and in Prometheus's folder."
	}
	if err != nil {
		return fail(err, exitFailed, s)
	}
	fmt.Fprint(s.out, script)
	fmt.Fprintln(s.err, "When the script has finished,", next)
	return exitComplete
}
