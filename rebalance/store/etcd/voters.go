package etcd

import (
	"cmp"
	"context"
	"errors"
	"net/url"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/shearpin/shearpin/rebalance/store"
)

var (
	_ store.Replicated = (*Store)(nil)

	errNoMemberList = errors.New("no endpoint of etcd lists its members")
)

// Voters implements [store.Replicated]. It also asks the members that are not among the configured
// endpoints.
func (s *Store) Voters(ctx context.Context) ([]store.Voter, error) { return s.calls.Voters(ctx) }

func (c *client) Voters(ctx context.Context) (voters []store.Voter, _ error) {
	var members []*pb.Member
	answered := map[uint64]bool{}
	for list := range each(ctx, c, c.listMembers) {
		if list != nil {
			members = list.GetMembers()
			answered[list.GetHeader().GetMemberId()] = true
		}
	}
	for _, m := range members {
		if !m.GetIsLearner() {
			voters = append(voters, store.Voter{Hosts: hostsOf(m), Works: answered[m.GetID()] || c.answersDirectly(ctx, m)})
		}
	}
	if voters == nil {
		return nil, cmp.Or(ctx.Err(), errNoMemberList)
	}
	return voters, nil
}

// answersDirectly reports whether an etcd member answers at the client URL that it advertises.
// [client.Voters] uses it for the members that haven't answered through the configured endpoints.
// That reaches members that aren't configured as endpoints at all, and gives the others a second
// chance.
func (c *client) answersDirectly(ctx context.Context, listed *pb.Member) bool {
	if len(listed.GetClientURLs()) == 0 { // it has never started
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, c.timeouts.answered.timeout())
	defer cancel()
	endpoint := listed.GetClientURLs()[0]
	m := &member{options: c.members[0].options, endpoint: endpoint, timeouts: c.timeouts, life: ctx}
	defer m.close()
	return c.listMembers(ctx, m).GetHeader().GetMemberId() == listed.GetID()
}

func hostsOf(m *pb.Member) (hosts []string) {
	for _, text := range slices.Concat(m.GetPeerURLs(), m.GetClientURLs()) {
		if at, err := url.Parse(text); err == nil && !slices.Contains(hosts, at.Hostname()) {
			hosts = append(hosts, at.Hostname())
		}
	}
	return hosts
}

// listMembers asks m for the list of etcd's members. It returns nil if m doesn't answer, or belongs
// to a different etcd cluster than the one that [client.Agree] has selected. The request is
// linearizable, so a reply also proves that m is in touch with a quorum.
func (c *client) listMembers(ctx context.Context, m *member) (list *pb.MemberListResponse) {
	cluster, err := m.do(func(c *clientv3.Client) (_ *pb.ResponseHeader, err error) {
		list, err = pb.NewClusterClient(c.ActiveConnection()).MemberList(ctx, &pb.MemberListRequest{Linearizable: true})
		return list.GetHeader(), err
	})
	if err != nil || c.checkCluster(m, cluster) != nil {
		return nil
	}
	return list
}
