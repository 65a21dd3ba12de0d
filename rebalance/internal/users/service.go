package users

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/mirror"
	"github.com/shearpin/shearpin/rebalance/internal/remote"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// Name is the name of the process.
const Name = "users"

// Service changes the list of users, and delivers it to the nodes. If the store has no list at all,
// Service delivers nothing. Otherwise a manager that starts with an empty store would wipe the
// users that the engines already have. Its methods may be called from any goroutine.
type Service struct {
	Stored *catalog.Cached[List]
	// Removed has the names of the removed users that may still have connections: see [removals].
	Removed *catalog.Cached[[]string]
	Send    enginecmd.Send
	Members *catalog.Members
	Agents  *remote.Agents
	Health  *health.Monitor
	// Mirror has the agents' copies of the list, which replace an outdated one in the store.
	Mirror *mirror.Service
	// Manager is an ID that changes each time the manager starts.
	Manager string
	// Delivered is called when an engine has received a new list.
	Delivered func()
	Log       *slog.Logger

	// naming keeps a name from being removed between a count of its logins and the use of that
	// count.
	naming  sync.RWMutex
	editing sync.Mutex
	latest  atomic.Pointer[wire.Users]

	mu    sync.Mutex
	nodes map[string]delivery
	// The field awaited is the revision of the user list that every node is expected to have. A new
	// revision is only recorded here once the first attempt to deliver it has ended. Until then,
	// the call that made the change is still delivering it, so [Service.Behind] doesn't report the
	// nodes that lack it.
	awaited uint64
	// counted says when each node was last asked for the logins of removed users.
	counted map[string]time.Time
}

// delivery is the outcome of the last attempt to send the list of users to a node. The field
// instance identifies the agent's process at that time, so that a restart of the agent can be
// noticed.
type delivery struct {
	instance string
	revision uint64
	err      error
}

// Load reads the list from the store.
func (s *Service) Load(ctx context.Context) error {
	s.editing.Lock()
	defer s.editing.Unlock()
	if err := errors.Join(s.Removed.Load(ctx), s.Stored.Load(ctx)); err != nil || s.Stored.Last() == nil {
		return err
	}
	if err := s.publish(s.list()); err != nil {
		return err
	}
	s.await(s.latest.Load().Revision)
	return nil
}

func (s *Service) await(revision uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.awaited = max(s.awaited, revision)
}

func (s *Service) list() List {
	if l := s.Stored.Last(); l != nil {
		return *l
	}
	return nil
}

// publish sets l as the list to deliver to the nodes.
func (s *Service) publish(l List) (err error) {
	next := wire.Users{Sender: s.Manager, Revision: 1}
	if last := s.latest.Load(); last != nil {
		next.Revision += last.Revision
	}
	if next.Hashes, next.Privileges, err = l.Files(); err == nil {
		s.latest.Store(&next)
	}
	return err
}

// Add implements Cluster.AddUser.
func (s *Service) Add(ctx context.Context, u cluster.NewUser) error {
	return s.addNames(ctx, []string{u.Name}, func(l List) (List, error) { return l.Add(u) })
}

// Restore implements Cluster.RestoreUsers.
func (s *Service) Restore(ctx context.Context, saved cluster.SavedUsers) error {
	var accounts List
	if json.Unmarshal(saved.Accounts, &accounts) != nil { // the error might quote a hash
		return invalid("the saved accounts are malformed")
	}
	if len(accounts) == 0 {
		return nil
	}
	return s.addNames(ctx, slices.Sorted(maps.Keys(accounts)), func(l List) (List, error) { return l.merge(accounts) })
}

// addNames is [Service.change] for an edit that may create users with the given names.
func (s *Service) addNames(ctx context.Context, names []string, edit func(List) (List, error)) error {
	for _, name := range names {
		if err := s.checkNew(name); err != nil {
			return err
		}
	}
	s.naming.RLock()
	defer s.naming.RUnlock()
	if err := s.checkUnused(ctx, names); err != nil {
		return err
	}
	return s.change(ctx, edit)
}

// checkNew returns an error if a user with this name can't be added, for one of two reasons:
//   - An active node has no agent. It is the agents that install users on the engines.
//   - The manager or an agent logs in under that name.
func (s *Service) checkNew(name string) error {
	for _, node := range s.Members.Active() {
		if node.Agent == "" {
			return invalid("users need an agent on every node, and %s has none", node.Name)
		}
		if own, _ := s.Members.Endpoint(node.Name); own.Credentials.User == name && name != "" {
			return fmt.Errorf("%w: %s is the manager's own", cluster.ErrUserExists, name)
		}
		if agent, _ := s.Agents.Peer(node.Name); agent.User == name && name != "" {
			return fmt.Errorf("%w: the agent of %s logs in as %s", cluster.ErrUserExists, node.Name, name)
		}
	}
	return nil
}

// Edit implements Cluster.EditUser.
func (s *Service) Edit(ctx context.Context, name string, e cluster.UserEdit) error {
	return s.change(ctx, func(l List) (List, error) { return l.edit(name, e) })
}

// Remove implements Cluster.RemoveUser.
func (s *Service) Remove(ctx context.Context, name string) error {
	s.naming.Lock()
	defer s.naming.Unlock()
	err := s.change(ctx, func(l List) (List, error) {
		next, err := l.remove(name)
		if err != nil {
			return nil, err
		}
		ctx, cancel := context.WithTimeout(ctx, catalog.RecordLimit)
		defer cancel()
		return next, s.Removed.Save(ctx, s.removed().with(name))
	})
	if err == nil {
		s.countAgain(settings.NamesOf(s.Members.All())...)
		s.clearNodes(ctx)
	}
	return err
}

// RevokeBucket takes away all roles that name a bucket, so that they don't apply to the next bucket
// of that name. It fails while an agent disputes the list, because only an operator may decide
// which list is right.
func (s *Service) RevokeBucket(ctx context.Context, bucket string) error {
	err := s.Mirror.RecallAll(ctx)
	for _, node := range s.Members.All() {
		err = cmp.Or(err, s.Mirror.UsersDispute(node.Name))
	}
	if err != nil {
		return err
	}
	if err := s.change(ctx, func(l List) (List, error) { return l.withoutBucket(bucket) }); !errors.Is(err, errNoSuchRoles) {
		return err
	}
	return nil
}

// change applies an edit to the stored list of users, and tries once to deliver the list to the
// nodes.
//
// It delivers the list even if the edit fails because a concurrent call has already made the same
// change, such as adding the same user. That call may not have delivered the list yet, and this
// caller may rely on the nodes having it.
func (s *Service) change(ctx context.Context, edit func(List) (List, error)) error {
	if err := s.Mirror.RecallAll(ctx); err != nil {
		return err
	}
	err := s.save(ctx, edit)
	if err == nil {
		err = s.Mirror.SettleUsers(ctx)
		s.Mirror.Share(ctx)
	}
	isMade := err == nil || errors.Is(err, cluster.ErrUserExists) || errors.Is(err, cluster.ErrUnknownUser)
	if latest := s.latest.Load(); isMade && latest != nil {
		s.deliverAll(ctx)
		s.await(latest.Revision)
	}
	return err
}

func (s *Service) save(ctx context.Context, edit func(List) (List, error)) error {
	s.editing.Lock()
	defer s.editing.Unlock()
	next, err := edit(s.list())
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, catalog.RecordLimit) // others may be waiting for the lock
	defer cancel()
	if err := s.Stored.Save(ctx, next); err != nil {
		return err
	}
	return s.publish(next)
}

// Users implements Cluster.Users.
func (s *Service) Users() cluster.Users {
	return cluster.Users{Users: s.list().Public(), Behind: s.Behind()}
}

// MayChangeCollections reports whether a user may change a bucket's collections. It checks the
// password itself, because a node with an outdated user list may have accepted an old password.
func (s *Service) MayChangeCollections(user, password, bucket string) bool {
	a := s.list()[user]
	return MayChangeCollections(a.Roles, bucket) && a.Hashes.accepts(password)
}

// Behind returns the nodes that may have an outdated list of users, each with the reason. A node
// isn't reported for lacking a change while the first attempt to deliver that change is still
// running. Failed-over nodes are left out, unless they still serve a bucket.
func (s *Service) Behind() map[string]string {
	s.mu.Lock()
	awaited := s.awaited
	s.mu.Unlock()
	if awaited == 0 {
		return s.behindLostList()
	}
	behind, none := map[string]string{}, len(s.list()) == 0
	active, failedOver := s.Members.ByMembership()
	serving := slices.DeleteFunc(failedOver, func(n cluster.Node) bool { return len(s.Agents.Buckets(n.Name)) == 0 })
	for _, node := range slices.Concat(active, serving) {
		peer, _ := s.Agents.Peer(node.Name)
		switch last := s.lastTo(node.Name); {
		case last.revision >= awaited && last.err == nil:
		case none && (node.Agent == "" || isUnmanaged(last.err)): // the node never had any users from us
		case node.Agent == "":
			behind[node.Name] = "it has no agent"
		case peer.State != remote.Connected:
			behind[node.Name] = "its agent is not connected"
		case last.err != nil:
			behind[node.Name] = last.err.Error()
		default:
			behind[node.Name] = "its agent has not answered yet"
		}
	}
	if len(behind) == 0 {
		return nil
	}
	return behind
}

// behindLostList implements [Service.Behind] for the case that the store has no list of users.
//
// If some engines have users all the same, the list was lost with an earlier store. The manager
// can't give those users to nodes that have joined since, so applications can't log in there.
// behindLostList then returns the active nodes that have no users.
func (s *Service) behindLostList() (behind map[string]string) {
	if !slices.ContainsFunc(s.Members.All(), func(n cluster.Node) bool { return s.Health.Node(n.Name).Machine.HasUsers }) {
		return nil
	}
	for _, node := range s.Members.Active() {
		if s.Health.Node(node.Name).Machine.LacksUsers {
			if behind == nil {
				behind = map[string]string{}
			}
			behind[node.Name] = "it lacks the users that other nodes have, and the store has lost them: add all users again"
		}
	}
	return behind
}

// isUnmanaged reports whether err means that the manager has no way to set a node's users. The node
// has no agent, or its agent isn't configured to manage users. Retrying won't help until that
// changes.
func isUnmanaged(err error) bool {
	return errors.Is(err, remote.ErrUsersUnmanaged) || errors.Is(err, remote.ErrNoAgent)
}

// BeforeClients sends the list of users to a node that is about to serve clients. Client traffic
// must not be enabled until it has succeeded, or users who were removed while the node was down
// could still log in. It sends the list even if the node has had it before, because the engine may
// have come back with older files.
func (s *Service) BeforeClients(ctx context.Context, node string) error {
	// A node whose agent disputes the list keeps its own users, which were right when it got them.
	if err := s.deliver(ctx, node); err != nil && !isUnmanaged(err) && !errors.As(err, new(*mirror.DisputeError)) {
		return fmt.Errorf("updating its users: %w", err)
	}
	s.countAgain(node) // a restart has closed all connections
	return nil
}

// BeforeLoad sends the list of users to an agent that hasn't had it since it started. The agent
// needs the list to keep applications out of a bucket that its engine is about to load.
//
// A failure needn't be reported: an agent that has received the list but can't install it refuses
// to load the bucket, and [Service.BeforeClients] fails too.
func (s *Service) BeforeLoad(ctx context.Context, node string) {
	member, _ := s.Members.Get(node) // a node that is only being checked must not get the users
	peer, _ := s.Agents.Peer(node)
	if last := s.lastTo(node); member.Agent != "" && s.latest.Load() != nil && (last.instance != peer.Instance || last.err != nil) {
		_ = s.deliver(ctx, node)
	}
}

// deliverAll sends the list of users to each connected agent that may not have the latest revision.
// An agent that has restarted since it got the list gets it again, because its engine may have been
// replaced meanwhile.
func (s *Service) deliverAll(ctx context.Context) {
	var due []string
	nodes := map[string]delivery{}
	s.mu.Lock()
	for _, node := range s.Members.All() {
		last := s.nodes[node.Name]
		nodes[node.Name] = last
		peer, _ := s.Agents.Peer(node.Name)
		settled := last.instance == peer.Instance && last.revision == s.latest.Load().Revision && (last.err == nil || isUnmanaged(last.err))
		if peer.State == remote.Connected && !settled {
			due = append(due, node.Name)
		}
	}
	s.nodes = nodes // drops former members
	s.mu.Unlock()
	_, _ = engineconn.Each(due, func(node string) (any, error) { return nil, s.deliver(ctx, node) }) // Behind reports the errors
}

// deliveryTimeout limits the time for sending the list of users to one node. An HTTP request that
// changes a user waits for that delivery, so this timeout is shorter than the request's own.
const deliveryTimeout = 5 * time.Second

func (s *Service) deliver(ctx context.Context, node string) error {
	unfit := s.Mirror.Recall(ctx, node)
	latest := s.latest.Load()
	if latest == nil {
		return unfit
	}
	peer, _ := s.Agents.Peer(node)
	_, err := workercmd.WithTimeout(ctx, deliveryTimeout, func(ctx context.Context) (any, error) {
		if err := cmp.Or(unfit, s.Mirror.UsersDispute(node)); err != nil {
			return nil, err
		}
		for { // an agent refuses a list that a newer one has overtaken
			err := s.Agents.SetUsers(ctx, node, *latest)
			if err == nil || ctx.Err() != nil || latest == s.latest.Load() {
				return nil, err
			}
			latest = s.latest.Load()
		}
	})
	s.note(node, delivery{peer.Instance, latest.Revision, err})
	return err
}

func (s *Service) note(node string, now delivery) {
	s.mu.Lock()
	defer s.mu.Unlock()
	last := s.nodes[node]
	if last.revision > now.revision {
		return
	}
	if s.nodes == nil {
		s.nodes = map[string]delivery{}
	}
	switch s.nodes[node] = now; {
	case now.err == nil && now != last:
		s.Delivered()
	case now.err != nil && (last.err == nil || last.err.Error() != now.err.Error()):
		s.Log.Warn("users_not_delivered", "node", node, "err", now.err)
	}
}

func (s *Service) lastTo(node string) delivery {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.nodes[node]
}

// Process returns the background process that keeps the nodes' lists of users up to date. It sends
// the list to agents that have missed a change while they were disconnected, and retries deliveries
// that have failed. It also notes which nodes have no connections of removed users any more.
func (s *Service) Process() actors.Process { return &process{service: s} }

type process struct {
	actors.Base
	service *Service
}

const retryInterval = time.Second

// The messages of the process.
type (
	due   struct{}
	tried struct{}
)

func (p *process) Init(c *actors.Context) error {
	c.Continue(due{})
	return nil
}

func (p *process) HandleInfo(c *actors.Context, msg any) error {
	switch msg.(type) {
	case due:
		if p.service.latest.Load() == nil {
			c.SendAfter(retryInterval, due{})
			return nil
		}
		c.Go(func(ctx context.Context) any {
			p.service.deliverAll(ctx)
			p.service.naming.RLock()
			defer p.service.naming.RUnlock()
			p.service.clearNodes(ctx)
			return tried{}
		})
	case tried:
		c.SendAfter(retryInterval, due{})
	default:
		return p.Base.HandleInfo(c, msg)
	}
	return nil
}
