package integration

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/long"
)

// persistentCluster is a cluster of three nodes with disks, each of which can be killed, wiped and
// restarted.
type persistentCluster struct {
	t       *testing.T
	nodes   map[string]*kvnode.Node
	login   kv.Credentials
	cluster *rebalance.Cluster
}

const diskedVBuckets = 12

func newDisked(t *testing.T, replicas int) *persistentCluster {
	t.Helper()
	c := &persistentCluster{t: t, nodes: map[string]*kvnode.Node{}, login: kv.Credentials{User: "manager", Password: "secret"}}
	var output bytes.Buffer
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(output.String())
		}
	})
	config := rebalance.Config{
		Credentials: c.login, JanitorInterval: 100 * time.Millisecond, Log: slog.New(slog.NewTextHandler(&output, nil)),
	}
	for i := range 3 {
		name := fmt.Sprintf("n%d", i)
		node, err := kvnode.Start(kvnode.Options{
			Name: name, User: c.login.User, Password: c.login.Password, Dir: t.TempDir(), DiskNoSync: true,
		})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, node.Close()) })
		c.nodes[name] = node
		config.Nodes = append(config.Nodes, rebalance.Node{Name: name, Addr: node.Addr()})
	}
	cluster, err := rebalance.Open(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, cluster.Close(context.WithoutCancel(t.Context()))) })
	c.cluster = cluster
	require.NoError(t,
		cluster.CreateBucket(t.Context(),
			rebalance.BucketConfig{
				Name: "orders", VBuckets: diskedVBuckets, AnyVBuckets: true, Replicas: replicas, NoReplicas: replicas == 0,
			}))
	return c
}

// onActive runs do on the node that is active for a vbucket, and retries until it succeeds.
func (c *persistentCluster) onActive(vb uint16, do func(ctx context.Context, client *kv.Client) error) {
	c.t.Helper()
	eventually(c.t, func() error {
		ctx, cancel := context.WithTimeout(c.t.Context(), 5*time.Second)
		defer cancel()
		m, err := c.cluster.Map(ctx, "orders")
		if err != nil {
			return err
		}
		node := c.nodes[m[vb].Active()]
		if node == nil {
			return errors.New("no active")
		}
		client, err := kv.Connect(ctx, kv.Endpoint{Node: node.Name(), Addr: node.Addr(), Credentials: c.login}, "orders")
		if err != nil {
			return err
		}
		defer func() { _ = client.Close() }()
		if err := do(ctx, client); err != nil {
			return fmt.Errorf("vb %d of %v: %w", vb, m[vb], err)
		}
		return nil
	})
}

// eventually retries until try succeeds, for a minute.
func eventually(t *testing.T, try func() error) {
	t.Helper()
	var last error
	if !assert.Eventually(t, func() bool {
		last = try()
		return last == nil
	}, time.Minute, 20*time.Millisecond) {
		require.NoError(t, last)
	}
}

// write writes a document to each vbucket, and waits until it is on disk.
func (c *persistentCluster) write(key string) {
	c.t.Helper()
	for vb := range uint16(diskedVBuckets) {
		c.onActive(vb, func(ctx context.Context, client *kv.Client) error {
			token, err := client.Set(ctx, vb, key, []byte(key), 0, 0, 0)
			if err != nil {
				return err
			}
			return client.SeqnoPersistence(ctx, vb, token.Seqno)
		})
	}
}

func (c *persistentCluster) requireRead(keys ...string) {
	c.t.Helper()
	for vb := range uint16(diskedVBuckets) {
		for _, key := range keys {
			c.onActive(vb, func(ctx context.Context, client *kv.Client) error {
				item, err := client.Get(ctx, vb, key)
				if err == nil && string(item.Value) != key {
					err = fmt.Errorf("%s is %q", key, item.Value)
				}
				return err
			})
		}
	}
}

// requireWhole waits until every member of every chain has its copy and its stream.
func (c *persistentCluster) requireWhole() {
	c.t.Helper()
	eventually(c.t, func() error {
		report, err := c.cluster.Janitor(c.t.Context())
		if err == nil {
			err = report.Problem()
		}
		if err != nil {
			return err
		}
		m, err := c.cluster.Map(c.t.Context(), "orders")
		for vb, chain := range m {
			if slices.Contains(chain, vbmap.Undefined) {
				return fmt.Errorf("vb %d is on %v", vb, chain)
			}
		}
		return err
	})
}

// After a restart an engine lets no clients in until the manager tells it to. Without replicas
// there is no lost stream to alert the manager.
func TestRestartedNodeAdmitsClients(t *testing.T) {
	long.Only(t)
	for _, replicas := range []int{0, 1} {
		t.Run(fmt.Sprint(replicas), func(t *testing.T) {
			c := newDisked(t, replicas)
			c.write("before")
			for _, node := range c.nodes {
				node.Kill()
				require.NoError(t, node.Restart())
				c.requireRead("before")
				c.write("after")
			}
			c.requireWhole()
		})
	}
}

// A node that comes back with an empty disk gets the bucket again, and its copies from the others.
func TestNodeRestartedWithEmptyDiskIsRebuilt(t *testing.T) {
	long.Only(t)
	c := newDisked(t, 1)
	c.write("before")
	for _, name := range []string{"n0", "n1", "n2"} {
		c.requireWhole()
		c.awaitReplicas()
		node := c.nodes[name]
		node.Kill()
		require.NoError(t, node.Wipe())
		require.NoError(t, node.Restart())
		c.requireRead("before")
	}
	c.requireWhole()
}

// awaitReplicas waits until every replica has everything that its active has.
func (c *persistentCluster) awaitReplicas() {
	c.t.Helper()
	m, err := c.cluster.Map(c.t.Context(), "orders")
	require.NoError(c.t, err)
	for vb, chain := range m {
		var high uint64
		c.onActive(uint16(vb), func(ctx context.Context, client *kv.Client) error {
			info, err := client.VBucketSeqno(ctx, uint16(vb))
			high = info.High
			return err
		})
		for _, name := range chain[1:] {
			client, err := kv.Connect(c.t.Context(), kv.Endpoint{Node: name, Addr: c.nodes[name].Addr(), Credentials: c.login}, "orders")
			require.NoError(c.t, err)
			eventually(c.t, func() error {
				info, err := client.VBucketSeqno(c.t.Context(), uint16(vb))
				if err == nil && info.High != high {
					err = fmt.Errorf("vb %d on %s has %d of %d", vb, name, info.High, high)
				}
				return err
			})
			require.NoError(c.t, client.Close())
		}
	}
}
