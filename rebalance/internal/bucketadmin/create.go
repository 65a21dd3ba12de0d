package bucketadmin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// createBucket creates a bucket. The bucket exists once its document is stored: from then on the
// janitor completes what is missing. If the call fails before that, a second call repeats the
// steps.
func (a *Admin) createBucket(ctx context.Context, config cluster.BucketConfig) error {
	if err := a.Orchestrator.CheckIdle(ctx); err != nil {
		return cmp.Or(a.Standalone.CheckName(ctx, config.Name), err)
	}
	if err := a.Creator.CheckUnused(ctx, config.Name); err != nil {
		return err
	}
	turn := a.Orchestrator.NewBucket()
	defer turn.End()
	taken, err := a.Standalone.TakeOrConfigure(ctx, config)
	if err == nil && !taken {
		err = a.createEverywhere(ctx, config, turn)
	}
	if err != nil {
		return err
	}
	a.Mirror.Share(ctx)
	if err := a.Unknown.Own(ctx, config.Name); err != nil {
		return err
	}
	// An engine that already had a bucket of this name still runs it with the old settings. Such an
	// engine must get the new settings before clients are admitted.
	if config.BucketSettings != (cluster.BucketSettings{}) {
		doc, err := a.Buckets.Get(ctx, config.Name)
		if err != nil {
			return err
		}
		a.sendEdit(ctx, doc, cluster.BucketEdit{BucketSettings: config.BucketSettings})
	}
	problem, err := a.Orchestrator.RepairBucket(ctx, "bucket created", config.Name)
	turn.End()
	if errors.Is(err, cluster.ErrRebalanceRunning) || errors.Is(err, cluster.ErrFailoverRunning) {
		return fmt.Errorf("bucket %q has been created, but is not ready yet, because %w", config.Name, err)
	}
	if errors.Is(err, cluster.ErrMembersChanging) { // don't wrap it, or the caller would create the bucket again
		return fmt.Errorf("bucket %q has been created, but is not ready yet, because %s", config.Name, err.Error())
	}
	if err == nil && problem != nil && config.AllowLoss {
		return fmt.Errorf("bucket %q has been created, but its lost vbuckets stay offline until you rebalance with --allow-loss: %w",
			config.Name, problem)
	}
	if err := cmp.Or(err, problem); err != nil {
		return err
	}
	return a.Buckets.PublishAndWait(ctx, config.Name)
}

// createEverywhere creates a bucket on all active members, and then stores it. If it fails before
// the bucket is stored, it deletes the bucket from the nodes that didn't have it before.
func (a *Admin) createEverywhere(ctx context.Context, config cluster.BucketConfig, turn *orchestrator.NewBucket) (err error) {
	if config.VBuckets > settings.MaxVBuckets {
		return settings.WrongBucketSize(config)
	}
	if err := settings.CheckNewBucket(config); err != nil {
		return err
	}
	active := a.Members.Active()
	names := settings.NamesOf(active)
	if config.Directory, err = a.Creator.NewDirectory(ctx, config); err != nil {
		return err
	}
	made, err := a.Creator.TryOnAll(ctx, names, config)
	defer func() {
		if err == nil {
			return
		}
		a.Creator.UndoCreate(context.WithoutCancel(ctx), made, config.Name)
		// The bucket isn't in the store yet, so nothing has kept its nodes from being removed from
		// the cluster meanwhile.
		if errors.Is(err, cluster.ErrUnknownNode) {
			err = fmt.Errorf("%w: a node was removed", cluster.ErrMembersChanging) // the caller starts again without it
		}
	}()
	if err != nil {
		return err
	}
	used, replicas, err := a.Creator.ExistingData(ctx, names, config)
	if err != nil {
		return err
	}
	// The number of vbuckets can only be refused now, because a bucket whose documents are already
	// on the nodes has to keep its number.
	if len(used) == 0 && !config.AnyVBuckets && !settings.IsUsualVBuckets(config.VBuckets) {
		return settings.WrongBucketSize(config)
	}
	// Files that may lack some vbuckets may lack all replicas too, so they don't tell their number.
	isChosen, filesTell := settings.ChoosesReplicas(config), len(used) > 0 && !config.AllowLoss
	config.AnyVBuckets, config.AllowLoss, config.NoReplicas = false, false, false // they aren't settings of the bucket
	asked := config
	if config, err = a.Creator.KeepSettings(ctx, lists.Exclude(names, made...), asked); err != nil {
		return err
	}
	// Some nodes already had the bucket, and KeepSettings may have taken over their settings in
	// place of the requested ones. The other nodes, which are listed in made, have just created the
	// bucket with the requested settings. Delete it there and create it again, so that all nodes
	// have the same settings.
	if nodes.EngineConfig(config) != nodes.EngineConfig(asked) && len(made) > 0 {
		a.Creator.UndoCreate(ctx, made, config.Name)
		if err := a.Creator.CreateOnAll(ctx, made, config); err != nil {
			return err
		}
		// If UndoCreate has failed on a node, that node still has the bucket with the wrong
		// settings. Ask all nodes once more, which fails if they disagree about the bucket's kind
		// or back end.
		if _, err := a.Creator.KeepSettings(ctx, names, config); err != nil {
			return err
		}
	}
	switch {
	case isChosen:
	case filesTell:
		config.Replicas = replicas
	default:
		config.Replicas = settings.DefaultReplicas(config.Kind, len(a.Members.All()))
	}
	first, err := vbmap.Generate(vbmap.Params{
		VBuckets: config.VBuckets, Replicas: config.Replicas, Nodes: planner.Places(active), Seed: a.Seed,
	})
	if err != nil {
		return err
	}
	if err := a.checkServers(ctx, names); err != nil { // another operation may have begun while the nodes created the bucket
		return err
	}
	collections, err := a.Publisher.FirstManifest(ctx, config.Name, names, used)
	if err != nil {
		return err
	}
	doc := store.BucketDoc{
		Collections: collections, Name: config.Name, UUID: nodes.NewUUID(),
		VBuckets: config.VBuckets, Replicas: config.Replicas, Servers: names, Map: first,
		Clients: a.Publisher.Clients(ctx, config.Name, nil, names),
	}
	err = turn.Store(ctx, func() (err error) {
		doc, err = a.storeNewBucket(ctx, config, doc)
		return err
	})
	if err != nil {
		return err
	}
	a.Planner.KeepMap(ctx, doc, first, active)
	return a.Workers.Start(ctx, config.Name, names)
}

// checkServers returns an error unless the servers of a new bucket are active members, and no
// operation is running that could change that.
func (a *Admin) checkServers(ctx context.Context, servers []string) error {
	if err := a.Orchestrator.CheckIdle(ctx); err != nil {
		return err
	}
	_, err := a.Members.TargetNodes(servers)
	return err
}

// storeNewBucket stores a bucket if its servers are still active members.
func (a *Admin) storeNewBucket(ctx context.Context, config cluster.BucketConfig, doc store.BucketDoc) (store.BucketDoc, error) {
	if _, err := a.Members.TargetNodes(doc.Servers); err != nil {
		return doc, err
	}
	if err := a.Creator.SaveConfig(ctx, config); err != nil {
		return doc, err
	}
	return a.Buckets.Create(ctx, doc)
}

// CreateBucket implements Cluster.CreateBucket.
func (a *Admin) CreateBucket(ctx context.Context, config cluster.BucketConfig) error {
	config, err := settings.CheckBucket(config)
	if err != nil {
		return err
	}
	done, err := a.edits.Take(ctx, config.Name, "")
	if err != nil {
		return err
	}
	defer done()
	if err := a.createBucket(ctx, config); err != nil {
		return err
	}
	limits, _ := a.BucketLimits(ctx, config.Name)
	a.logLimits(config.Name, limits)
	a.Events.Publish(cluster.BucketCreated{Bucket: config.Name, At: time.Now()})
	return nil
}
