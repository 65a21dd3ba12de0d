package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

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

// Elsewhere the store is tested against something that answers like etcd. This is etcd.
func TestStore(t *testing.T) {
	endpoint, stores := member(t), 0
	storetest.Run(t, func(t *testing.T) store.Store {
		stores++
		s, err := etcd.Open(t.Context(), etcd.Options{Endpoints: []string{endpoint}, Prefix: fmt.Sprintf("/test/%d", stores)})
		require.NoError(t, err)
		return s
	})
}

func TestWhatEtcdRefuses(t *testing.T) {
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
	// etcd sees how large it has become only when it commits, ten times a second: it may take more than its quota first.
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
