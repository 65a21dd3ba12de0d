package users

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/remote"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// Engines give privileges to names, and keep the connections of a removed user open. Those
// connections would get the privileges of the next user with that name. No command closes them, so
// a name is only used again once they are gone.

const (
	maxRemoved = 2 * maxUsers
	// loginsTimeout limits the question for a node's logins, which comes before a delivery.
	loginsTimeout = 3 * time.Second
)

var errLacksRemoval = errors.New("it may still accept the old password")

func (s *Service) removed() []string {
	if names := s.Removed.Last(); names != nil {
		return *names
	}
	return nil
}

// noteRemoval must succeed before a user is removed.
func (s *Service) noteRemoval(ctx context.Context, name string) error {
	names := append(lists.Exclude(s.removed(), name), name)
	return s.Removed.Save(ctx, names[max(len(names)-maxRemoved, 0):])
}

// checkUnused fails if a connection may be logged in under one of the names that no user has.
//
// A name that is known to have been removed needs an answer from every node. For any other name,
// the nodes that answer are enough, so that a node that is down doesn't keep new users out.
func (s *Service) checkUnused(ctx context.Context, names []string) error {
	if err := s.Mirror.RecallAll(ctx); err != nil {
		return err
	}
	existing := s.list()
	names = lists.Keep(names, func(name string) bool { _, exists := existing[name]; return !exists })
	reused := lists.Intersect(names, s.removed())
	if len(names) == 0 {
		return nil
	}
	var revision uint64
	if latest := s.latest.Load(); latest != nil && len(reused) > 0 {
		revision = latest.Revision
		s.deliverAll(ctx)
	}
	logins, failed := engineconn.Each(settings.NamesOf(s.Members.All()), func(node string) (map[string]int, error) {
		last := s.lastTo(node)
		if _, hasAgent := s.Members.AgentOf(node); !hasAgent || errors.Is(last.err, remote.ErrUsersUnmanaged) {
			return map[string]int{}, nil // the node has never had our users
		}
		if len(reused) > 0 && (last.revision < revision || last.err != nil) {
			return nil, cmp.Or(last.err, errLacksRemoval)
		}
		return enginecmd.Ask(ctx, s.Send, loginsTimeout, node, "", enginecmd.CountLogins{Users: names})
	})
	for _, node := range slices.Sorted(maps.Keys(logins)) {
		for _, name := range names {
			if n := logins[node][name]; n > 0 {
				return invalid("%d connections to %s are still logged in as the removed user %s, and would get the new user's roles. "+
					"Choose another name, or stop the programs that have those connections", n, node, name)
			}
		}
	}
	if len(reused) > 0 && len(failed) > 0 {
		node := slices.Min(slices.Collect(maps.Keys(failed)))
		return invalid("%s may have connections of the removed user %s, which would get the new user's roles (%v). "+
			"Choose another name, or repeat this once that node answers. "+
			"If %s is gone for good, removing it from the cluster ends this refusal", node, reused[0], failed[node], node)
	}
	return context.Cause(ctx)
}
