package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
)

// certificatesCommand creates the certificates for managers and agents.
type certificatesCommand struct {
	Folder   string   `arg:"" help:"The folder for the files. If it has no certificate authority (ca.pem and ca.key), one is created."`
	Managers []string `name:"manager" placeholder:"NAME" help:"Create a manager's certificate: manager-NAME.pem and .key. Any name will do."`
	Agents   []string `name:"agent" placeholder:"NODE" help:"Create the certificate for this node's agent: agent-NODE.pem and .key."`
	Engines  []string `name:"engine" sep:"none" placeholder:"NODE=HOST,..." help:"Create an engine's certificate, engine-NODE.pem and .key, for the hosts that clients connect to."`
	Days     int      `default:"1825" placeholder:"N" help:"How long the certificates are valid (${default})."`
	Renew    bool     `help:"Replace existing certificates with new ones for the same keys. Of the key files, only ca.key is needed."`

	servers map[string][]string
}

// maxDays is 100 years.
const maxDays = 36500

func (c *certificatesCommand) validate() error {
	if slices.Contains(slices.Concat(c.Managers, c.Agents), "") {
		return errors.New("--manager and --agent need a name")
	}
	c.servers = map[string][]string{}
	for _, text := range c.Engines {
		node, list, _ := strings.Cut(text, "=")
		hosts := strings.Split(list, ",")
		c.servers["engine-"+node] = hosts
		if node == "" ||
			slices.ContainsFunc(hosts, func(host string) bool { return !layout.IsHost(host) }) {
			return badFlag("--engine", text, "must be NODE=HOST, or several comma-separated hosts, without ports")
		}
	}
	switch {
	case len(c.Managers)+len(c.Agents)+len(c.Engines) == 0:
		return errors.New("name at least one --manager NAME, --agent NODE or --engine NODE=HOST")
	case c.Days < 1 || c.Days > maxDays:
		return badFlag("--days", c.Days, fmt.Sprintf("must be 1 to %d", maxDays))
	}
	return nil
}

func (c *certificatesCommand) run(s streams) int {
	written, err := transport.Issue(c.Folder, transport.Pairs{
		Managers: c.Managers, Agents: c.Agents, Servers: c.servers, Valid: time.Duration(c.Days) * 24 * time.Hour, Renew: c.Renew,
	})
	for _, path := range written {
		fmt.Fprintln(s.out, path)
	}
	switch {
	case err != nil:
		return fail(err, exitFailed, s)
	case len(written) == 0:
		fmt.Fprintln(s.err, "All of these certificates already exist. --renew makes new certificates for the same keys.")
	}
	return exitComplete
}
