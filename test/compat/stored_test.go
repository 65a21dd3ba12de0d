package compat

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/memnet"
)

// within limits how long a test waits for anything; only something broken takes that long.
const within = time.Minute

const (
	// All documents have these flags.
	flags = 0xcafe
	// All expiry times are in the year 2100.
	expiry = 4_102_444_800
)

// keys are the documents of the session that made the archives, including deleted ones, by bucket
// and vbucket.
var keys = map[string][]string{
	"orders": {
		"plain", "majority", "persisted-on-active", "persisted", "expiring", "json", "twice", "gone", "gone-for-sure", "after-failover",
	},
	"stock":  {"a", "after-failover", "c", "d"},
	"single": {"pending", "before"},
}

// Today's node finds everything that an old one stored, vbucket by vbucket.
func TestNodesOpenDataOfEarlierReleases(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob("testdata/stored/*.txt")
	require.NoError(t, err)
	require.NotEmpty(t, files)
	for _, file := range files {
		dir := unpack(t, strings.TrimSuffix(file, ".txt")+".tar.gz")
		datadriven.RunTest(t, file, func(t *testing.T, d *datadriven.TestData) string {
			return compared(d.Expected, found(t, dir, d.Cmd))
		})
	}
}

// found returns the facts about a node's data.
func found(t *testing.T, dir, name string) facts {
	node := startStored(t, dir, name)
	defer func() { require.NoError(t, node.Close()) }()
	ctx, cancel := context.WithTimeout(t.Context(), within)
	defer cancel()
	seen := facts{}
	for bucket, keys := range keys {
		client, err := kv.Connect(ctx, kv.Endpoint{Node: name, Addr: node.Addr()}, bucket)
		if errors.Is(err, mcbp.StatusKeyNotFound) {
			continue // the node does not have it
		}
		require.NoError(t, err)
		defer client.Close()
		require.NoError(t, client.EnableTraffic(ctx))
		vbuckets, err := client.VBuckets(ctx)
		require.NoError(t, err)
		for vb, info := range vbuckets {
			note := func(format string, args ...any) {
				seen[fmt.Sprintf("%s %02d: ", bucket, vb)+fmt.Sprintf(format, args...)] = true
			}
			note("%v up to %d, prepared to %d", info.State, info.HighSeqno, info.HighPreparedSeqno)
			log, err := client.FailoverLog(ctx, vb)
			require.NoError(t, err)
			for _, entry := range log {
				note("history %016x from %d", entry.UUID, entry.Seqno)
			}
			if int(vb) < len(keys) {
				note("%s", stored(ctx, t, client, vb, keys[vb], info.State))
			}
		}
	}
	return seen
}

// stored describes a document. On an active copy that includes CAS, flags, expiry and revision.
func stored(ctx context.Context, t *testing.T, client *kv.Client, vb uint16, key string, state mcbp.VBucketState) string {
	t.Helper()
	ask := func(op mcbp.Opcode) mcbp.Frame {
		answer, err := client.Do(ctx, &mcbp.Packet{Opcode: op, VBucket: vb, Key: []byte(key)})
		require.NoError(t, err)
		return answer
	}
	get := mcbp.OpGet
	if state != mcbp.VBucketActive {
		get = mcbp.OpGetReplica
	}
	answer := ask(get)
	words := strings.TrimSpace(fmt.Sprintf("%s: %#02x %s", key, uint16(answer.Status()), answer.Value()))
	if answer.Status() == mcbp.StatusSuccess && get == mcbp.OpGet {
		meta := ask(mcbp.OpGetMeta)
		words += fmt.Sprintf(" %x %x", meta.CAS(), meta.Extras())
	}
	return words
}

// startStored starts a node on the data in its folder.
func startStored(t *testing.T, dir, name string) *kvnode.Node {
	t.Helper()
	node, err := kvnode.Start(kvnode.Options{Name: name, Dir: filepath.Join(dir, name), DiskNoSync: true})
	require.NoError(t, err)
	require.NoError(t, node.Warm(t.Context()))
	return node
}

// A manager continues from its stored state: it knows members, buckets and reports, repairs what
// was left half-done, and every document is there.
func TestAManagerOpensStoresOfEarlierReleases(t *testing.T) {
	long.Only(t)
	t.Parallel()
	archives, err := filepath.Glob("testdata/stored/*.tar.gz")
	require.NoError(t, err)
	require.NotEmpty(t, archives)
	for _, archive := range archives {
		t.Run(strings.TrimSuffix(filepath.Base(archive), ".tar.gz"), func(t *testing.T) {
			t.Parallel()
			dir := unpack(t, archive)
			ctx, cancel := context.WithTimeout(t.Context(), within)
			defer cancel()
			var nodes []rebalance.Node
			for _, name := range []string{"n0", "n1", "n2", "n3"} {
				node := startStored(t, dir, name)
				defer node.Close()
				nodes = append(nodes, rebalance.Node{Name: name, Addr: node.Addr()})
			}
			kept, err := store.OpenFile(filepath.Join(dir, "store.db"))
			require.NoError(t, err)
			defer kept.Close()
			// All nodes have new addresses, so only the name shows that this is the right store.
			var identity rebalance.ClusterIdentity
			if text, _, err := kept.Get(ctx, "identity"); !errors.Is(err, store.ErrNotFound) {
				require.NoError(t, errors.Join(err, json.Unmarshal(text, &identity)))
			}
			cluster, err := rebalance.Open(ctx, rebalance.Config{Name: identity.Name, Nodes: nodes, Store: kept})
			require.NoError(t, err)
			defer func() { require.NoError(t, cluster.Close(context.WithoutCancel(ctx))) }()

			checkMembers(ctx, t, cluster)
			checkReports(ctx, t, cluster)
			janitor, err := cluster.Janitor(ctx)
			require.NoError(t, err)
			require.NoError(t, janitor.Problem())
			checkDocuments(ctx, t, cluster, nodes)
			assert.NoFileExists(t, filepath.Join(dir, "n2", "gone.bucket"), "a bucket that was deleted while n2 was down")

			run, err := cluster.Rebalance(ctx, rebalance.Request{})
			require.NoError(t, err)
			report, err := run.Wait(ctx)
			require.NoError(t, err)
			assert.Equal(t, rebalance.Complete, report.Outcome, "%v", report.Err)
			checkDocuments(ctx, t, cluster, nodes)
		})
	}
}

func checkMembers(ctx context.Context, t *testing.T, cluster *rebalance.Cluster) {
	t.Helper()
	status, err := cluster.Status(ctx)
	require.NoError(t, err)
	memberships := map[string]rebalance.Membership{}
	for _, m := range status.Members {
		memberships[m.Name] = m.Membership
	}
	assert.Equal(t, map[string]rebalance.Membership{
		"n0": rebalance.Active, "n1": rebalance.Active, "n2": rebalance.Active, "n3": rebalance.FailedOver,
	}, memberships)
	require.Len(t, status.Buckets, 2)
	orders, stock := status.Buckets[0], status.Buckets[1]
	assert.Equal(t, []any{"orders", 16, 1, "stock", 4, 2}, []any{
		orders.Name, orders.VBuckets, orders.Replicas, stock.Name, stock.VBuckets, stock.Replicas,
	})
	assert.NotEmpty(t, orders.UUID)
}

func checkReports(ctx context.Context, t *testing.T, cluster *rebalance.Cluster) {
	t.Helper()
	reports, err := cluster.Reports(ctx)
	require.NoError(t, err)
	var outcomes []rebalance.Outcome
	for _, brief := range reports {
		outcomes = append(outcomes, brief.Outcome)
		report, err := cluster.Report(ctx, brief.ID)
		require.NoError(t, err)
		assert.Equal(t, brief.Outcome, report.Outcome)
		assert.NotEmpty(t, report.Buckets)
		switch report.Outcome {
		case rebalance.Failed:
			var end *dcp.UnexpectedStreamEnd
			require.ErrorAs(t, report.Err, &end)
			assert.Equal(t, mcbp.EndStateChanged, end.Reason)
			assert.Equal(t, rebalance.Causes(report.Err), report.Cause)
		case rebalance.Interrupted:
			assert.ErrorIs(t, report.Err, rebalance.ErrInterrupted)
		case rebalance.Partial:
			assert.NotEmpty(t, report.Buckets[0].Aborted)
		}
	}
	assert.Equal(t, []rebalance.Outcome{
		rebalance.Interrupted, rebalance.Partial, rebalance.Stopped, rebalance.Failed, rebalance.Complete,
	}, outcomes)
}

// checkDocuments reads like a client, from the active copy of each vbucket.
func checkDocuments(ctx context.Context, t *testing.T, cluster *rebalance.Cluster, nodes []rebalance.Node) {
	t.Helper()
	values := map[string][]string{
		"orders": {"one-again", "two", "three", "four", "five", `{"a":[1,2]}`, "six-again", "", "", "nine"},
		"stock":  {"one", "five", "three", "four"},
	}
	for bucket, values := range values {
		chains, err := cluster.Map(ctx, bucket)
		require.NoError(t, err)
		for vb, value := range values {
			for _, node := range nodes {
				if node.Name != chains[vb].Active() {
					continue
				}
				client, err := kv.Connect(ctx, kv.Endpoint{Node: node.Name, Addr: node.Addr}, bucket)
				require.NoError(t, err)
				item, err := client.Get(ctx, uint16(vb), keys[bucket][vb])
				require.NoError(t, client.Close())
				if value == "" {
					assert.ErrorIs(t, err, mcbp.StatusKeyNotFound)
					continue
				}
				require.NoError(t, err, "%s vb %d", bucket, vb)
				assert.Equal(t, value, string(item.Value))
				assert.EqualValues(t, flags, item.Flags)
			}
		}
	}
}

// The archive has the store of `shearpin demo --fault kill-node --docs 100 --vbuckets 8 --hold`.
func TestOldStoreKeepsAutomaticFailoverState(t *testing.T) {
	t.Parallel()
	kept, err := store.OpenFile(filepath.Join(unpack(t, "testdata/settings/format5.tar.gz"), "store.db"))
	require.NoError(t, err)
	defer kept.Close()
	format, _, err := kept.Get(t.Context(), "schema")
	require.NoError(t, err)
	require.Equal(t, "5", string(format))
	cluster, err := rebalance.Open(t.Context(), rebalance.Config{
		Store: kept, Dial: memnet.New(1, 0).Dialer("manager"), Management: rebalance.Management{Disabled: true}, // the nodes are gone
	})
	require.NoError(t, err)
	auto := cluster.AutoFailover()
	assert.Equal(t, []any{rebalance.AutoFailoverOn, rebalance.Seconds(2), 1}, []any{auto.Mode, auto.RebuildAfter, auto.Count})
	incidents := cluster.Incidents()
	require.Len(t, incidents, 1)
	assert.Equal(t, []string{"n3"}, incidents[0].Nodes)
	assert.Len(t, incidents[0].Steps, 6)
	require.NoError(t, cluster.Close(t.Context()))
}

// The archive has the store after `shearpin buckets create carts --vbuckets 2 --replicas 0 --kind
// ephemeral --eviction auto_delete`.
func TestOldStoreKeepsBucketKind(t *testing.T) {
	t.Parallel()
	kept, err := store.OpenFile(filepath.Join(unpack(t, "testdata/settings/format6.tar.gz"), "store.db"))
	require.NoError(t, err)
	defer kept.Close()
	format, _, err := kept.Get(t.Context(), "schema")
	require.NoError(t, err)
	require.Equal(t, "6", string(format))
	cluster, err := rebalance.Open(t.Context(), rebalance.Config{
		Store: kept, Dial: memnet.New(1, 0).Dialer("manager"), Management: rebalance.Management{Disabled: true}, // the nodes are gone
	})
	require.NoError(t, err)
	status, err := cluster.Status(t.Context())
	require.NoError(t, err)
	require.Len(t, status.Buckets, 1)
	assert.Equal(t, []any{rebalance.Ephemeral, rebalance.AutoDelete}, []any{status.Buckets[0].Kind, status.Buckets[0].Eviction})
	require.NoError(t, cluster.Close(t.Context()))
}

// The archive has the store after `shearpin buckets create carts --vbuckets 2 --replicas 0`, with a
// flag for each of the settings.
func TestOldStoreKeepsBucketSettings(t *testing.T) {
	t.Parallel()
	kept, err := store.OpenFile(filepath.Join(unpack(t, "testdata/settings/format7.tar.gz"), "store.db"))
	require.NoError(t, err)
	defer kept.Close()
	format, _, err := kept.Get(t.Context(), "schema")
	require.NoError(t, err)
	require.Equal(t, "7", string(format))
	cluster, err := rebalance.Open(t.Context(), rebalance.Config{
		Store: kept, Dial: memnet.New(1, 0).Dialer("manager"), Management: rebalance.Management{Disabled: true}, // the nodes are gone
	})
	require.NoError(t, err)
	status, err := cluster.Status(t.Context())
	require.NoError(t, err)
	require.Len(t, status.Buckets, 1)
	assert.Equal(t, rebalance.BucketSettings{
		MaxTTL: "30d", MinDurability: "majority", Compression: "active", TombstoneAge: "12h", ConflictResolution: "lww",
	}, status.Buckets[0].BucketSettings)
	require.NoError(t, cluster.Close(t.Context()))
}

// The archive has a store of release 0.3, in which commands have changed the settings.
func TestAutoFailoverSettingsAreKept(t *testing.T) {
	t.Parallel()
	kept, err := store.OpenFile(filepath.Join(unpack(t, "testdata/settings/0.3.tar.gz"), "store.db"))
	require.NoError(t, err)
	defer kept.Close()
	cluster, err := rebalance.Open(t.Context(), rebalance.Config{
		Store: kept, Dial: memnet.New(1, 0).Dialer("manager"), Management: rebalance.Management{Disabled: true}, // the nodes are gone
	})
	require.NoError(t, err)
	auto := cluster.AutoFailover()
	assert.Equal(t, []any{rebalance.AutoFailoverWatch, rebalance.Seconds(45), 2}, []any{auto.Mode, auto.After, auto.MaxNodes})
	require.NoError(t, cluster.Close(t.Context()))
}
