package quorum

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/shearpin/shearpin/rebalance/internal/util/resolve"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/store/etcd"
)

const (
	// callTimeout bounds each request to a member.
	callTimeout = 3 * time.Second
	// retryInterval is the delay between attempts at a step.
	retryInterval = 500 * time.Millisecond
)

// Reach takes steps until goal is reached, passes each step to report, and returns the members. It
// retries until ctx ends, because members may still be starting, and etcd refuses changes for a few
// seconds after any member has connected.
func Reach(ctx context.Context, o etcd.Options, goal Goal, report func(Step)) ([]Member, error) {
	var failure error
	for {
		var step Step
		members, endpoints, err := survey(ctx, o)
		if err == nil {
			step, err = goal(members)
		}
		if err == nil && step.Action == "" {
			return members, nil
		}
		if err == nil {
			delete(endpoints, step.Member.ID) // a member that removes itself stops before it answers
			err = take(ctx, o, endpoints, step)
		}
		if err == nil {
			report(step)
			continue
		}
		if ctx.Err() == nil { // otherwise the previous error is more informative
			failure = err
		}
		if !timing.Sleep(ctx, retryInterval) {
			return nil, cmp.Or(failure, err)
		}
	}
}

// take makes the membership change that the step describes, by sending a request to any one of the
// endpoints.
func take(ctx context.Context, o etcd.Options, endpoints map[uint64]string, step Step) error {
	for _, endpoint := range endpoints {
		return call(ctx, o, endpoint, func(ctx context.Context, c *clientv3.Client) (err error) {
			switch step.Action {
			case added:
				_, err = c.MemberAddAsLearner(ctx, []string{step.Member.URL})
			case promoted:
				_, err = c.MemberPromote(ctx, step.Member.ID)
			case removed:
				_, err = c.MemberRemove(ctx, step.Member.ID)
			}
			return err
		})
	}
	return errors.New("no other member of etcd answers")
}

// survey returns etcd's members. It also returns the client endpoints of the healthy voters, keyed
// by member ID.
//
// The configured endpoints may be outdated. So survey first asks them for the list of members, and
// then also contacts the members that the configuration lacks.
func survey(ctx context.Context, o etcd.Options) (members []Member, endpoints map[uint64]string, err error) {
	lists, err := list(ctx, o, o.Endpoints)
	var known *clientv3.MemberListResponse
	for _, l := range lists {
		if known != nil && known.Header.ClusterId != l.Header.ClusterId {
			return nil, nil, errors.New("the endpoints belong to different etcd clusters: " +
				"stop the member that has started a cluster of its own")
		}
		known = l
	}
	if known == nil {
		return nil, nil, fmt.Errorf("etcd has no quorum, or can't be reached: %w", err)
	}
	var others []string
	for _, m := range known.Members {
		if !m.IsLearner && len(m.ClientURLs) > 0 && !slices.Contains(o.Endpoints, m.ClientURLs[0]) {
			others = append(others, m.ClientURLs[0])
		}
	}
	more, _ := list(ctx, o, others) // a member that doesn't answer counts as down
	endpoints = map[uint64]string{}
	for _, answers := range []map[string]*clientv3.MemberListResponse{lists, more} {
		for endpoint, l := range answers {
			if l.Header.ClusterId == known.Header.ClusterId {
				endpoints[l.Header.MemberId] = endpoint
			}
		}
	}
	for _, m := range known.Members {
		if len(m.ClientURLs) == 0 { // the members of a new etcd have names before they start
			m.Name = ""
		}
		members = append(members, Member{ID: m.ID, Name: m.Name, URL: m.PeerURLs[0], Learner: m.IsLearner, Works: endpoints[m.ID] != ""})
	}
	slices.SortFunc(members, func(a, b Member) int { return cmp.Compare(a.URL, b.URL) })
	return members, endpoints, nil
}

// list asks all endpoints at once for the members. The request is linearizable, so only voters that
// are in touch with a quorum answer.
func list(ctx context.Context, o etcd.Options, endpoints []string) (map[string]*clientv3.MemberListResponse, error) {
	answers, errs := make([]*clientv3.MemberListResponse, len(endpoints)), make([]error, len(endpoints))
	var asking sync.WaitGroup
	for i, endpoint := range endpoints {
		asking.Go(func() {
			errs[i] = call(ctx, o, endpoint, func(ctx context.Context, c *clientv3.Client) (err error) {
				answers[i], err = c.MemberList(ctx)
				return err
			})
		})
	}
	asking.Wait()
	lists := map[string]*clientv3.MemberListResponse{}
	for i, endpoint := range endpoints {
		if errs[i] == nil {
			lists[endpoint] = answers[i]
		}
	}
	return lists, errors.Join(errs...)
}

func call(ctx context.Context, o etcd.Options, endpoint string, request func(context.Context, *clientv3.Client) error) error {
	resolve.System.Await(ctx, endpoint)
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return withClient(ctx, o, endpoint, request)
}

// withClient is like [call], but has no timeout of its own.
func withClient(ctx context.Context, o etcd.Options, endpoint string, request func(context.Context, *clientv3.Client) error) error {
	encryption, password, err := o.Secrets()
	if err != nil {
		return err
	}
	// Fail at once, with the cause, if there is no connection.
	failFast := grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, request, reply any, to *grpc.ClientConn, invoke grpc.UnaryInvoker, o ...grpc.CallOption,
	) error {
		return invoke(ctx, method, request, reply, to, append(o, grpc.WaitForReady(false))...)
	})
	c, err := clientv3.New(clientv3.Config{
		Endpoints: []string{endpoint}, TLS: encryption, Username: o.User, Password: password, Context: ctx,
		MaxUnaryRetries: 1, Logger: zap.NewNop(),
		DialOptions: []grpc.DialOption{failFast, grpc.WithContextDialer(resolve.System.ForGRPC(endpoint))},
	})
	if err == nil {
		err = request(ctx, c)
		_ = c.Close() // Close only reports that its context was cancelled
	}
	if err != nil {
		return fmt.Errorf("%s: %w", endpoint, err)
	}
	return nil
}
