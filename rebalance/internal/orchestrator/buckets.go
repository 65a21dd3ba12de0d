package orchestrator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/bits"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/capacity"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// createBucket creates a bucket. The bucket exists once its document is stored: from then on the
// janitor completes what is missing. If the call fails before that, a second call repeats the
// steps.
func (c *Control) createBucket(ctx context.Context, config cluster.BucketConfig) error {
	if err := c.checkIdle(ctx); err != nil {
		return cmp.Or(c.Janitor.Standalone.CheckName(ctx, config.Name), err)
	}
	if err := c.Creator.CheckUnused(ctx, config.Name); err != nil {
		return err
	}
	turn := c.NewBucket()
	defer turn.End()
	taken, err := c.Janitor.Standalone.TakeOrConfigure(ctx, config)
	if err == nil && !taken {
		err = c.createEverywhere(ctx, config, turn)
	}
	if err != nil {
		return err
	}
	c.Mirror.Share(ctx)
	if err := c.Unknown.Own(ctx, config.Name); err != nil {
		return err
	}
	// An engine that already had a bucket of this name still runs it with the old settings. Such an
	// engine must get the new settings before clients are admitted.
	if config.BucketSettings != (cluster.BucketSettings{}) {
		doc, err := c.Buckets.Get(ctx, config.Name)
		if err != nil {
			return err
		}
		c.sendEdit(ctx, doc, cluster.BucketEdit{BucketSettings: config.BucketSettings})
	}
	problem, err := c.RepairBucket(ctx, "bucket created", config.Name)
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
	return c.Buckets.PublishAndWait(ctx, config.Name)
}

// createEverywhere creates a bucket on all active members, and then stores it. If it fails before
// the bucket is stored, it deletes the bucket from the nodes that didn't have it before.
func (c *Control) createEverywhere(ctx context.Context, config cluster.BucketConfig, turn *NewBucket) (err error) {
	if config.VBuckets > settings.MaxVBuckets {
		return settings.WrongBucketSize(config)
	}
	if err := settings.CheckNewBucket(config); err != nil {
		return err
	}
	active := c.Members.Active()
	names := settings.NamesOf(active)
	first, err := vbmap.Generate(vbmap.Params{
		VBuckets: config.VBuckets, Replicas: config.Replicas, Nodes: planner.Places(active), Seed: c.Seed,
	})
	if err != nil {
		return err
	}
	if config.Directory, err = c.Creator.NewDirectory(ctx, config); err != nil {
		return err
	}
	made, err := c.Creator.TryOnAll(ctx, names, config)
	defer func() {
		if err == nil {
			return
		}
		c.Creator.UndoCreate(context.WithoutCancel(ctx), made, config.Name)
		// The bucket isn't in the store yet, so nothing has kept its nodes from being removed from
		// the cluster meanwhile.
		if errors.Is(err, cluster.ErrUnknownNode) {
			err = fmt.Errorf("%w: a node was removed", cluster.ErrMembersChanging) // the caller starts again without it
		}
	}()
	if err != nil {
		return err
	}
	used, err := c.Creator.ExistingData(ctx, names, config)
	if err != nil {
		return err
	}
	// The number of vbuckets can only be refused now, because a bucket whose documents are already
	// on the nodes has to keep its number.
	if len(used) == 0 && !config.AnyVBuckets && !settings.IsUsualVBuckets(config.VBuckets) {
		return settings.WrongBucketSize(config)
	}
	config.AnyVBuckets, config.AllowLoss = false, false // they aren't settings of the bucket
	asked := config
	if config, err = c.Creator.KeepSettings(ctx, lists.Exclude(names, made...), asked); err != nil {
		return err
	}
	// Some nodes already had the bucket, and KeepSettings may have taken over their settings in
	// place of the requested ones. The other nodes, which are listed in made, have just created the
	// bucket with the requested settings. Delete it there and create it again, so that all nodes
	// have the same settings.
	if nodes.EngineConfig(config) != nodes.EngineConfig(asked) && len(made) > 0 {
		c.Creator.UndoCreate(ctx, made, config.Name)
		if err := c.Creator.CreateOnAll(ctx, made, config); err != nil {
			return err
		}
		// If UndoCreate has failed on a node, that node still has the bucket with the wrong
		// settings. Ask all nodes once more, which fails if they disagree about the bucket's kind
		// or back end.
		if _, err := c.Creator.KeepSettings(ctx, names, config); err != nil {
			return err
		}
	}
	if err := c.checkServers(ctx, names); err != nil { // another operation may have begun while the nodes created the bucket
		return err
	}
	collections, err := c.Publisher.FirstManifest(ctx, config.Name, names, used)
	if err != nil {
		return err
	}
	doc := store.BucketDoc{
		Collections: collections, Name: config.Name, UUID: nodes.NewUUID(),
		VBuckets: config.VBuckets, Replicas: config.Replicas, Servers: names, Map: first,
		Clients: c.Publisher.Clients(ctx, config.Name, nil, names),
	}
	err = turn.Store(ctx, func() (err error) {
		doc, err = c.storeNewBucket(ctx, config, doc)
		return err
	})
	if err != nil {
		return err
	}
	c.Planner.KeepMap(ctx, doc, first, active)
	return c.Workers.Start(ctx, config.Name, names)
}

// checkServers returns an error unless the servers of a new bucket are active members, and no
// operation is running that could change that.
func (c *Control) checkServers(ctx context.Context, servers []string) error {
	if err := c.checkIdle(ctx); err != nil {
		return err
	}
	_, err := c.Members.TargetNodes(servers)
	return err
}

// storeNewBucket stores a bucket if its servers are still active members.
func (c *Control) storeNewBucket(ctx context.Context, config cluster.BucketConfig, doc store.BucketDoc) (store.BucketDoc, error) {
	if _, err := c.Members.TargetNodes(doc.Servers); err != nil {
		return doc, err
	}
	if err := c.Creator.SaveConfig(ctx, config); err != nil {
		return doc, err
	}
	return c.Buckets.Create(ctx, doc)
}

// CreateBucket implements Cluster.CreateBucket.
func (c *Control) CreateBucket(ctx context.Context, config cluster.BucketConfig) error {
	config, err := settings.CheckBucket(config)
	if err != nil {
		return err
	}
	done, err := c.bucketEdits.Take(ctx, config.Name, "")
	if err != nil {
		return err
	}
	defer done()
	if err := c.createBucket(ctx, config); err != nil {
		return err
	}
	limits, _ := c.BucketLimits(ctx, config.Name)
	c.logLimits(config.Name, limits)
	c.Events.Publish(cluster.BucketCreated{Bucket: config.Name, At: time.Now()})
	return nil
}

// EditBucket implements Cluster.EditBucket.
func (c *Control) EditBucket(ctx context.Context, bucket string, edit cluster.BucketEdit) (change cluster.BucketChange, err error) {
	done, err := c.bucketEdits.Take(ctx, bucket, "")
	if err != nil {
		return change, err
	}
	defer done()
	if edit.MaxTTL != "" {
		err = c.editTTLs(ctx, bucket, func(e ttlEdit) (err error) {
			change, err = e.editBucketTTL(ctx, edit)
			return err
		})
		return change, err
	}
	doc, err := c.Buckets.Get(ctx, bucket)
	if err != nil {
		return change, err
	}
	if err := c.checkEdit(ctx, doc, edit); err != nil {
		return change, err
	}
	return c.applyEdit(ctx, doc, edit)
}

// editPublishTimeout is how long an edit of a bucket waits for the nodes to get the updated map. It
// waits so that the edit can be recovered from the nodes if the store is lost right afterwards. A
// slower node gets the map later.
const editPublishTimeout = 2 * time.Second

// applyEdit stores an edit that has been checked, and sends it to the servers.
func (c *Control) applyEdit(ctx context.Context, doc store.BucketDoc, edit cluster.BucketEdit) (change cluster.BucketChange, err error) {
	bucket := doc.Name
	var before, after cluster.BucketConfig
	err = c.Creator.Change(ctx, bucket, func(stored *nodes.StoredConfig) {
		before, after = stored.BucketConfig, settings.Merge(stored.BucketConfig, edit)
		stored.BucketConfig, stored.Compaction = after, cmp.Or(edit.Compaction, stored.Compaction)
		stored.TakenOver = false // the user has chosen the settings now
		if edit.TombstoneAge != "" && (before.TombstoneAge == "" || settings.TombstoneAge(before) != settings.TombstoneAge(after)) {
			stored.TombstoneEdit = time.Now().UTC()
		}
	})
	if err != nil {
		return change, err
	}
	c.Mirror.Share(ctx)
	// If the edit affects the engines, give the map a new revision. A manager that is later started
	// from an old copy of the store then sees a newer map on the nodes, and doesn't restore the old
	// setting.
	if nodes.EngineConfig(before) != nodes.EngineConfig(after) || before.TombstoneAge != after.TombstoneAge ||
		(edit.Replicas != nil && *edit.Replicas != doc.Replicas) {
		doc, err = c.Buckets.Update(ctx, bucket, func(doc *store.BucketDoc) error {
			doc.Replicas = *cmp.Or(edit.Replicas, &doc.Replicas)
			return nil
		})
		if err != nil {
			return change, err
		}
		publishing, cancel := context.WithTimeout(ctx, editPublishTimeout)
		c.Buckets.TryPublish(publishing, bucket, c.log.With("bucket", bucket))
		cancel()
	}
	if change.Limits, err = c.editWarnings(ctx, doc, after, edit); err != nil {
		return change, err
	}
	waiting, refusals := c.sendEdit(ctx, doc, edit)
	change.Waiting = waiting
	change.Limits = append(change.Limits, refusals...)
	c.logLimits(bucket, change.Limits)
	c.Events.Publish(cluster.BucketEdited{Bucket: bucket, Edit: edit, At: time.Now()})
	return change, nil
}

// CheckBucketEdit implements Cluster.CheckBucketEdit.
func (c *Control) CheckBucketEdit(ctx context.Context, bucket string, edit cluster.BucketEdit) (change cluster.BucketChange, err error) {
	doc, err := c.Buckets.Get(ctx, bucket)
	if err != nil {
		return change, err
	}
	if err := c.checkEdit(ctx, doc, edit); errors.Is(err, cluster.ErrExpiryNotConfirmed) {
		change.Limits = append(change.Limits, err.Error())
	} else if err != nil {
		return change, err
	}
	if edit.MaxTTL != "" {
		err := c.editTTLs(ctx, bucket, func(e ttlEdit) error {
			return e.checkLimits(e.limits.WithBucket(settings.MaxTTL(edit.BucketSettings)))
		})
		if err != nil {
			return change, err
		}
	}
	before, err := c.Creator.Config(ctx, bucket)
	if err != nil {
		return change, err
	}
	after := settings.Merge(before, edit)
	doc.Replicas = *cmp.Or(edit.Replicas, &doc.Replicas)
	warnings, err := c.editWarnings(ctx, doc, after, edit)
	change.Limits = append(change.Limits, warnings...)
	return change, err
}

// editWarnings returns warnings about the consequences of an edit. The arguments doc and after
// describe the bucket with the edit applied, even if the edit hasn't been stored.
func (c *Control) editWarnings(
	ctx context.Context, doc store.BucketDoc, after cluster.BucketConfig, edit cluster.BucketEdit,
) (warnings []string, err error) {
	if edit.QuotaBytes != nil {
		oversized, err := c.oversizedQuotas(ctx, doc, *edit.QuotaBytes)
		if err != nil {
			return nil, err
		}
		warnings = append(c.quotaWarnings(ctx, doc, uint64(*edit.QuotaBytes)), oversized...)
	}
	if edit.Replicas != nil || edit.MinDurability != "" {
		warnings = append(warnings, settings.DurabilityLimits(after.BucketSettings, doc.Replicas)...)
		warnings = append(warnings, c.Planner.EditWarnings(doc, after.BucketSettings)...)
	}
	if edit.Replicas != nil {
		warnings = append(warnings, c.LimitsOf(doc)...)
	}
	return warnings, nil
}

// checkEdit refuses an edit that is invalid, or that would let existing documents expire without
// the user's consent.
//
// It also refuses to edit a bucket whose nodes have, or may have, something newer than the store.
// Such a bucket has to be adopted, and the adoption would overwrite the edit with the settings that
// the nodes have.
func (c *Control) checkEdit(ctx context.Context, doc store.BucketDoc, edit cluster.BucketEdit) error {
	if err := c.Guard.Pass(ctx, nodes.Configure, doc.Name, ""); err != nil {
		return err
	}
	before, err := c.Creator.Config(ctx, doc.Name)
	if err != nil {
		return err
	}
	after := settings.Merge(before, edit)
	if err := cmp.Or(settings.CheckEdit(before, edit), c.Creator.CheckChoice(before, after, doc.Servers)); err != nil {
		return err
	}
	if edit.Confirm || !settings.LowersMaxTTL(before.BucketSettings, after.BucketSettings) {
		return nil
	}
	if documents, uncounted := c.countDocuments(ctx, doc); documents == 0 && uncounted == 0 {
		return nil
	}
	return fmt.Errorf("max_ttl also applies to the existing documents in %q: once a rebalance or repair has copied a document, "+
		"it expires within %s; %w", doc.Name, after.MaxTTL, cluster.ErrExpiryNotConfirmed)
}

// sendEdit applies an edit on the bucket's servers. It returns the servers that have not answered,
// and the reasons given by those that have refused. The watcher keeps retrying in both cases.
func (c *Control) sendEdit(ctx context.Context, doc store.BucketDoc, edit cluster.BucketEdit) (waiting, refusals []string) {
	_, err := engineconn.OnNodes(doc.Servers, "changing the settings", func(node string) (none struct{}, err error) {
		if edit.QuotaBytes != nil {
			err = c.Creator.SetQuota(ctx, doc.Name, node)
		}
		if err == nil && edit.BucketSettings != (cluster.BucketSettings{}) {
			err = c.Creator.Correct(ctx, doc.Name, node, edit.BucketSettings)
		}
		return none, err
	})
	failed, ok := errors.AsType[*cluster.NodesError](err)
	if !ok {
		return nil, nil
	}
	for _, node := range failed.Failed {
		c.Creator.PushSettings(doc.Name, node.Node)
		if engineconn.NotOffered(node) {
			refusals = append(refusals, fmt.Sprintf("%s still has the old settings: %v", node.Node, node.Err))
		} else {
			waiting = append(waiting, node.Node)
		}
	}
	if log := c.log.With("bucket", doc.Name); edit.QuotaBytes != nil {
		log.Warn("quota_not_set", "err", err)
	} else {
		log.Warn("settings_not_corrected", "err", err)
	}
	return waiting, refusals
}

// quotaWarnings returns warnings about the nodes on which quota is too low for the data. It skips
// nodes that don't answer.
func (c *Control) quotaWarnings(ctx context.Context, doc store.BucketDoc, quota uint64) (warnings []string) {
	answers, _ := engineconn.Each(doc.Servers, func(node string) (enginecmd.Surveyed, error) {
		return enginecmd.Ask(ctx, c.Guard.SendFor(nodes.Look), c.Limits.Query, node, doc.Name, enginecmd.Survey{})
	})
	for _, node := range slices.Sorted(maps.Keys(answers)) {
		if warning := capacity.QuotaWarning(answers[node].Usage.Memory, quota); warning != "" {
			warnings = append(warnings, "the quota is too low for "+node+": "+warning)
		}
	}
	return warnings
}

// oversizedQuotas returns warnings about those servers of a bucket on which the quotas of all
// buckets together are too large for the machine.
func (c *Control) oversizedQuotas(ctx context.Context, doc store.BucketDoc, quota int64) (warnings []string, err error) {
	memory := map[string]uint64{}
	for _, n := range c.NodeStatuses() {
		if n.Machine != nil && n.Machine.MemoryBytes > 0 {
			memory[n.Node] = n.Machine.MemoryBytes
		}
	}
	if len(memory) == 0 {
		return nil, nil
	}
	docs, err := c.Buckets.List(ctx)
	if err != nil {
		return nil, err
	}
	quotas := map[string]uint64{}
	for _, other := range docs {
		config, err := c.Creator.Config(ctx, other.Name)
		if err != nil {
			return nil, err
		}
		if other.Name == doc.Name {
			config.QuotaBytes = quota
		}
		for _, node := range other.Servers {
			quotas[node] += uint64(config.QuotaBytes)
		}
	}
	for _, node := range doc.Servers {
		if why := health.OversizedQuotas(quotas[node], memory[node]); why != "" {
			warnings = append(warnings, "the quota is too high for "+node+": "+why)
		}
	}
	return warnings, nil
}

// Some bucket settings are allowed although clients or KV engines don't fully support them. Users
// get a warning when they choose such a setting, and the status repeats it for as long as it
// applies.

// limitsOf returns a bucket's limitations, in one sentence each. The last argument lists the nodes
// whose KV engines refuse durable writes because of the bucket's number of replicas.
func limitsOf(vbuckets, replicas int, strict []string) (limits []string) {
	if bits.OnesCount(uint(vbuckets)) != 1 {
		limits = append(limits, fmt.Sprintf(
			"JVM clients (Java, Kotlin, Scala) and other clients won't find each other's documents: "+
				"the number of vbuckets, %d, is not a power of two", vbuckets))
	}
	if vbuckets > settings.HashedVBuckets {
		limits = append(limits, fmt.Sprintf("only the first %d of %d vbuckets get documents", settings.HashedVBuckets, vbuckets))
	}
	if len(strict) > 0 {
		limits = append(limits, fmt.Sprintf("%s: durable writes to vbuckets with %d replicas are refused until the KV engine is restarted",
			strings.Join(strict, ", "), replicas))
	}
	return limits
}

// BucketLimits implements Cluster.BucketLimits.
func (c *Control) BucketLimits(ctx context.Context, bucket string) ([]string, error) {
	doc, err := c.Buckets.Get(ctx, bucket)
	if err != nil {
		return nil, err
	}
	limits := c.LimitsOf(doc)
	config, err := c.Creator.Config(ctx, bucket)
	if config.Kind == cluster.Ephemeral { // the user may not have asked for that, if the engines already had the bucket
		limits = append(limits, "it is ephemeral: a vbucket loses its documents if all engines that hold its copies stop, even cleanly")
	} else if err != nil && !errors.Is(err, store.ErrNotFound) {
		return nil, err
	}
	oversized, err := c.oversizedQuotas(ctx, doc, config.QuotaBytes)
	return slices.Concat(limits, settings.DurabilityLimits(config.BucketSettings, doc.Replicas), oversized), err
}

// LimitsOf returns the warnings that are due to a bucket's number of vbuckets or replicas. Unlike
// [Control.BucketLimits], it doesn't warn about the bucket's kind, minimum durability or quota.
func (c *Control) LimitsOf(doc store.BucketDoc) []string {
	return limitsOf(doc.VBuckets, doc.Replicas, c.Durable.Refusing(doc))
}

// logLimits logs a warning for each of the given sentences, which describe limitations of a bucket.
func (c *Control) logLimits(bucket string, limits []string) {
	for _, limit := range limits {
		c.log.With("bucket", bucket).Warn("bucket_limited", "limit", limit)
	}
}

// countDocuments returns the number of documents, and how many vbuckets were not counted because no
// node answered for them.
func (c *Control) countDocuments(ctx context.Context, doc store.BucketDoc) (documents uint64, uncounted int) {
	answers, _ := c.Workers.QueryWithItems(ctx, doc.Name, doc.Servers)
	for vb, chain := range doc.Map {
		counted := false
		for _, node := range chain.Members() { // the active comes first
			if vbCopy, ok := answers[node].Copies[uint16(vb)]; ok {
				documents += vbCopy.Items
				counted = true
				break
			}
		}
		if !counted && len(chain.Members()) > 0 {
			uncounted++
		}
	}
	return documents, uncounted
}
