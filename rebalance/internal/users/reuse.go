package users

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/remote"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// Engines give privileges to names, and keep the connections of a removed user open. Those
// connections would get the privileges of the next user with that name. No command closes them, so
// a name is only used again once they are gone.
//
// A node is cleared of a name once its engine has got a list without the user, and has then been
// seen without a connection of that user. No such connection can arise afterwards, so the node
// needn't answer when the name is used again.

const (
	// loginsTimeout limits the question for a node's logins, which comes before a delivery.
	loginsTimeout = 3 * time.Second
	// countInterval is how often a node is asked whether the connections of removed users are gone.
	// It is long, because the engine lists all of its connections for that.
	countInterval = time.Minute
)

var errLacksRemoval = errors.New("it may still accept the old password")

func (s *Service) removed() removals {
	if entries := s.Removed.Last(); entries != nil {
		return *entries
	}
	return nil
}

// unused returns those of the names that no user has, and the revision of the list that says so.
// The revision is 0 if there is no list.
func (s *Service) unused(names []string) (_ []string, revision uint64) {
	s.editing.Lock()
	defer s.editing.Unlock()
	if latest := s.latest.Load(); latest != nil {
		revision = latest.Revision
	}
	existing := s.list()
	return lists.Keep(names, func(name string) bool { _, exists := existing[name]; return !exists }), revision
}

// countLogins asks a node how many connections are logged in under each of the names. Unless
// revision is 0, it fails if the node may lack that revision of the list.
func (s *Service) countLogins(ctx context.Context, node string, names []string, revision uint64) (map[string]int, error) {
	last := s.lastTo(node)
	if _, hasAgent := s.Members.AgentOf(node); !hasAgent || errors.Is(last.err, remote.ErrUsersUnmanaged) {
		return map[string]int{}, nil // the node has never had our users
	}
	if revision > 0 && (last.revision < revision || last.err != nil) {
		return nil, cmp.Or(last.err, errLacksRemoval)
	}
	return enginecmd.Ask(ctx, s.Send, loginsTimeout, node, "", enginecmd.CountLogins{Users: names})
}

// countAgain makes the next call of [Service.clearNodes] ask these nodes.
func (s *Service) countAgain(nodes ...string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, node := range nodes {
		delete(s.counted, node)
	}
}

// dueForCount returns those of the nodes that have a revision of the list, and haven't been asked
// for their logins lately. It notes that they are being asked now.
func (s *Service) dueForCount(nodes []string, revision uint64) (due []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	counted := map[string]time.Time{}
	for _, node := range nodes {
		last := s.nodes[node]
		if counted[node] = s.counted[node]; last.revision >= revision && last.err == nil && time.Since(counted[node]) >= countInterval {
			due, counted[node] = append(due, node), time.Now()
		}
	}
	s.counted = counted
	return due
}

// clearNodes records which nodes have no connections of removed users any more. A node that fails
// to answer just isn't cleared yet. The caller must hold the lock naming.
func (s *Service) clearNodes(ctx context.Context) {
	before := s.removed()
	names, revision := s.unused(before.names())
	if len(names) == 0 || revision == 0 {
		return
	}
	nodes := settings.NamesOf(s.Members.All())
	uncleared := lists.Keep(nodes, func(node string) bool { return len(before.openOn(node, names)) > 0 })
	logins, _ := engineconn.Each(s.dueForCount(uncleared, revision), func(node string) (map[string]int, error) {
		return s.countLogins(ctx, node, names, revision)
	})
	next := before.afterCount(names, nodes, logins)
	if slices.Equal(next, before) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, catalog.RecordLimit)
	defer cancel()
	if err := s.Removed.Save(ctx, next); err != nil {
		s.Log.Warn("removed_users_not_saved", "err", err)
	}
}

// checkUnused fails if a connection may be logged in under one of the names that no user has.
//
// A name that is known to have been removed needs an answer from every node that isn't cleared of
// it. For any other name, the nodes that answer are enough, so that a node that is down doesn't
// keep new users out.
func (s *Service) checkUnused(ctx context.Context, names []string) error {
	if err := s.Mirror.RecallAll(ctx); err != nil {
		return err
	}
	names, revision := s.unused(names)
	removed := s.removed()
	reused := lists.Intersect(names, removed.names())
	if len(names) == 0 {
		return nil
	}
	if len(reused) == 0 {
		revision = 0
	} else if revision > 0 {
		s.deliverAll(ctx)
	}
	logins, failed := engineconn.Each(settings.NamesOf(s.Members.All()), func(node string) (map[string]int, error) {
		return s.countLogins(ctx, node, names, revision)
	})
	for _, node := range slices.Sorted(maps.Keys(logins)) {
		for _, name := range names {
			if n := logins[node][name]; n > 0 {
				return invalid("%d connections to %s are still logged in as the removed user %s, and would get the new user's roles. "+
					"Choose another name, or stop the programs that have those connections", n, node, name)
			}
		}
	}
	for _, node := range slices.Sorted(maps.Keys(failed)) {
		if open := removed.openOn(node, reused); len(open) > 0 {
			return invalid("%s may have connections of the removed user %s, which would get the new user's roles (%v). "+
				"Choose another name, or repeat this once that node answers. "+
				"If %s is gone for good, removing it from the cluster ends this refusal", node, open[0], failed[node], node)
		}
	}
	return context.Cause(ctx)
}
