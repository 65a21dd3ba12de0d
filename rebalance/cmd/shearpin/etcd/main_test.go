package main

import (
	"bufio"
	"context"
	"errors"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/shearpin/shearpin/rebalance/store/etcd"
)

func TestEtcdMemberKeepsItsData(t *testing.T) {
	data := t.TempDir()
	for _, found := range []int64{0, 1} {
		ctx, stop := context.WithCancel(t.Context())
		read, write := io.Pipe()
		ended := make(chan error, 1)
		go func() { ended <- run(ctx, []string{"--data-dir", data}, write) }()
		line, err := bufio.NewReader(read).ReadString('\n')
		require.NoError(t, err)

		client, err := clientv3.New(clientv3.Config{Endpoints: []string{strings.TrimSpace(line)}, DialTimeout: 10 * time.Second})
		require.NoError(t, err)
		got, err := client.Get(ctx, "k")
		require.NoError(t, err)
		assert.Equal(t, found, got.Count)
		_, err = client.Put(ctx, "k", "v")
		require.NoError(t, err)
		require.NoError(t, client.Close())
		stop()
		require.NoError(t, <-ended)
	}
}

func TestTheStoreIsSalvagedFromAMembersFiles(t *testing.T) {
	data := t.TempDir()
	ctx, stop := context.WithCancel(t.Context())
	read, write := io.Pipe()
	ended := make(chan error, 1)
	go func() { ended <- run(ctx, []string{"--data-dir", data}, write) }()
	line, err := bufio.NewReader(read).ReadString('\n')
	require.NoError(t, err)
	kept, err := etcd.Open(ctx, etcd.Options{Endpoints: []string{strings.TrimSpace(line)}, Prefix: "/ours"})
	require.NoError(t, err)
	set := func(key, value string, revision uint64) uint64 {
		revision, err := kept.CompareAndSet(ctx, key, []byte(value), revision)
		require.NoError(t, err)
		return revision
	}
	set("changed", strings.Repeat("compressed", 1000), set("changed", "first", 0))
	require.NoError(t, kept.Delete(ctx, "deleted", set("deleted", "value", 0)))
	want, err := kept.List(ctx, "")
	require.NoError(t, err)
	require.NoError(t, kept.Close())
	stop()
	require.NoError(t, <-ended)

	salvaged, err := etcd.Salvage(data, "/ours")
	require.NoError(t, err)
	got, err := salvaged.List(t.Context(), "")
	require.NoError(t, errors.Join(err, salvaged.Close()))
	assert.Equal(t, want, got)

	_, err = etcd.Salvage(data, "/our")
	require.ErrorContains(t, err, "no keys under /our/")
	require.NoError(t, os.Truncate(data+"/member/snap/db", 2*int64(os.Getpagesize())))
	_, err = etcd.Salvage(data, "/ours")
	require.Error(t, err)
}

func TestBadFlags(t *testing.T) {
	for want, args := range map[string][]string{
		`unexpected argument "x"`: {"x"},
		"missing port":            {"--listen-client-urls", "http://127.0.0.1"},
		"first path segment":      {"--listen-peer-urls", "127.0.0.1:2380"},
	} {
		require.ErrorContains(t, run(t.Context(), args, io.Discard), want)
	}
}
