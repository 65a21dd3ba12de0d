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
	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/rebalance/internal/bucketadmin"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/collections"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/mgmt"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/remote/engine"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/users"
	"github.com/shearpin/shearpin/rebalance/internal/util/loopback"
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
	admin     *bucketadmin.Admin
}

// open starts the server for the management port. It returns nil, nil if the port is disabled.
//
// If the nodes use TLS, the port needs a certificate too. Without one, open logs a warning and
// returns nil, nil. But if the user has asked for the port by configuring its address, a missing
// certificate is an error. The same warning replaces the default port on the loopback interface if
// no node is there.
func (p *clientPort) open(ctx context.Context) (*mgmt.Server, error) {
	m := p.config.Management
	if m.Disabled {
		return nil, nil
	}
	if m.Listener != nil {
		m.Listen = m.Listener.Addr().String()
	}
	if m.Listen == "" && m.Advertise == "" {
		isLocal, err := p.hasLoopbackNode(ctx)
		if err != nil {
			return nil, err
		}
		if !isLocal {
			p.nodes.Log.With("part", "management").Warn("management_port_missing", "err", errNoListenAddress)
			return nil, nil
		}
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
	var hosts []string
	for _, addr := range []string{advertised, m.External} {
		if host, _, err := net.SplitHostPort(addr); err == nil {
			hosts = append(hosts, host)
		}
	}
	p.nodes.Log.With("part", "management").Info("management_port", "addr", listener.Addr(), "told", advertised)
	return mgmt.Start(listener, encrypt, hosts, p, p.nodes.Log.With("part", "management")), nil
}

const loopbackHost = "127.0.0.1"

var errNoListenAddress = errors.New("the nodes aren't on loopback addresses, so the port needs an address that their clients can reach: " +
	"set management.listen")

// hasLoopbackNode reports whether a configured or stored node has a loopback address, so that all
// clients must be on this machine. Otherwise a loopback address in the map would make remote
// clients send their passwords to whatever listens on that port of their own machines.
func (p *clientPort) hasLoopbackNode(ctx context.Context) (bool, error) {
	doc, _, err := p.nodes.Members.Read(ctx)
	if err != nil {
		return false, err
	}
	return slices.ContainsFunc(p.config.Nodes, func(n Node) bool { return loopback.Is(n.Addr) }) ||
		slices.ContainsFunc(doc.Members, func(m Member) bool { return loopback.Is(m.Addr) }), nil
}

// listenForClients opens the listener for the management port. If no address is given, it listens
// on the loopback interface. It then prefers the port that clients were last told to use, and falls
// back to any free port.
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
	stats, _ := engineconn.Each(doc.Servers, func(node string) (stat.Set, error) {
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

// askUntilDecided checks a user's credentials by trying them on one node after another. It stops as
// soon as a node accepts the user, or rejects the password.
//
// A node may also deny access to the bucket. That isn't conclusive, because a node that has just
// restarted denies it to everybody. So the denial is only returned if both of these hold:
//
//   - The manager has already enabled client traffic on that node.
//   - No other node accepts the user. This covers a restart that the manager hasn't noticed yet.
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

// Manifest implements [mgmt.Collections].
func (p *clientPort) Manifest(ctx context.Context, bucket string) (collections.Manifest, error) {
	return p.publisher.Manifest(ctx, bucket)
}

// Change implements [mgmt.Collections].
func (p *clientPort) Change(ctx context.Context, bucket string, edit collections.Edit) (uid uint64, err error) {
	return p.admin.ChangeCollections(ctx, bucket, edit)
}

// MayChange implements [mgmt.Collections]. It returns nil if the user may change the bucket's
// scopes and collections.
//
// For a request from an SDK or an operator, it is enough that the user has a suitable role. If the
// user has none, or is restoring a backup, MayChange asks a node. It logs in as the user, and tries
// to set the manifest that the node already has. That tests the permission without changing
// anything.
func (p *clientPort) MayChange(ctx context.Context, user, password, bucket string, by mgmt.Author) error {
	if by == mgmt.Application && p.users.MayChangeCollections(user, password, bucket) {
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
