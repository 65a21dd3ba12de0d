package etcd

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func TestAnErrorNamesTheMemberThatDidNotAnswer(t *testing.T) {
	m := &member{endpoint: "https://db1:2379", client: new(clientv3.Client)}
	const silent = "no answer from etcd at https://db1:2379"
	for cause, want := range map[error]string{
		context.DeadlineExceeded: silent,
		status.Error(codes.Canceled, "grpc: the client connection is closing"): silent,
		rpctypes.ErrNoSpace: rpctypes.ErrNoSpace.Error(),
	} {
		_, err := m.do(func(*clientv3.Client) (*pb.ResponseHeader, error) { return nil, cause })
		require.ErrorIs(t, err, cause)
		assert.EqualError(t, err, want)
	}
}

func TestATimeoutNamesEtcd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		err := new(timeouts).run(t.Context(), func(ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		})
		require.ErrorIs(t, err, context.DeadlineExceeded)
		assert.EqualError(t, err, "no answer from etcd")
	})
}
