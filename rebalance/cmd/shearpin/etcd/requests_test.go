package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/store/etcd"
	"github.com/shearpin/shearpin/rebalance/store/storetest"
)

// member runs a member until the test ends, and returns its endpoint.
func member(t *testing.T, args ...string) string {
	t.Helper()
	ctx, stop := context.WithCancel(context.Background())
	read, write := io.Pipe()
	ended := make(chan error, 1)
	go func() {
		err := run(ctx, append(args, "--data-dir", t.TempDir()), write)
		_ = write.Close()
		ended <- err
	}()
	t.Cleanup(func() {
		stop()
		assert.NoError(t, <-ended)
	})
	line, err := bufio.NewReader(read).ReadString('\n')
	require.NoError(t, err)
	return strings.TrimSpace(line)
}

// Elsewhere the store is tested against a fake etcd. This is etcd.
func TestStore(t *testing.T) {
	endpoint, stores := member(t), 0
	storetest.Run(t, func(t *testing.T) store.Store {
		stores++
		s, err := etcd.Open(t.Context(), etcd.Options{Endpoints: []string{endpoint}, Prefix: fmt.Sprintf("/test/%d", stores)})
		require.NoError(t, err)
		return s
	})
}

func TestRequestsThatEtcdRefuses(t *testing.T) {
	o := etcd.Options{Endpoints: []string{member(t, "--quota-backend-bytes", "20000000")}, Prefix: "/test"}
	s, err := etcd.Open(t.Context(), o)
	require.NoError(t, err)
	_, err = etcd.OpenNow(t.Context(), o)
	require.ErrorIs(t, err, store.ErrInUse)

	value := make([]byte, 3<<20)
	for i := range value {
		value[i] = byte(rand.Uint32())
	}
	put := func(key string, size int) error {
		_, err := s.CompareAndSet(t.Context(), key, value[:size], 0)
		return err
	}
	require.ErrorIs(t, put("more than a message may have", 3<<20), store.ErrTooLarge)
	require.ErrorIs(t, put("more than a request may have", 7<<18), store.ErrTooLarge)
	// etcd sees how large it has become only when it commits, ten times a second: it may take more
	// than its quota first.
	written := 0
	require.Eventually(t, func() bool {
		written++
		size := 1 << 20
		if written > 20 {
			size = 1 // the quota is used up
		}
		err = put(fmt.Sprint(written), size)
		return err != nil
	}, time.Minute, 10*time.Millisecond)
	require.ErrorIs(t, err, rpctypes.ErrNoSpace)
	require.NoError(t, s.Err(), "the manager goes on")
	require.NoError(t, s.Close())
}

// Members may refuse to tell their status to a user who is no administrator.
func TestFullEtcdRejectsNoOpWrite(t *testing.T) {
	url := member(t, "--quota-backend-bytes", "1000000")
	admin, err := clientv3.New(clientv3.Config{Endpoints: []string{url}})
	require.NoError(t, err)
	defer admin.Close()
	try := func() error {
		_, err := admin.Txn(t.Context()).If(clientv3.Compare(clientv3.Version("key"), "<", 0)).Then(clientv3.OpPut("key", "")).Commit()
		return err
	}
	require.NoError(t, try())
	require.Eventually(t, func() bool {
		_, err := admin.Put(t.Context(), "filler", strings.Repeat("x", 200_000))
		return err != nil
	}, time.Minute, 10*time.Millisecond)
	require.ErrorIs(t, try(), rpctypes.ErrNoSpace)
}

// A leader with a password must not log in for each renewal, and must continue when the
// password is changed.
func TestEtcdLoginIsReusedAndSurvivesPasswordChange(t *testing.T) {
	url := member(t)
	admin, err := clientv3.New(clientv3.Config{Endpoints: []string{url}})
	require.NoError(t, err)
	defer admin.Close()
	must := func(_ any, err error) { require.NoError(t, err) }
	must(admin.UserAdd(t.Context(), "root", "first"))
	must(admin.UserGrantRole(t.Context(), "root", "root"))
	must(admin.AuthEnable(t.Context()))
	var password atomic.Value
	password.Store("first")
	s, err := etcd.Open(t.Context(), etcd.Options{
		Endpoints: []string{url}, Prefix: "/test", User: "root",
		Secrets: func() (*tls.Config, string, error) { return nil, password.Load().(string), nil },
	})
	require.NoError(t, err)
	defer func() { assert.NoError(t, s.Close()) }()
	renewed := func() {
		from := s.Until()
		require.Eventually(t, func() bool { return s.Until().Sub(from) > 2500*time.Millisecond }, time.Minute, 10*time.Millisecond)
	}
	logins := func() string {
		answer, err := http.Get(url + "/metrics")
		require.NoError(t, err)
		defer answer.Body.Close()
		text, err := io.ReadAll(answer.Body)
		require.NoError(t, err)
		return regexp.MustCompile(`(?m)^grpc_server_started_total\{grpc_method="Authenticate".*$`).FindString(string(text))
	}
	renewed()
	before := logins()
	require.NotEmpty(t, before)
	renewed()
	assert.Equal(t, before, logins())

	root, err := clientv3.New(clientv3.Config{Endpoints: []string{url}, Username: "root", Password: "first"})
	require.NoError(t, err)
	defer root.Close()
	password.Store("second")
	must(root.UserChangePassword(t.Context(), "root", "second"))
	must(s.CompareAndSet(t.Context(), "key", []byte("value"), 0))
	renewed()
	members := s.Members(t.Context())
	require.NoError(t, members[0].Err)
	assert.NotEmpty(t, members[0].Version)
}
