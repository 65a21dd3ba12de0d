package console

import (
	"strings"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/trouble"
)

// ManagerStatus prints the status of the cluster, followed by any problems with its configuration.
func (c *Console) ManagerStatus(s client.Status) {
	c.status(s.Status, s.Managers)
	for _, finding := range trouble.Configuration(s) {
		c.Step(finding.Text)
		c.list(finding.Details)
	}
}

// ManagerBuckets prints the buckets, and those that do not exist yet.
func (c *Console) ManagerBuckets(s client.Status) {
	c.buckets(s.Status)
	for _, outage := range trouble.Outage(s.Status) {
		c.lines(outage.Details)
	}
	for _, b := range s.Configuration.Missing {
		c.Step(b.String())
	}
}

func (c *Console) list(lines []string) {
	for _, line := range lines {
		c.Step("  " + line)
	}
}

// Reloaded prints the result of reloading the configuration.
func (c *Console) Reloaded(r client.Reloaded) {
	if len(r.Changed) > 0 {
		c.Step("changed: " + strings.Join(r.Changed, ", "))
	}
	if len(r.Restart) > 0 {
		c.Step("needs a restart: " + strings.Join(r.Restart, ", "))
	}
	if len(r.Changed)+len(r.Restart)+len(r.Errors) == 0 {
		c.Step("nothing has changed in the file; passwords, tokens and certificates were read again")
	}
	if len(r.Errors) > 0 {
		c.Step("not applied:")
		c.list(r.Errors)
	}
}
