package publish

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"reflect"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/collections"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/store"
)

// announcer keeps the capabilities, the collections and the manager's address up to date for
// clients, since nodes get upgraded and managers move.
type announcer struct {
	actors.Base
	publisher *Publisher
	// retries has the nodes and buckets for which an [announceSoon] is going to be repeated.
	retries map[target]bool
}

// AnnounceInterval is how often the [announcer] checks each bucket's capabilities and collections
// on the nodes. It also checks a bucket when a node joins it or returns, because that node may run
// another engine version, or have an empty disk.
const AnnounceInterval = 30 * time.Second

type (
	announceDue   struct{}
	announceEnded struct{ due bool }
	// announceSoon asks the announcer to update one bucket's collections and capabilities now,
	// instead of at the next periodic check. The announcer keeps trying until the [Guard] allows
	// the bucket to be used, and the given node has the current collections manifest. After
	// AnnounceInterval it gives up, and leaves the bucket to the periodic check.
	announceSoon struct {
		bucket, node string
		waited       time.Duration
	}
	announceRefused announceSoon
	announceAgain   announceSoon
	// listChanged means that the list of nodes has changed. The announcer then sends the new list
	// to the members that serve no bucket.
	listChanged struct{}
)

// refusedInterval is the delay before the announcer repeats an [announceSoon] that the [Guard] has
// refused, or that has left the node without the current manifest. It is short because clients may
// be unable to use some collections until the update succeeds.
const refusedInterval = 250 * time.Millisecond

func (a *announcer) Init(c *actors.Context) error {
	a.retries = map[target]bool{}
	c.Send(c.Self(), announceDue{})
	return nil
}

func (a *announcer) HandleInfo(c *actors.Context, msg any) error {
	switch m := msg.(type) {
	case announceDue:
		c.Go(func(ctx context.Context) any {
			a.publisher.announceAll(ctx)
			return announceEnded{due: true}
		})
	case listChanged:
		c.Go(func(ctx context.Context) any {
			a.publisher.sendToOtherMembers(ctx, NodeList)
			return announceEnded{}
		})
	case returned:
		return a.HandleInfo(c, announceSoon{bucket: m.bucket, node: m.node})
	case announceSoon:
		c.Go(func(ctx context.Context) any {
			isDone := a.publisher.announceOne(ctx, m.bucket) && !a.publisher.lacksManifest(ctx, m.bucket, m.node)
			if !isDone && m.waited < AnnounceInterval {
				return announceRefused(m)
			}
			return announceEnded{}
		})
	case announceRefused:
		if at := (target{m.bucket, m.node}); !a.retries[at] {
			a.retries[at] = true
			c.SendAfter(refusedInterval, announceAgain{m.bucket, m.node, m.waited + refusedInterval})
		}
	case announceAgain:
		delete(a.retries, target{m.bucket, m.node})
		return a.HandleInfo(c, announceSoon(m))
	case announceEnded:
		if m.due {
			c.SendAfter(AnnounceInterval, announceDue{})
		}
	default:
		return a.Base.HandleInfo(c, msg)
	}
	return nil
}

func (p *Publisher) announceAll(ctx context.Context) {
	docs, err := p.Buckets.List(ctx)
	if err != nil {
		p.log(announcerName).Warn("buckets_not_read", "err", err)
	}
	isConfirmed := false // an outdated store may list the wrong nodes
	for _, doc := range docs {
		isConfirmed = p.announceOne(ctx, doc.Name) || isConfirmed
		p.sendToOtherMembers(ctx, doc.Name)
	}
	if isConfirmed {
		p.Changed(NodeList)
		p.sendToOtherMembers(ctx, NodeList)
	}
}

// announceOne performs the announcer's check of one bucket. It sends the servers the current
// collections manifest, and refreshes the capabilities and the manager's address in the bucket's
// map. If the [Guard] says that the bucket must not be used, it does nothing and returns false.
func (p *Publisher) announceOne(ctx context.Context, bucket string) (allowed bool) {
	if p.Guard.Bucket(ctx, bucket) != nil {
		return false // the janitor logs why
	}
	doc, err := p.Buckets.Get(ctx, bucket)
	if err == nil {
		if err := p.ShareManifest(ctx, bucket, doc.Servers); err != nil {
			level := slog.LevelDebug
			if errors.As(err, new(*collections.NodeRefusal)) || errors.As(err, new(*collections.Conflict)) {
				level = slog.LevelWarn
			}
			p.log(announcerName, "bucket", bucket).Log(ctx, level, "collections_not_shared", "err", err)
		}
		err = p.announce(ctx, doc)
	}
	if err != nil && !errors.Is(err, store.ErrNotFound) && ctx.Err() == nil {
		p.log(announcerName, "bucket", bucket).Warn("clients_not_told", "err", err)
	}
	return true
}

// shareSoon has the announcer send a bucket's manifest to the servers that have missed a change of
// the collections. Their clients can't use a new collection until then.
func (p *Publisher) shareSoon(ctx context.Context, doc store.BucketDoc) {
	for _, node := range doc.Servers {
		if p.lacksManifest(ctx, doc.Name, node) {
			p.System.Whereis(announcerName).Send(announceRefused{bucket: doc.Name, node: node})
		}
	}
}

// lacksManifest reports whether a server is known to have missed a change of the collections. A
// dead server doesn't count, because it gets the manifest when it returns.
func (p *Publisher) lacksManifest(ctx context.Context, bucket, node string) bool {
	doc, err := p.Buckets.Look(ctx, bucket)
	if err != nil || !slices.Contains(doc.Servers, node) || p.Gone(node) {
		return false
	}
	record, err := collections.ParseRecord(doc.Collections)
	return err == nil && !record.IsOn(node) && record.Conflict == nil && record.Refusals[node] == ""
}

// announce updates the capabilities and the manager's address for clients, and publishes the map if
// they have changed.
func (p *Publisher) announce(ctx context.Context, doc store.BucketDoc) error {
	clients := p.Clients(ctx, doc.Name, doc.Clients.Capabilities, doc.Servers)
	if slices.Equal(clients.Capabilities, doc.Clients.Capabilities) && managerOf(clients) == managerOf(doc.Clients) {
		return nil
	}
	changed, err := p.Buckets.Update(ctx, doc.Name, func(d *store.BucketDoc) error {
		if slices.Equal(d.Servers, doc.Servers) { // a change of the servers also updates the capabilities
			d.Clients = clients
		}
		return nil
	})
	if err != nil {
		return err
	}
	p.log(announcerName, "bucket", doc.Name).Info("clients_told", "capabilities",
		changed.Clients.Capabilities, "management", changed.Clients.Management)
	p.Changed(doc.Name)
	return nil
}

// Clients returns the information for clients that is published with a bucket's map: the manager's
// addresses, and the capabilities that all servers support. A server that doesn't answer is assumed
// to have the capabilities that were last published, which the caller passes in.
func (p *Publisher) Clients(ctx context.Context, bucket string, earlier, servers []string) store.ClientInfo {
	answers, failed := engineconn.Each(servers, func(node string) ([]string, error) {
		agreed, err := enginecmd.Ask(ctx, p.Send, p.Limit, node, bucket, enginecmd.ReadFeatures{Want: capabilityFeatures()})
		return capabilitiesOf(agreed), err
	})
	if failed != nil {
		p.log(announcerName, "bucket", bucket).Debug("features_not_asked", "err", failed)
	}
	return store.ClientInfo{Capabilities: commonCapabilities(earlier, servers, answers), Management: p.Management, External: p.External}
}

// sendToOtherMembers updates the cluster members that don't serve a bucket, because a client may
// contact any node first.
//
// Given a bucket, it sends the bucket's map to the active members that aren't its servers. Very old
// engines refuse such a map. Failed-over members are skipped: an outdated map does no harm there,
// because clients get a newer one from the nodes with the data.
//
// Given [NodeList], it sends the list of nodes to the members that serve no bucket at all. That
// includes failed-over members, because an outdated list could send clients to a node that refuses
// them.
func (p *Publisher) sendToOtherMembers(ctx context.Context, bucket string) {
	ready, err := p.read(ctx, bucket)
	if err != nil || ready.revision == 0 {
		return
	}
	var guests []string
	for _, node := range p.Nodes() {
		isGuest := node.Active
		if bucket == NodeList {
			isGuest = !p.Gone(node.Name)
		}
		if isGuest && !slices.Contains(ready.servers, node.Name) {
			guests = append(guests, node.Name)
		}
	}
	_, failed := engineconn.Each(guests, func(node string) (struct{}, error) {
		ctx, cancel := context.WithTimeout(ctx, 2*p.Limit)
		defer cancel()
		return struct{}{}, p.sendToGuest(ctx, target{bucket, node})
	})
	if failed != nil {
		p.log(announcerName, "bucket", bucket).Debug("nodes_without_data_not_told", "err", failed)
	}
}

// sendToGuest sends a bucket's map to a cluster member that doesn't serve the bucket.
//
// The node may start serving the bucket at any moment, and then also gets maps from the publisher's
// process. Both senders hold the same lock, so that an older map can't overwrite a newer one.
func (p *Publisher) sendToGuest(ctx context.Context, at target) error {
	done, err := p.Locks.Take(ctx, at.bucket, at.node)
	if err != nil {
		return err
	}
	defer done()
	ready, err := p.read(ctx, at.bucket)
	if err != nil || slices.Contains(ready.servers, at.node) {
		return err
	}
	if at.bucket == NodeList {
		return p.deliver(ctx, at, true, ready)
	}
	guest, err := enginecmd.Ask(ctx, p.Send, 0, at.node, at.bucket, enginecmd.ReadGuest{Bucket: at.bucket})
	switch {
	case err != nil:
		return err
	case guest.State != "" && guest.State != engineconn.MapOnly:
		return nil // a former server keeps the last map that lists it
	case guest.State == engineconn.MapOnly && sameContent(guest.Map, ready.config):
		return nil
	}
	err = p.deliver(ctx, at, true, ready)
	if errors.Is(err, mcbp.StatusKeyNotFound) {
		return nil // the engine is too old for that
	}
	return err
}

// sameContent reports whether two JSON configurations are equal, apart from their revisions and the
// fields that identify the cluster and the engine, or mark a standalone node.
func sameContent(a, b []byte) bool {
	var x, y map[string]any
	if json.Unmarshal(a, &x) != nil || json.Unmarshal(b, &y) != nil {
		return false
	}
	for _, key := range []string{"rev", "clusterUUID", "clusterName", "engineUUID", "alone"} {
		delete(x, key)
		delete(y, key)
	}
	return reflect.DeepEqual(x, y)
}
