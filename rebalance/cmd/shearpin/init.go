package main

import (
	"cmp"
	"crypto/rand"
	_ "embed"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"text/template"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// initCommand writes a configuration to start from.
type initCommand struct {
	Config string   `default:"cluster.yaml" placeholder:"FILE" help:"The file to write (${default}). An existing one is not replaced."`
	Node   []string `sep:"none" placeholder:"NAME=ADDR[,GROUP]" help:"A KV node; may be repeated. Default: three embedded nodes on this machine."`
	Agent  []string `sep:"none" placeholder:"NAME=ADDR" help:"The agent of a --node; may be repeated. If all nodes have agents, automatic failover is turned on."`
	Bucket string   `default:"default" placeholder:"NAME" help:"The first bucket (${default})."`
	System bool     `help:"Set up for the systemd unit: put the store in /var/lib/shearpin and the socket in /run/shearpin, and make the token readable by the folder's group."`

	bucketFlags
	hostFlags `group:"For a whole cluster of real engines"`

	nodes []rebalance.Node
}

//go:embed init.yaml
var initTemplate string

// defaultBucket is the name of the first bucket if init isn't given --bucket.
const defaultBucket = "default"

// tokenFile must match init.yaml.
const tokenFile = "admin.token"

func (c *initCommand) validate() error {
	for _, text := range c.Node {
		node, err := parseNode("--node", text)
		if err != nil {
			return err
		}
		c.nodes = append(c.nodes, node)
	}
	for _, text := range c.Agent {
		name, addr, _ := strings.Cut(text, "=")
		i := slices.IndexFunc(c.nodes, func(n rebalance.Node) bool { return n.Name == name })
		if i < 0 || addr == "" {
			return badFlag("--agent", text, "must be NAME=HOST:PORT, with the name of a --node")
		}
		c.nodes[i].Agent = addr
	}
	for i, node := range c.nodes {
		if suspects := config.SuspectSettings(node, c.nodes[:i]); len(suspects) > 0 {
			return badFlag("--node", printable.Text(c.Node[i]), suspects[0].Why)
		}
	}
	return cmp.Or(checkPath("--config", c.Config), c.validateHosts())
}

func (c *initCommand) run(s streams) int {
	if c.wholeCluster() {
		return c.runOnHosts(s)
	}
	text, err := c.text()
	var file *config.Config
	if err == nil {
		file, err = config.Parse(c.Config, text) // so that a bad name is noticed now
	}
	if err != nil {
		return fail(err, exitUsage, s)
	}
	token := filepath.Join(filepath.Dir(c.Config), tokenFile)
	if err := c.write(text, token); err != nil {
		return fail(err, exitFailed, s)
	}
	for _, warning := range file.AutoFailoverWarnings() {
		fmt.Fprintf(s.err, "warning: %v\n", warning)
	}
	screen := console.New(s.out, false)
	screen.Step(fmt.Sprintf("wrote %s; the token for the web page is in %s", c.Config, token))
	if !c.System {
		next := advice.Configured(c.Config)
		screen.Step(next.Text + ":  " + next.Command)
	}
	return exitComplete
}

func (c *initCommand) text() ([]byte, error) {
	nodes := cmp.Or(len(c.nodes), 3) // without --node, the template lists three
	if err := c.checkBucket(nodes); err != nil {
		return nil, err
	}
	// strconv.Quote can quote YAML strings, because Go's string escapes are also valid in YAML.
	form, err := template.New("").Funcs(template.FuncMap{"quote": strconv.Quote}).Parse(initTemplate)
	if err != nil {
		return nil, err
	}
	var hosts []layout.Host
	for _, n := range c.nodes {
		hosts = append(hosts, layout.Host{Group: n.Group})
	}
	var text strings.Builder
	err = form.Execute(&text, map[string]any{
		"Nodes": c.nodes, "MaxNodes": layout.MaxNodesFor(hosts),
		"Bucket": c.Bucket, "Settings": c.settings().YAML(nodes), "System": c.System,
		"Peers": slices.ContainsFunc(c.nodes, func(n rebalance.Node) bool { return n.Agent != "" && !strings.HasPrefix(n.Agent, "unix:") }),
		"Heals": len(c.Agent) > 0 && !slices.ContainsFunc(c.nodes, func(n rebalance.Node) bool { return n.Agent == "" }),
	})
	return []byte(text.String()), err
}

// write writes the configuration and the token, but never overwrites a file. An existing token is
// kept, because it may be in use.
func (c *initCommand) write(text []byte, token string) error {
	if err := createNew(c.Config, text, 0o644); errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("%s exists; move it away, or name another file with --config", c.Config)
	} else if err != nil {
		return err
	}
	mode := fs.FileMode(0o600)
	if c.System {
		mode = 0o640
	}
	if err := createNew(token, []byte(rand.Text()+"\n"), mode); err != nil && !errors.Is(err, fs.ErrExist) {
		return errors.Join(err, os.Remove(c.Config))
	}
	return nil
}

// bucketFlags are the settings of the first bucket.
type bucketFlags struct {
	VBuckets *int         `name:"vbuckets" placeholder:"N" help:"The first bucket's number of vbuckets; cannot be changed later (1024)."`
	Replicas *int         `placeholder:"N" help:"The first bucket's number of replicas, 0 to 3. With 2, durable writes work while a node is down. Default: 2 with three or more --host, 0 with a single node, and otherwise 1."`
	Quota    config.Quota `placeholder:"SIZE" help:"The first bucket's memory quota per node, such as 512MiB or 2GiB (256MiB)."`
}

func (f bucketFlags) settings() layout.BucketSettings {
	return layout.BucketSettings{VBuckets: f.VBuckets, Replicas: f.Replicas, Quota: int64(f.Quota)}
}

// checkBucket validates the flags for the first bucket of a new cluster. The argument nodes is the
// number of nodes in that cluster.
func (c *initCommand) checkBucket(nodes int) error {
	switch err := kv.CheckBucketName(c.Bucket); {
	case err != nil:
		return badFlag("--bucket", c.Bucket, err.Error())
	case c.VBuckets != nil && !settings.IsUsualVBuckets(*c.VBuckets):
		return badFlag("--vbuckets", *c.VBuckets, "must be "+settings.UsualVBuckets)
	case c.Replicas != nil && (*c.Replicas < 0 || *c.Replicas > min(settings.MaxReplicas, nodes-1)):
		why := fmt.Sprintf("must be 0 to %d, and less than the number of nodes (%d)", settings.MaxReplicas, nodes)
		return badFlag("--replicas", *c.Replicas, why)
	}
	return nil
}
