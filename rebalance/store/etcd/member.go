package etcd

import (
	"context"
	"errors"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/internal/util/resolve"
)

// member is the connection to one endpoint. It connects on first use and reconnects after a
// failure, each time with the current certificates and password.
type member struct {
	options  *Options
	endpoint string
	timeouts *timeouts
	// life ends when the client is closed.
	life context.Context

	mu     sync.Mutex
	client *clientv3.Client

	// renewing guards the stream for lease renewals. The stream is kept open, because etcd's client
	// logs in again for every new stream.
	renewing    sync.Mutex
	renewals    pb.Lease_LeaseKeepAliveClient
	endRenewals context.CancelFunc
}

func (m *member) connect() (*clientv3.Client, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.client != nil {
		return m.client, nil
	}
	encryption, password := m.options.TLS, m.options.Password
	err := m.life.Err()
	if err == nil && m.options.Secrets != nil {
		err = task.Guard(m.options.Log, func() error {
			encryption, password, err = m.options.Secrets()
			return err
		})
	}
	if err != nil {
		return nil, err
	}
	m.client, err = clientv3.New(clientv3.Config{ // with a password it logs in first, and fails if nobody answers
		Endpoints: []string{m.endpoint}, TLS: encryption, Username: m.options.User, Password: password, Context: m.life,
		DialTimeout: m.timeouts.waited.timeout(), DialKeepAliveTime: 10 * time.Second, DialKeepAliveTimeout: callTimeout,
		MaxUnaryRetries: 2, // the second try is for refreshing the auth token; we do all other retries ourselves
		Logger:          zap.NewNop(),
		DialOptions: []grpc.DialOption{
			grpc.WithContextDialer(resolve.System.ForGRPC(m.endpoint)),
			// By default, the client's reconnect backoff would grow to two minutes
			// during a long outage.
			grpc.WithConnectParams(grpc.ConnectParams{
				Backoff:           backoff.Config{BaseDelay: retryDelay, Multiplier: 1.6, Jitter: 0.2, MaxDelay: callTimeout},
				MinConnectTimeout: callTimeout,
			}),
			// If there is no connection, make calls fail at once with the connection error. They
			// would otherwise wait, and only report a timeout.
			grpc.WithChainUnaryInterceptor(func(
				ctx context.Context, method string, request, reply any, to *grpc.ClientConn, invoke grpc.UnaryInvoker, o ...grpc.CallOption,
			) error {
				return invoke(ctx, method, request, reply, to, append(o, grpc.WaitForReady(false))...)
			}),
		},
	})
	return m.client, err
}

// call is a request to a member. It returns the header of the answer.
type call func(*clientv3.Client) (*pb.ResponseHeader, error)

// do makes a call, and returns the ID of the etcd cluster that has answered.
func (m *member) do(request call) (cluster uint64, err error) {
	client, err := m.connect()
	if err != nil {
		return 0, namingSilence(m.endpoint, err)
	}
	header, err := request(client)
	if status.Code(err) == codes.Unavailable || errors.Is(rpctypes.Error(err), rpctypes.ErrAuthFailed) {
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.client == client {
			m.client = nil
			_ = client.Close() // Close only reports that its context was cancelled
		}
	}
	return header.GetClusterId(), namingSilence(m.endpoint, err)
}

// silence is a timeout or a closed connection, whose own text wouldn't say what has failed to
// answer.
type silence struct {
	who string
	err error
}

func (s *silence) Error() string { return "no answer from " + s.who }
func (s *silence) Unwrap() error { return s.err }

// namingSilence wraps err in a [silence] if it only says that a call has ended without an answer.
// The endpoint is empty if the call wasn't made to one member.
func namingSilence(endpoint string, err error) error {
	code := status.Code(err) // a call is cancelled if another one closes their connection
	isSilence := errors.Is(err, context.DeadlineExceeded) || code == codes.DeadlineExceeded || code == codes.Canceled
	if !isSilence || errors.As(err, new(*silence)) {
		return err
	}
	if endpoint == "" {
		return &silence{"etcd", err}
	}
	return &silence{"etcd at " + endpoint, err}
}

// identify asks which cluster the member belongs to. It needs no quorum.
func (m *member) identify(ctx context.Context) (cluster uint64, err error) {
	return m.do(func(c *clientv3.Client) (*pb.ResponseHeader, error) {
		response, err := c.Get(ctx, m.options.Prefix+leaderKey, clientv3.WithSerializable())
		if err != nil {
			return nil, err
		}
		return response.Header, nil
	})
}

var errStillRenewing = errors.New("etcd has not answered the previous lease renewal")

// renew renews a lease, and reports whether the cluster still has it.
func (m *member) renew(ctx context.Context, lease int64) (cluster uint64, alive bool, err error) {
	if !m.renewing.TryLock() {
		return 0, false, errStillRenewing
	}
	defer m.renewing.Unlock()
	cluster, err = m.do(func(c *clientv3.Client) (header *pb.ResponseHeader, err error) {
		var stream context.Context
		if m.renewals == nil {
			stream, m.endRenewals = context.WithCancel(m.life)
		}
		stop := context.AfterFunc(ctx, m.endRenewals)
		defer func() {
			// Close the stream after a failure, or a late response could be mistaken for the
			// response to the next renewal.
			if !stop() || err != nil {
				m.endRenewals()
				m.renewals = nil
			}
		}()
		if m.renewals == nil {
			if m.renewals, err = pb.NewLeaseClient(c.ActiveConnection()).LeaseKeepAlive(stream); err != nil { //nolint:contextcheck // the stream outlasts the call
				return nil, err
			}
		}
		_ = m.renewals.Send(&pb.LeaseKeepAliveRequest{ID: lease}) // if it fails, Recv says why
		response, err := m.renewals.Recv()
		alive = response.GetTTL() > 0
		return response.GetHeader(), err
	})
	return cluster, alive, clientv3.ContextError(ctx, err)
}

func (m *member) close() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.client != nil {
		_ = m.client.Close() // Close only reports that its context was cancelled
		m.client = nil
	}
}
