package etcd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// Member is the health of one etcd endpoint.
type Member struct {
	Endpoint string
	// Version is the member's etcd version, empty if the member does not report it to this user.
	Version string
	// Err is why the member can't be used: it doesn't answer, belongs to another etcd cluster, or
	// has an alarm. Full means that etcd has raised the alarm for running out of space.
	Err  error
	Full bool
}

// OldestVersion is the first version of etcd that is known to work.
const OldestVersion = "3.6.5"

// Outdated reports whether the member is older than [OldestVersion].
func (m Member) Outdated() bool {
	numbers := func(version string) []int {
		n := make([]int, 3)
		_, _ = fmt.Sscanf(version, "%d.%d.%d", &n[0], &n[1], &n[2]) // the rest stay 0
		return n
	}
	return m.Version != "" && slices.Compare(numbers(m.Version), numbers(OldestVersion)) < 0
}

// Members queries the health of all etcd endpoints, with a timeout of one second, or up to four if
// etcd is slow.
func (s *Store) Members(ctx context.Context) []Member { return s.calls.Members(ctx) }

func (c *client) Members(ctx context.Context) []Member {
	answers := slices.Collect(each(ctx, c, c.examine))
	all := make([]Member, len(c.members))
	for i, m := range c.members {
		all[i] = Member{Endpoint: m.endpoint, Err: ctx.Err()}
		if at := slices.IndexFunc(answers, func(a Member) bool { return a.Endpoint == m.endpoint }); at >= 0 {
			all[i] = answers[at]
		}
	}
	return all
}

// Peers returns the sorted peer URLs of the etcd cluster's actual members, including learners. They
// may differ from the configured endpoints.
func (s *Store) Peers(ctx context.Context) ([]string, error) { return s.calls.Peers(ctx) }

func (c *client) Peers(ctx context.Context) ([]string, error) {
	for urls := range each(ctx, c, c.listPeers) {
		if len(urls) > 0 {
			return urls, nil
		}
	}
	return nil, cmp.Or(ctx.Err(), errNoMemberList)
}

func (c *client) listPeers(ctx context.Context, m *member) (urls []string) {
	for _, one := range c.listMembers(ctx, m).GetMembers() {
		urls = append(urls, strings.Join(one.GetPeerURLs(), ","))
	}
	slices.Sort(urls)
	return urls
}

func (c *client) examine(ctx context.Context, m *member) Member {
	member := Member{Endpoint: m.endpoint}
	cluster, err := m.identify(ctx)
	if member.Err = cmp.Or(err, c.checkCluster(m, cluster)); member.Err != nil {
		return member
	}
	_, err = m.do(func(c *clientv3.Client) (*pb.ResponseHeader, error) {
		status, err := pb.NewMaintenanceClient(c.ActiveConnection()).Status(ctx, &pb.StatusRequest{})
		if problems := strings.Join(status.GetErrors(), "; "); problems != "" {
			member.Err, member.Full = fmt.Errorf("it reports: %s",
				strings.TrimSpace(problems)), strings.Contains(problems, pb.AlarmType_NOSPACE.String())
		}
		member.Version = status.GetVersion()
		return status.GetHeader(), err
	})
	// Some versions of etcd only report their status to an administrator, so a failed status
	// request doesn't prove that the member is unhealthy. In that case, check whether it accepts a
	// write instead.
	if err != nil {
		member.Err = m.tryWrite(ctx)
		member.Full = errors.Is(member.Err, rpctypes.ErrNoSpace)
	}
	return member
}

// tryWrite checks whether etcd accepts writes, by sending a write whose condition never holds. If
// etcd is out of space, it refuses the write before evaluating the condition.
func (m *member) tryWrite(ctx context.Context) error {
	key := m.options.Prefix + leaderKey
	_, err := m.do(func(c *clientv3.Client) (*pb.ResponseHeader, error) {
		response, err := c.Txn(ctx).If(clientv3.Compare(clientv3.Version(key), "<", 0)).Then(clientv3.OpPut(key, "")).Commit()
		if err != nil {
			return nil, err
		}
		return response.Header, nil
	})
	return err
}

// checkCluster returns an error if a member's answer came from a different etcd cluster than the
// one that Agree has selected.
func (c *client) checkCluster(m *member, cluster uint64) error {
	if agreed := c.cluster.Load(); cluster != agreed {
		return fmt.Errorf("%s belongs to etcd cluster %x, but the other members belong to %x: "+
			"it may have been wiped and restarted as a new cluster",
			m.endpoint, cluster, agreed)
	}
	return nil
}

// Agree selects the etcd cluster that a majority of the endpoints belong to, or else the only
// cluster that answers. This guards against two leaders: a member that was wiped may have started a
// cluster of its own, and a manager that used it would find no leader key there and take over.
func (c *client) Agree(ctx context.Context) error {
	type vote struct {
		endpoint string
		cluster  uint64
		err      error
	}
	votes := map[uint64]int{}
	var answered []string
	var failure error
	var last uint64
	for v := range each(ctx, c, func(ctx context.Context, m *member) vote {
		cluster, err := m.identify(ctx)
		return vote{m.endpoint, cluster, err}
	}) {
		if v.err != nil {
			failure = cmp.Or(failure, v.err)
			continue
		}
		last, answered = v.cluster, append(answered, fmt.Sprintf("%s belongs to %x", v.endpoint, v.cluster))
		votes[last]++
		if 2*votes[last] > len(c.members) {
			c.cluster.Store(last)
			return nil
		}
	}
	switch {
	case len(answered) == 0:
		return cmp.Or(failure, ctx.Err())
	case len(votes) == 1 && len(c.members) > 1 && c.cluster.Load() != 0 && c.cluster.Load() != last:
		return fmt.Errorf("etcd cluster %x does not answer, "+
			"and the endpoints that do answer belong to a different cluster and are not a majority: %s",
			c.cluster.Load(), strings.Join(answered, ", "))
	case len(votes) > 1:
		slices.Sort(answered)
		return fmt.Errorf("the endpoints belong to different etcd clusters: %s", strings.Join(answered, ", "))
	}
	c.cluster.Store(last)
	return nil
}
