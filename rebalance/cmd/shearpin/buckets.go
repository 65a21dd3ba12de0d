package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/serve"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/users"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

type bucketsCommand struct {
	List   bucketsListCommand   `cmd:"" default:"withargs" help:"Show the buckets and where their copies are."`
	Create bucketsCreateCommand `cmd:"" help:"Create a bucket."`
	Edit   bucketsEditCommand   `cmd:"" help:"Change the settings of a bucket that is in use."`
	Flush  bucketsFlushCommand  `cmd:"" help:"Delete all documents in a bucket. Asks for confirmation."`
	Delete bucketsDeleteCommand `cmd:"" help:"Delete a bucket with all its documents. Asks for confirmation."`
	Adopt  bucketsAdoptCommand  `cmd:"" help:"Recover a bucket's newest map from the nodes, if the manager's store is out of date or lost."`
	Ignore bucketsIgnoreCommand `cmd:"" help:"Stop reporting a bucket that the nodes have and the manager's store lacks, because it is somebody else's."`
	Map    bucketsMapCommand    `cmd:"" help:"Show the active and replica nodes of every vbucket in a bucket."`

	AcknowledgeLoss bucketsAcknowledgeLossCommand `cmd:"" help:"Stop reporting a bucket's possible losses, once you have dealt with them."`
}

type bucketsListCommand struct{ managerFlags }

func (c *bucketsListCommand) run(s streams) int {
	if c.JSON {
		return call(&c.managerFlags, s, (*client.Client).Buckets, nil)
	}
	return call(&c.managerFlags, s, (*client.Client).Status, (*console.Console).ManagerBuckets)
}

type bucketsMapCommand struct {
	managerFlags

	Name string `arg:"" help:"The bucket."`
}

func (c *bucketsMapCommand) run(s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (vbmap.Map, error) {
		return api.Map(ctx, c.Name)
	}, (*console.Console).Map)
}

type bucketsCreateCommand struct {
	managerFlags

	Name      string       `arg:"" help:"The bucket's name."`
	VBuckets  int          `name:"vbuckets" default:"1024" help:"Number of vbuckets; cannot be changed later (${default})."`
	Replicas  *int         `placeholder:"N" help:"Number of replicas, 0 to 3. Default: 2 for a persistent bucket in a cluster of three or more nodes, and otherwise 1."`
	Quota     config.Quota `placeholder:"SIZE" help:"Memory quota per node, such as 512MiB or 2GiB (256MiB)."`
	Directory string       `placeholder:"DIR" help:"Where each node stores the bucket, as a path on that node."`

	Kind     rebalance.BucketKind `placeholder:"KIND" help:"persistent (default), or ephemeral: only in memory, so a restart empties a node's copies. Cannot be changed later."`
	Eviction rebalance.Eviction   `placeholder:"POLICY" help:"${eviction}"`
	Copy     rebalance.CopyMethod `placeholder:"METHOD" help:"How rebalances build copies: dcp (default) streams documents; files copies data files, and needs full_eviction."`
	Backend  string               `placeholder:"NAME" help:"Use the storage back end magma, which is untested. Cannot be changed later."`

	AllowLoss bool `help:"Create the bucket even if the nodes have old files of it that lack some vbuckets."`

	bucketSettingFlags
	creation
}

// bucketSettingFlags are the flags for [rebalance.BucketSettings].
type bucketSettingFlags struct {
	MaxTTL             string `name:"max-ttl" placeholder:"TIME" help:"Maximum lifetime of a document, such as 90m or 30d, or none (default)."`
	MinDurability      string `placeholder:"LEVEL" help:"Make all writes durable: majority, majority_and_persist_active, persist_to_majority, or none (default)."`
	Compression        string `placeholder:"MODE" help:"Compression in memory: off, passive (default) or active."`
	TombstoneAge       string `placeholder:"TIME" help:"How long deletions are remembered, or default: 3d, and up to 1d if ephemeral."`
	ConflictResolution string `placeholder:"RULE" help:"seqno (default) or lww. Cannot be changed once it is stored."`
}

func (c *bucketsCreateCommand) validate() error {
	if c.VBuckets < 1 || c.VBuckets > 65535 {
		return badFlag("--vbuckets", c.VBuckets, "must be 1 to 65535")
	}
	c.Quota = cmp.Or(c.Quota, 256<<20)
	return c.managerFlags.validate()
}

func (c *bucketsCreateCommand) run(s streams) int {
	bucket, done := settings.Merge(client.Bucket{Name: c.Name, AllowLoss: c.AllowLoss}, c), "created "+c.Name
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (client.NewBucket, error) {
		bucket.Replicas = cmp.Or(c.Replicas, new(1))
		if c.Replicas == nil && bucket.Kind != rebalance.Ephemeral {
			members, err := api.Nodes(ctx) // failed-over nodes count, because they may only be rebooting
			if err != nil {
				return client.NewBucket{}, err
			}
			if hasRoomForSafeReplicas(len(members)) {
				bucket.Replicas, done = new(settings.SafeReplicas), done+", which "+safeReplicasCost
			}
		}
		made, refusal := api.CreateBucket(ctx, bucket)
		if !c.mayExist(refusal) {
			return made, refusal
		}
		all, err := api.Buckets(ctx)
		i := slices.IndexFunc(all, func(b rebalance.BucketStatus) bool { return b.Name == c.Name })
		if i < 0 {
			return made, cmp.Or(err, refusal)
		}
		done = c.Name + " already exists"
		return client.NewBucket{Bucket: settings.Merge(bucket, all[i]), Limits: all[i].Limits}, c.compare(all[i])
	}, func(screen *console.Console, made client.NewBucket) {
		screen.Step(done)
		screen.Limits(c.Name, made.Limits)
	})
}

// compare fails if an existing bucket differs from a setting that was given on the command line.
// Settings that were left at their defaults aren't compared, because the bucket may have been
// edited since it was created.
func (c *bucketsCreateCommand) compare(existing rebalance.BucketStatus) error {
	var found differences
	for _, setting := range settings.Table(existing.Kind) {
		has, given := setting.OrDefault(existing), setting.In(c)
		flag := "--" + strings.ReplaceAll(setting.Name, "_", "-")
		switch {
		case setting.Name == settings.Quota && slices.Contains(c.typed, flag):
			found.compare(setting.Name, config.Bytes(existing.QuotaBytes).String(), config.Bytes(c.Quota).String())
		case flag == "--directory" && settings.GivenDirectory(has) == given:
		case slices.Contains(c.typed, flag) && given != "" && (given != settings.Couchstore || has != ""):
			found.compare(setting.Name, has, given)
		}
	}
	return found.refusal("bucket " + c.Name)
}

// bucketsEditCommand changes the settings of a bucket.
type bucketsEditCommand struct {
	managerFlags

	Name       string            `arg:"" help:"The bucket."`
	Replicas   *int              `help:"Number of replicas, 0 to 3. The next rebalance builds or deletes copies."`
	Quota      *config.Quota     `placeholder:"SIZE" help:"Memory quota per node, such as 512MiB or 2GiB."`
	Compaction *compactionChoice `placeholder:"PERCENT" help:"Compact a file when this percentage of it is unused; off for never, or default for the cluster's setting."`

	Copy     *rebalance.CopyMethod `placeholder:"METHOD" help:"How rebalances build new copies: dcp streams documents; files copies data files, and needs full_eviction."`
	Eviction rebalance.Eviction    `placeholder:"POLICY" help:"The eviction policy to keep if the engines have different ones."`

	Check bool `help:"Say what the edit would cost, such as failing writes. Nothing changes."`

	bucketSettingFlags
	confirmation
}

// compactionChoice is the flag value for a bucket's own compaction settings.
type compactionChoice struct{ rebalance.BucketCompaction }

// UnmarshalText implements encoding.TextUnmarshaler.
func (c *compactionChoice) UnmarshalText(text []byte) error {
	switch word := string(text); word {
	case "off":
		c.Disabled = true
	case "default":
	default:
		percent, err := strconv.Atoi(strings.TrimSuffix(word, "%"))
		if err != nil || percent < 1 || percent > 100 {
			return errors.New("must be 1 to 100, off or default")
		}
		c.Threshold = percent
	}
	return nil
}

func (c *bucketsEditCommand) edit() (edit rebalance.BucketEdit) {
	edit = settings.Merge(edit, c)
	if c.Compaction != nil {
		edit.Compaction = &c.Compaction.BucketCompaction
	}
	return edit
}

func (c *bucketsEditCommand) validate() error {
	if c.edit() == (rebalance.BucketEdit{}) {
		return errors.New("nothing to change: use --replicas, --quota, --compaction or --copy, or another setting from --help")
	}
	return c.managerFlags.validate()
}

func (c *bucketsEditCommand) check(s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (rebalance.BucketChange, error) {
		return api.CheckBucketEdit(ctx, c.Name, c.edit())
	}, func(screen *console.Console, change rebalance.BucketChange) {
		screen.Step(fmt.Sprintf("would change %s: %s", c.Name, c.edit()))
		screen.Limits(c.Name, change.Limits)
	})
}

func (c *bucketsEditCommand) run(s streams) int {
	if c.Check {
		return c.check(s)
	}
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (change rebalance.BucketChange, err error) {
		edit := c.edit()
		err = c.confirmation.ask(ctx, c.Name, c.JSON, s, func(confirmed bool) (err error) {
			edit.Confirm = confirmed
			change, err = api.EditBucket(ctx, c.Name, edit)
			return err
		})
		return change, err
	}, func(screen *console.Console, change rebalance.BucketChange) {
		screen.Step(fmt.Sprintf("changed %s: %s", c.Name, c.edit()))
		if c.Replicas != nil {
			screen.Step("the next rebalance builds or deletes copies")
		}
		screen.Limits(c.Name, change.Limits)
		showPending(screen, change.Waiting)
	})
}

// bucketsAcknowledgeLossCommand clears the warnings about possible losses.
type bucketsAcknowledgeLossCommand struct {
	managerFlags

	Name string `arg:"" help:"The bucket."`
}

func (c *bucketsAcknowledgeLossCommand) run(s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) ([]rebalance.PossibleLoss, error) {
		return api.AcknowledgeLosses(ctx, c.Name)
	}, func(screen *console.Console, losses []rebalance.PossibleLoss) {
		if len(losses) == 0 {
			screen.Step(c.Name + " has no possible loss to acknowledge")
		}
		for _, loss := range losses {
			screen.Step(fmt.Sprintf("acknowledged in %s: %s", c.Name, loss))
		}
	})
}

// showPending lists the nodes on which a change is still pending.
func showPending(screen *console.Console, nodes []string) {
	if len(nodes) > 0 {
		screen.Step("still pending on these nodes, until they answer: " + strings.Join(nodes, ", "))
	}
}

// Commands that delete documents.
type (
	bucketsFlushCommand struct {
		managerFlags
		confirmation

		Name string `arg:"" help:"The bucket."`
	}
	bucketsDeleteCommand struct {
		managerFlags
		confirmation
		deletion

		Name string `arg:"" help:"The bucket."`
	}
)

func (c *bucketsFlushCommand) run(s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (change rebalance.BucketChange, err error) {
		err = c.confirmation.ask(ctx, c.Name, c.JSON, s, func(confirmed bool) (err error) {
			change, err = api.FlushBucket(ctx, c.Name, client.Erase{Confirm: confirmed})
			return err
		})
		return change, err
	}, func(screen *console.Console, change rebalance.BucketChange) {
		showErased(screen, "flushed "+c.Name, change)
	})
}

// deletedBucket is the result of "buckets delete".
type deletedBucket struct {
	rebalance.BucketChange

	// Revoked has the users that have lost roles, each with only those roles.
	Revoked []cluster.User `json:"revoked_roles,omitempty"`
}

func (d deletedBucket) revokedRoles() string {
	var each []string
	for _, user := range d.Revoked {
		each = append(each, fmt.Sprintf("%s (%s)", user.Name, console.RoleList(user.Roles)))
	}
	return printable.Line(advice.And(each))
}

func (c *bucketsDeleteCommand) run(s streams) int {
	gone := false
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (done deletedBucket, err error) {
		err = c.confirmation.ask(ctx, c.Name, c.JSON, s, func(confirmed bool) error {
			all, err := api.Users(ctx)
			if err != nil {
				return err
			}
			done.Revoked = users.RolesFor(all.Users, c.Name)
			done.BucketChange, err = api.DeleteBucket(ctx, c.Name, client.Erase{Confirm: confirmed})
			if p, ok := errors.AsType[*client.Problem](err); ok && p.Code == client.CodeNotConfirmed && len(done.Revoked) > 0 {
				p.Text += "; it would also take roles from " + done.revokedRoles()
			}
			return err
		})
		if gone = c.isAbsent(err, func() (bool, error) {
			all, err := api.Buckets(ctx)
			return slices.ContainsFunc(all, func(b rebalance.BucketStatus) bool { return b.Name == c.Name }), err
		}); gone {
			return deletedBucket{}, nil
		}
		return done, err
	}, func(screen *console.Console, done deletedBucket) {
		if gone {
			screen.Step(c.Name + " does not exist")
			return
		}
		showErased(screen, "deleted "+c.Name, done.BucketChange)
		if len(done.Revoked) > 0 {
			screen.Step("took roles from " + done.revokedRoles())
		}
	})
}

func showErased(screen *console.Console, done string, change rebalance.BucketChange) {
	screen.Step(fmt.Sprintf("%s: %d documents are gone", done, change.Documents))
	showPending(screen, change.Waiting)
}

type bucketsIgnoreCommand struct {
	managerFlags

	Name string `arg:"" help:"The bucket."`
}

func (c *bucketsIgnoreCommand) run(s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (struct{}, error) {
		return struct{}{}, api.IgnoreBucket(ctx, c.Name)
	}, func(screen *console.Console, _ struct{}) {
		screen.Step("ignoring " + c.Name + ": it isn't backed up, and it loses the documents of any node that you remove")
	})
}

type bucketsAdoptCommand struct {
	managerFlags

	Name       string   `arg:"" help:"The bucket."`
	Without    []string `placeholder:"NODE" help:"Go on without these nodes, which are gone for good. If only they had the newest map, an older map is adopted."`
	Standalone bool     `help:"Work without a running manager: open the store named in the --config file."`
}

func (c *bucketsAdoptCommand) validate() error {
	if c.Standalone && slices.Contains(c.typed, "--control") {
		return badFlag("--standalone", "true", "needs --config, and cannot be combined with --control")
	}
	return c.managerFlags.validate()
}

func (c *bucketsAdoptCommand) run(s streams) int {
	if c.Standalone {
		return c.status(c.standalone(s), s)
	}
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (rebalance.BucketStatus, error) {
		return api.Adopt(ctx, c.Name, client.Adopt{Without: c.Without})
	}, c.show)
}

// show prints the bucket that was adopted. It counts a vbucket as lost if its active is on one of
// the nodes that the user has excluded with --without.
func (c *bucketsAdoptCommand) show(screen *console.Console, b rebalance.BucketStatus) {
	for _, node := range lists.Union(c.Without) {
		b.Map.Lost += b.Map.Nodes[node].Active
	}
	screen.Buckets(rebalance.Status{Buckets: []rebalance.BucketStatus{b}})
	screen.Step("check the bucket's settings: without agents, they may be those of the store's backup")
}

// standalone implements "buckets adopt --standalone", for when no manager is running. The command
// opens the store itself, and recovers the bucket's map by querying the nodes.
func (c *bucketsAdoptCommand) standalone(s streams) (err error) {
	file, err := config.Load(c.path())
	if err != nil {
		return err
	}
	if err := checkNoManager(file); err != nil {
		return err
	}
	log := logOf(file.Log, max(file.Log.Level.Slog(), slog.LevelError), s.err)
	configured, err := file.Cluster(log)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), client.Longest)
	defer cancel()
	// Always add the nodes from the configuration file, because the bucket's map may name nodes
	// that the store doesn't know yet. By default, serve.Open ignores those nodes if the store is
	// in etcd and has already been initialised.
	cluster, closeAll, err := serve.Open(ctx, file, log, func(c *rebalance.Config) { c.Supersede, c.Nodes = true, configured.Nodes })
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, closeAll(ctx)) }()
	adopted, err := serve.Adopt(ctx, cluster, c.Name, c.Without)
	if errors.As(err, new(*rebalance.AdoptIncompleteError)) { // its text ends with a command for a running manager
		text := advice.With(err.Error(), "--standalone", advice.Flag("--config", c.path()))
		return fmt.Errorf("%s%.0w", text, err) // wraps err without repeating it
	}
	if err != nil {
		return err
	}
	printResult(s, c.JSON, adopted, c.show)
	return nil
}
