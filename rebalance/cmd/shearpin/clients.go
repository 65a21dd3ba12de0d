package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/demo"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/conditions"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Commands that send the manager one request and show the answer.
type (
	planCommand struct {
		managerFlags
		choice

		Out string `placeholder:"FILE" help:"Also write the plan to FILE, for shearpin rebalance --plan."`
	}
	statusCommand struct {
		managerFlags

		Watch bool `help:"Show the status again whenever it changes, until interrupted."`
	}
	stopCommand    struct{ managerFlags }
	janitorCommand struct{ managerFlags }
	treeCommand    struct{ managerFlags }
	reportsCommand struct {
		managerFlags

		ID string `arg:"" optional:"" help:"Show the full report of this rebalance. Default: one line for each stored report."`
	}
	bucketsCommand struct {
		List   bucketsListCommand   `cmd:"" default:"withargs" help:"Show the buckets and where their copies are."`
		Create bucketsCreateCommand `cmd:"" help:"Create a bucket."`
		Edit   bucketsEditCommand   `cmd:"" help:"Change the replicas, memory quota or compaction of a bucket that is in use."`
		Flush  bucketsFlushCommand  `cmd:"" help:"Delete all documents in a bucket. Asks for confirmation."`
		Delete bucketsDeleteCommand `cmd:"" help:"Delete a bucket with all its documents. Asks for confirmation."`
		Adopt  bucketsAdoptCommand  `cmd:"" help:"Recover a bucket's newest map from the nodes, if the manager's store is out of date or lost."`
		Map    bucketsMapCommand    `cmd:"" help:"Show the active and replica nodes of every vbucket in a bucket."`

		AcknowledgeLoss bucketsAcknowledgeLossCommand `cmd:"" help:"Stop reporting a bucket's possible losses, once you have dealt with them."`
	}
	bucketsListCommand struct{ managerFlags }
	bucketsMapCommand  struct {
		managerFlags

		Name string `arg:"" help:"The bucket."`
	}
	bucketsCreateCommand struct {
		managerFlags

		Name      string       `arg:"" help:"The bucket's name."`
		VBuckets  int          `name:"vbuckets" default:"1024" help:"Number of vbuckets; cannot be changed later (${default})."`
		Replicas  int          `default:"1" help:"Number of replicas, 0 to 3 (${default})."`
		Quota     config.Quota `placeholder:"SIZE" help:"Memory quota per node, such as 512MiB or 2GiB (256MiB)."`
		QuotaMiB  int64        `name:"quota-mib" hidden:"" help:"The same in MiB."`
		Directory string       `placeholder:"DIR" help:"Where each node stores the bucket, as a path on that node."`

		Kind     rebalance.BucketKind `placeholder:"KIND" help:"persistent (the default), or ephemeral: only in memory, so a restart empties a node's copies. Cannot be changed later."`
		Eviction rebalance.Eviction   `placeholder:"POLICY" help:"value_only (the default) keeps all keys in memory; full_eviction can evict keys as well as values. If ephemeral: fail_new_data (the default) or auto_delete. Cannot be changed later."`
		Copy     rebalance.CopyMethod `placeholder:"METHOD" help:"How rebalances build new copies: dcp (the default) streams the documents; files copies the data files, and needs a full_eviction bucket."`
	}
	nodesCommand struct {
		List   nodesListCommand   `cmd:"" default:"withargs" help:"Show the nodes of the cluster."`
		Add    nodesAddCommand    `cmd:"" help:"Add a node; the next rebalance moves vbuckets to it."`
		Edit   nodesEditCommand   `cmd:"" help:"Change the addresses, server group, weight or agent of a node."`
		Remove nodesRemoveCommand `cmd:"" help:"Remove a node that holds no data any more."`
		Retire nodesRetireCommand `cmd:"" help:"Take nodes out of the cluster: rebalance them out if they are up, or fail them over and remove them if they have been down for 10 s. It is safe to repeat."`
	}
	nodesListCommand struct{ managerFlags }
	nodesAddCommand  struct {
		managerFlags

		Node       string `arg:"" placeholder:"NAME=ADDR[,GROUP]" help:"The node: NAME=ADDR[,GROUP]."`
		Agent      string `placeholder:"HOST:PORT" help:"The address of the node's agent. Without an agent, the manager runs the node's incoming replication."`
		External   string `placeholder:"HOST:PORT" help:"The node's address for clients that cannot reach its internal one, for example from outside its container network."`
		SystemPort int    `placeholder:"PORT" help:"The node's port for managers, agents and replication, on the host of its address."`
		node       rebalance.Node
	}
	nodesRemoveCommand struct {
		managerFlags

		Name string `arg:"" help:"The node."`
	}
)

// call sends the manager one request, and shows the answer.
func call[T any](f *managerFlags, s streams, request func(*client.Client, context.Context) (T, error), show func(*console.Console, T)) int {
	return f.ask(s, func(ctx context.Context, api *client.Client) error {
		answer, err := request(api, ctx)
		if err == nil {
			shown(f, s, answer, show)
		}
		return err
	})
}

// shown prints an answer, as JSON or with show.
func shown[T any](f *managerFlags, s streams, answer T, show func(*console.Console, T)) {
	if f.JSON {
		printJSON(s.out, answer)
		return
	}
	show(console.New(s.out, isTerminal(s.out)), answer)
}

// saying shows the same text for every answer.
func saying[T any](format string, args ...any) func(*console.Console, T) {
	return func(screen *console.Console, _ T) { screen.Step(fmt.Sprintf(format, args...)) }
}

func (c *planCommand) validate() error {
	return cmp.Or(c.managerFlags.validate(), c.choice.validate(), checkPath("--out", c.Out))
}

func (c *planCommand) run(_ []string, s streams) int {
	return c.ask(s, func(ctx context.Context, api *client.Client) error {
		plan, err := api.Plan(ctx, c.request())
		if err != nil {
			return err
		}
		if c.Out != "" {
			text, err := json.Marshal(plan)
			if err != nil {
				return err
			}
			if err := writeWhole("--out", c.Out, append(text, '\n'), 0o644); err != nil {
				return err
			}
		}
		shown(&c.managerFlags, s, plan, (*console.Console).Plan)
		return nil
	})
}

func (c *statusCommand) run(_ []string, s streams) int {
	if c.Watch {
		return c.watch(s)
	}
	return call(&c.managerFlags, s, (*client.Client).Status, (*console.Console).ManagerStatus)
}

// statusEvery is how often --watch polls the status.
const statusEvery = time.Second

// watch prints the status whenever it changes. Being interrupted is not a failure.
func (c *statusCommand) watch(s streams) int {
	api, err := c.client()
	if err != nil {
		c.tell(err, s)
		return exitUsage
	}
	defer api.Close()
	ticker := time.NewTicker(statusEvery)
	defer ticker.Stop()
	said := ""
	for {
		status, raw, err := c.read(api)
		if err != nil {
			return c.status(err, s)
		}
		if raw != said {
			said = raw
			shown(&c.managerFlags, s, status, (*console.Console).ManagerStatus)
		}
		select {
		case <-ticker.C:
		case <-s.signals:
			return exitComplete
		}
	}
}

// read fetches the status once; raw is its JSON, for comparing.
func (c *statusCommand) read(api *client.Client) (status client.Status, raw string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), overtime)
	defer cancel()
	if status, err = api.Status(ctx); err != nil {
		return status, "", err
	}
	text, err := json.Marshal(status)
	return status, string(text), err
}

func (c *stopCommand) run(_ []string, s streams) int {
	return c.ask(s, func(ctx context.Context, api *client.Client) error {
		if is, err := api.AutoFailover(ctx); err == nil && is.Rebuild != nil && !is.Rebuild.Running { // otherwise Stop says what is wrong
			if is, err = api.CancelRebuild(ctx); err != nil {
				return err
			}
			if status, err := api.Status(ctx); err == nil && status.Run == "" {
				shown(&c.managerFlags, s, is, (*console.Console).RebuildCancelled)
				return nil
			}
		}
		report, err := api.Stop(ctx, client.Current)
		if err == nil {
			shown(&c.managerFlags, s, report, (*console.Console).Report)
		}
		return err
	})
}

func (c *janitorCommand) run(_ []string, s streams) int {
	var report client.Janitor
	status := call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (_ client.Janitor, err error) {
		report, err = api.Janitor(ctx)
		return report, err
	}, (*console.Console).Janitor)
	if status == exitComplete && len(report.Problems) > 0 {
		return exitFailed
	}
	return status
}

func (c *treeCommand) run(_ []string, s streams) int {
	return call(&c.managerFlags, s, (*client.Client).Tree, (*console.Console).Tree)
}

func (c *reportsCommand) run(_ []string, s streams) int {
	if c.ID == "" {
		var incidents []cluster.Incident
		return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (_ []rebalance.Report, err error) {
			if incidents, err = api.Incidents(ctx); err != nil && !unknownRoute(err) {
				return nil, err
			}
			return api.Reports(ctx)
		}, func(screen *console.Console, reports []rebalance.Report) {
			screen.Reports(reports)
			screen.Incidents(incidents)
		})
	}
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (*rebalance.Report, error) {
		return api.Report(ctx, c.ID)
	}, func(screen *console.Console, report *rebalance.Report) { screen.WholeReport(*report) })
}

// unknownRoute reports whether a request failed because the manager is too old to know it.
func unknownRoute(err error) bool {
	var refused *client.Problem
	return errors.As(err, &refused) && refused.Code == client.CodeNotFound
}

func (c *bucketsListCommand) run(_ []string, s streams) int {
	if c.JSON {
		return call(&c.managerFlags, s, (*client.Client).Buckets, nil)
	}
	return call(&c.managerFlags, s, (*client.Client).Status, (*console.Console).ManagerBuckets)
}

func (c *bucketsMapCommand) run(_ []string, s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (vbmap.Map, error) {
		return api.Map(ctx, c.Name)
	}, (*console.Console).Map)
}

func (c *bucketsCreateCommand) validate() error {
	if c.VBuckets < 1 || c.VBuckets > 65535 {
		return &demo.FlagError{Flag: "--vbuckets", Value: fmt.Sprint(c.VBuckets), Why: "must be 1 to 65535"}
	}
	if c.QuotaMiB != 0 {
		if c.Quota != 0 {
			return &demo.FlagError{Flag: "--quota-mib", Value: fmt.Sprint(c.QuotaMiB), Why: "cannot be combined with --quota"}
		}
		c.Quota = config.Quota(c.QuotaMiB << 20)
	}
	c.Quota = cmp.Or(c.Quota, 256<<20)
	return c.managerFlags.validate()
}

func (c *bucketsCreateCommand) run(_ []string, s streams) int {
	bucket := client.Bucket{
		Name: c.Name, VBuckets: c.VBuckets, Replicas: &c.Replicas, QuotaBytes: int64(c.Quota), Directory: c.Directory, Eviction: c.Eviction, Copy: c.Copy,
		Kind: c.Kind,
	}
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (client.NewBucket, error) {
		return api.CreateBucket(ctx, bucket)
	}, func(screen *console.Console, made client.NewBucket) {
		screen.Step(fmt.Sprintf("created %s", c.Name))
		screen.Limits(c.Name, made.Limits)
	})
}

func (c *nodesListCommand) run(_ []string, s streams) int {
	if c.JSON {
		return call(&c.managerFlags, s, (*client.Client).Nodes, nil)
	}
	return call(&c.managerFlags, s, (*client.Client).Status, func(screen *console.Console, status client.Status) {
		screen.Nodes(status.Members, status.Nodes)
		screen.Down(status.Status)
	})
}

func (c *nodesAddCommand) validate() (err error) {
	if err := c.managerFlags.validate(); err != nil {
		return err
	}
	c.node, err = parseNode("node", c.Node)
	c.node.Agent, c.node.External, c.node.SystemPort = c.Agent, c.External, c.SystemPort
	return err
}

func (c *nodesAddCommand) run(_ []string, s streams) int {
	return c.ask(s, func(ctx context.Context, api *client.Client) error {
		member, err := api.AddNode(ctx, c.node)
		if err != nil {
			return err
		}
		for _, slip := range config.Slips(c.node, nil) {
			warnOn(s)(slip.Why)
		}
		shown(&c.managerFlags, s, member, func(screen *console.Console, member rebalance.Member) {
			if member.Membership == rebalance.FailedOver {
				screen.Step(fmt.Sprintf("%s is already a member, but was failed over; %s brings it back", c.node.Name, advice.FailedOver(c.node.Name).Command))
				return
			}
			screen.Step(fmt.Sprintf("added %s; %s moves vbuckets to it", c.node.Name, advice.Added().Command))
			if problem := c.meet(ctx, api); problem != "" {
				screen.Step(fmt.Sprintf("but %s is down: %s", c.node.Name, problem))
			}
		})
		return nil
	})
}

// meetLimit is how long a command waits for the manager's first try to reach a new node.
const meetLimit = 3 * time.Second

// meet returns why the new node is down, if the manager finds that out soon.
func (c *nodesAddCommand) meet(ctx context.Context, api *client.Client) string {
	ctx, cancel := context.WithTimeout(ctx, meetLimit)
	defer cancel()
	ticker := time.NewTicker(conditions.Interval)
	defer ticker.Stop()
	for {
		status, err := api.Status(ctx)
		if err != nil {
			return "" // the node has been added anyway
		}
		for _, node := range status.Nodes {
			switch {
			case node.Node != c.node.Name:
			case node.State == rebalance.NodeDown:
				return node.Reason
			case node.State == rebalance.NodeUp:
				return ""
			}
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return ""
		}
	}
}

func (c *nodesRemoveCommand) run(_ []string, s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (struct{}, error) {
		return struct{}{}, api.RemoveNode(ctx, c.Name)
	}, saying[struct{}]("removed %s; remove it from the configuration too", c.Name))
}
