package rebalance

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/mgmt"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/remote/engine"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/users"
	"github.com/shearpin/shearpin/rebalance/store"
)

// clientPort is the management port. It serves clients over HTTP, with the same information that
// the nodes provide.
type clientPort struct {
	config    *Config
	buckets   *catalog.Buckets
	publisher *publish.Publisher
	nodes     *nodes.Nodes
	users     *users.Service
	control   *orchestrator.Control
}

// open starts to answer clients. It returns nil if the nodes use TLS and there is no certificate.
func (p *clientPort) open(ctx context.Context) (*mgmt.Server, error) {
	m := p.config.Management
	if m.Disabled {
		return nil, nil
	}
	if m.Listener != nil {
		m.Listen = m.Listener.Addr().String()
	}
	encrypt, err := settings.ManagementTLS(p.config)
	if errors.Is(err, settings.ErrNoCertificate) && m.Listen == "" {
		p.nodes.Log.With("part", "management").Warn("management_port_missing", "err", err)
		return nil, nil
	}
	if err != nil {
		return nil, &ManagementError{Field: "TLS", Err: err}
	}
	listener := m.Listener
	if listener == nil {
		if listener, err = p.listenForClients(ctx, m.Listen); err != nil {
			return nil, &ManagementError{Field: "Listen", Err: err}
		}
	}
	advertised := m.Advertise
	if advertised == "" {
		host, _, _ := net.SplitHostPort(m.Listen) // use the configured host, because a certificate may be issued for that name
		_, port, _ := net.SplitHostPort(listener.Addr().String())
		advertised = net.JoinHostPort(cmp.Or(host, loopbackHost), port)
	}
	p.publisher.Management, p.publisher.External = advertised, m.External
	host, _, _ := net.SplitHostPort(advertised)
	p.nodes.Log.With("part", "management").Info("management_port", "addr", listener.Addr(), "told", advertised)
	return mgmt.Start(listener, encrypt, host, p, p.nodes.Log.With("part", "management")), nil
}

const loopbackHost = "127.0.0.1"

// listenForClients listens on addr. If addr is empty, it reuses the port that was last advertised
// to clients, or else picks a free port.
func (p *clientPort) listenForClients(ctx context.Context, addr string) (net.Listener, error) {
	var listening net.ListenConfig
	if addr != "" {
		return listening.Listen(ctx, "tcp", addr)
	}
	docs, err := p.buckets.List(ctx)
	if err != nil {
		return nil, err
	}
	for _, doc := range docs {
		if host, _, err := net.SplitHostPort(doc.Clients.Management); err == nil && host == loopbackHost {
			if listener, err := listening.Listen(ctx, "tcp", doc.Clients.Management); err == nil {
				return listener, nil
			}
		}
	}
	return listening.Listen(ctx, "tcp", net.JoinHostPort(loopbackHost, "0"))
}

func (p *clientPort) ClientMap(ctx context.Context, bucket string) ([]byte, error) {
	return p.publisher.Config(ctx, bucket)
}

func (p *clientPort) Watch(ctx context.Context, bucket string) (<-chan store.Change, error) {
	return p.buckets.Watch(ctx, bucket)
}

func (p *clientPort) Buckets(ctx context.Context) ([]string, error) {
	return p.buckets.Choose(ctx, nil)
}

// enginesTimeout is how long engines may take to report their state. It can be short, because
// clients retry.
const enginesTimeout = 2 * time.Second

// Engines implements [mgmt.Source].
func (p *clientPort) Engines(ctx context.Context, bucket string) (all []mgmt.Engine, err error) {
	if bucket == "" {
		active, failedOver := p.nodes.Members.ByMembership()
		for i, node := range slices.Concat(active, failedOver) {
			health := p.nodes.Health.Node(node.Name)
			all = append(all, mgmt.Engine{
				Addr: node.Addr, Name: node.Name, IsDown: health.State != NodeUp, IsFailedOver: i >= len(active),
				Stats: map[string]string{"version": health.Version},
			})
		}
		return all, nil
	}
	doc, err := p.buckets.Get(ctx, bucket)
	if err != nil {
		return nil, err
	}
	stats, _ := engineconn.Each(doc.Servers, func(node string) (map[string]string, error) {
		return nodes.StatsOn(ctx, p.nodes.Guard.SendFor(nodes.Look), enginesTimeout, node, bucket, "")
	})
	addrs := map[string]string{}
	for _, node := range p.publisher.Nodes() {
		addrs[node.Name] = node.Addr
	}
	for _, node := range doc.Servers {
		all = append(all, mgmt.Engine{Addr: addrs[node], Stats: stats[node]})
	}
	return all, nil
}

// Login asks one node after another until one accepts or refuses the user.
func (p *clientPort) Login(ctx context.Context, user, password, bucket string) error {
	servers, found := settings.NamesOf(p.nodes.Members.Active()), true
	if bucket != "" {
		doc, err := p.buckets.Get(ctx, bucket)
		found = err == nil
		if found {
			servers = doc.Servers
		}
	}
	if !found {
		bucket = ""
	}
	err := p.askUntilDecided(ctx, bucket, servers, func(ctx context.Context, node engine.Access) error {
		return node.Login(ctx, kv.Credentials{User: user, Password: password}, bucket)
	})
	if err == nil && !found {
		return mgmt.ErrNoAccess
	}
	return err
}

// loginDelay is how long a node may take to check a login before another one is asked too.
const loginDelay = 250 * time.Millisecond

// askUntilDecided asks one node after another until one accepts the user or refuses the password.
//
// A restarted node refuses the bucket to all users. So a refusal of the bucket only counts if the
// node is admitted. And because a restart takes a moment to be detected, it only counts if no other
// node accepts the user.
func (p *clientPort) askUntilDecided(
	ctx context.Context, bucket string, servers []string, ask func(ctx context.Context, node engine.Access) error,
) error {
	ctx, cancel := context.WithCancel(ctx)
	var asking task.Group
	defer asking.Wait()
	defer cancel()
	answers := make(chan error, len(servers))
	err := errors.New("there are no nodes")
	var refusal error
	for waiting := 0; len(servers) > 0 || waiting > 0; {
		var next <-chan time.Time
		if len(servers) > 0 {
			name := servers[0]
			servers = servers[1:]
			node, ok := p.nodes.Router.Access(name, settings.HasClientCertificate(p.config))
			if !ok || p.nodes.Guard.Problem(nodes.Look, "", name) != nil { // another cluster's users are not ours
				continue
			}
			waiting++
			asking.Start(func() error {
				wasAdmitted := p.publisher.IsAdmitted(bucket, name)
				err := ask(ctx, node)
				if !wasAdmitted && errors.Is(err, mgmt.ErrNoAccess) {
					err = fmt.Errorf("node %s doesn't admit clients to the bucket yet", name)
				}
				return err
			}, func(err error) {
				task.Report(p.config.Log, err)
				answers <- err
			})
		}
		if len(servers) > 0 || refusal != nil {
			next = time.After(loginDelay)
		}
		select {
		case err = <-answers:
			waiting--
			if err == nil || errors.Is(err, mgmt.ErrUnknownUser) {
				return err
			}
			if errors.Is(err, mgmt.ErrNoAccess) {
				refusal = err
			}
		case <-next:
			if len(servers) == 0 { // don't wait for a frozen node
				return refusal
			}
		}
	}
	return cmp.Or(refusal, err)
}

// The store is the authority for a bucket's collections manifest, and the nodes get the manifest
// from there. So two managers never give the same uid to different manifests, and a node that was
// down or has lost its disk gets the right manifest.

// errStored ends an update that would change nothing.
var errStored = errors.New("the manifest is already stored")

// Manifest implements [mgmt.Collections].
func (p *clientPort) Manifest(ctx context.Context, bucket string) ([]byte, error) {
	doc, err := p.buckets.Get(ctx, bucket)
	if err != nil {
		return nil, err
	}
	newest, err := p.publisher.Manifest(ctx, doc)
	return newest.Text, err
}

// SetManifest implements [mgmt.Collections].
func (p *clientPort) SetManifest(ctx context.Context, bucket string, manifest []byte) error {
	next, err := kv.ParseManifest(manifest)
	if err != nil {
		return err
	}
	// A newer manifest would delete collections that only some nodes have, so first synchronise the
	// current manifest across the nodes. This also picks up a manifest that a client has set
	// directly on a node.
	if err := refusedBy(p.share(ctx, bucket)); err != nil {
		return err
	}
	return p.control.GuardManifest(ctx, bucket, manifest, func() error { return p.replaceManifest(ctx, bucket, next) })
}

// replaceManifest stores a manifest, and sends it to the servers.
func (p *clientPort) replaceManifest(ctx context.Context, bucket string, next kv.Manifest) error {
	var before kv.Manifest
	_, err := p.buckets.Update(ctx, bucket, func(d *store.BucketDoc) (err error) {
		before = publish.DefaultManifest(0)
		if len(d.Collections) > 0 {
			if before, err = kv.ParseManifest(d.Collections); err != nil {
				return err
			}
			switch {
			case publish.SameManifest(before, next):
				return errStored
			case before.UID >= next.UID:
				return mgmt.ErrManifestChanged
			}
		}
		d.Collections = next.Text
		return nil
	})
	if err != nil && !errors.Is(err, errStored) {
		return err
	}
	err = p.share(ctx, bucket)
	if refused := refusedBy(err); refused != nil {
		return cmp.Or(p.restoreManifest(ctx, bucket, next, before), refused)
	}
	if err != nil {
		return fmt.Errorf("%w: %w", mgmt.ErrIncomplete, err)
	}
	doc, err := p.buckets.Get(ctx, bucket)
	if err != nil {
		return err
	}
	if has, err := kv.ParseManifest(doc.Collections); err == nil && has.UID > next.UID {
		return mgmt.ErrManifestChanged // a client has set another manifest on a node
	}
	return nil
}

// share sends the manifest to the servers. Its timeout leaves room for a second attempt.
func (p *clientPort) share(ctx context.Context, bucket string) error {
	doc, err := p.buckets.Get(ctx, bucket)
	if err != nil {
		return err
	}
	if end, limited := ctx.Deadline(); limited {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(end)*2/3)
		defer cancel()
	}
	return p.publisher.ShareManifest(ctx, bucket, doc.Servers)
}

// refusedBy returns a node's reason for refusing a manifest, or nil.
func refusedBy(err error) error {
	var refused *publish.ManifestRefusedError
	if !errors.As(err, &refused) {
		return nil
	}
	reason := refused.Error()
	var status *kv.StatusError
	if errors.As(refused.Err, &status) {
		reason = fmt.Sprintf("node %s refuses this: %s", refused.Node, cmp.Or(status.Message, status.Status.Error()))
	}
	return &mgmt.RefusedError{Reason: reason}
}

// restoreManifest restores the previous manifest after a node has refused a new one. Other nodes
// may have accepted the new manifest, so the restored one gets a higher uid. It skips some uids,
// because a client, such as a restore from backup, may be using the next uids directly on the
// nodes. If the store and a node had different manifests with the same uid, neither would replace
// the other.
func (p *clientPort) restoreManifest(ctx context.Context, bucket string, refused, before kv.Manifest) error {
	const skipped = 64
	again, err := publish.Renumbered(before, refused.UID+1+skipped)
	if err != nil {
		return err
	}
	_, err = p.buckets.Update(ctx, bucket, func(d *store.BucketDoc) error {
		if has, err := kv.ParseManifest(d.Collections); err != nil || has.UID != refused.UID {
			return errStored
		}
		d.Collections = again.Text
		return nil
	})
	if err != nil && !errors.Is(err, errStored) {
		return err
	}
	if err := p.share(ctx, bucket); err != nil {
		p.nodes.Log.With("part", "management", "bucket", bucket).Warn("collections_not_shared", "err", err) // the announcer keeps trying
	}
	return nil
}

// MayChange implements [mgmt.Collections]. A user may change the manifest if the user has the
// necessary role, or if a node would let the user set that node's current manifest again.
func (p *clientPort) MayChange(ctx context.Context, user, password, bucket string) error {
	if p.users.MayChangeCollections(user, password, bucket) {
		return nil
	}
	doc, err := p.buckets.Get(ctx, bucket)
	if err != nil {
		return err
	}
	return p.askUntilDecided(ctx, bucket, doc.Servers, func(ctx context.Context, node engine.Access) error {
		return node.MayChange(ctx, kv.Credentials{User: user, Password: password}, bucket)
	})
}
