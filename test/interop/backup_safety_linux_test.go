package interop

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/couchbase/gocb/v2"
	"github.com/couchbase/gocbcore/v10"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// diesAfterCommit is a client that does nothing more once it has marked its transaction as
// committed.
type diesAfterCommit struct {
	*gocbcore.TransactionDefaultHooks
}

func (diesAfterCommit) BeforeDocCommitted(_ []byte, done func(error)) { done(gocbcore.ErrHard) }

// abandonTransaction replaces the document from and inserts the document to, up to the
// commit point.
func (bc *backupCluster) abandonTransaction() {
	t := bc.t
	agent, err := bc.sdk.Bucket("orders").Internal().IORouter()
	require.NoError(t, err)
	config := &gocbcore.TransactionsConfig{ExpirationTime: 10 * time.Second, DurabilityLevel: gocbcore.TransactionDurabilityLevelMajority}
	config.BucketAgentProvider = func(string) (*gocbcore.Agent, string, error) { return agent, "", nil }
	config.Internal.Hooks = diesAfterCommit{&gocbcore.TransactionDefaultHooks{}}
	manager, err := gocbcore.InitTransactions(config)
	require.NoError(t, err)
	defer func() { require.NoError(t, manager.Close()) }()
	tx, err := manager.BeginTransaction(nil)
	require.NoError(t, err)
	require.NoError(t, tx.NewAttempt())
	var document *gocbcore.TransactionGetResult
	ended := make(chan error, 1)
	done := func(result *gocbcore.TransactionGetResult, err error) { document = result; ended <- err }
	await := func(err error) {
		require.NoError(t, err)
		require.NoError(t, <-ended)
	}
	await(tx.Get(gocbcore.TransactionGetOptions{
		Agent: agent, ScopeName: "_default", CollectionName: "_default", Key: []byte("from"),
	}, done))
	await(tx.Replace(gocbcore.TransactionReplaceOptions{Document: document, Value: json.RawMessage(`{"balance":3}`)}, done))
	await(tx.Insert(gocbcore.TransactionInsertOptions{
		Agent: agent, ScopeName: "_default", CollectionName: "_default", Key: []byte("to"), Value: json.RawMessage(`{"balance":7}`),
	}, done))
	require.NoError(t, tx.Commit(func(err error) { ended <- err }))
	require.Error(t, <-ended)
	require.Equal(t, gocbcore.TransactionAttemptStateCommitted, tx.Attempt().State)
}

func TestTheSDKCompletesARestoredTransaction(t *testing.T) {
	bc := newBackupCluster(t, 2)
	_, err := bc.collection("orders", defaultCollection).Upsert("from", content{value: `{"balance":10}`}, nil)
	require.NoError(t, err)
	bc.abandonTransaction()
	bc.create()
	bc.must("buckets", "delete", "orders", "--yes")
	bc.must("buckets", "create", "orders", "--vbuckets", "8", "--replicas", "1")
	bc.backup("restore", "backups", "orders")
	bc.backup("restore", "backups", "orders") // now over its own tombstone

	sdk, err := gocb.Connect("couchbase://"+bc.nodes[0].addr, gocb.ClusterOptions{
		Username: user, Password: password, Transcoder: rawTranscoder{}, TimeoutsConfig: gocb.TimeoutsConfig{KVTimeout: testTimeout},
		TransactionsConfig: gocb.TransactionsConfig{CleanupConfig: gocb.TransactionsCleanupConfig{
			CleanupWindow: 5 * time.Second, CleanupCollections: []gocb.TransactionKeyspace{
				{BucketName: "orders", ScopeName: "_default", CollectionName: "_default"},
			},
		}},
	})
	require.NoError(t, err)
	defer func() { _ = sdk.Close(nil) }()
	documents := sdk.Bucket("orders").DefaultCollection()
	valueOf := func(key string) (string, error) {
		var c content
		got, err := documents.Get(key, nil)
		if err == nil {
			err = got.Content(&c)
		}
		return c.value, err
	}
	for _, want := range [][2]string{{"from", `{"balance":3}`}, {"to", `{"balance":7}`}} {
		bc.eventually("the SDK has committed "+want[0], func() error {
			value, err := valueOf(want[0])
			if err == nil && value != want[1] {
				err = errors.New("it is " + value)
			}
			return err
		})
	}
}

// writeToOwnCollection gives one node a collection, as a restore does, and writes documents there.
// The manager's store doesn't know of it, so the node won't get it back after a restart.
func (bc *backupCluster) writeToOwnCollection(node *process, documents int) {
	const manifest = `{"uid":"3","scopes":[{"name":"_default","uid":"0","collections":[{"name":"_default","uid":"0"}]},
		{"name":"shop","uid":"8","collections":[{"name":"items","uid":"9"},{"name":"own","uid":"a"}]}]}`
	t, ctx := bc.t, bc.t.Context()
	client, err := kv.Connect(ctx, kv.Endpoint{Addr: node.addr, Credentials: kv.Credentials{User: user, Password: password}}, "orders")
	require.NoError(t, err)
	defer func() { require.NoError(t, client.Close()) }()
	require.NoError(t, client.SetManifest(ctx, kv.Manifest{Text: []byte(manifest)}))
	_, err = client.Do(ctx, &mcbp.Packet{Opcode: mcbp.OpHello, Value: mcbp.AppendFeatures(nil, []mcbp.Feature{mcbp.FeatureCollections})})
	require.NoError(t, err)
	for i := 0; documents > 0; i++ {
		key := fmt.Sprint("own", i)
		vb := vbmap.VBucketOf(key, backupVBuckets)
		state, err := client.VBucketState(ctx, vb)
		if require.NoError(t, err); state == mcbp.VBucketActive {
			_, err = client.Set(ctx, vb, "\x0a"+key, []byte("1"), 0, 0, 0)
			require.NoError(t, err)
			documents--
		}
	}
}

func TestDivergedChangesKeepTheirCollections(t *testing.T) {
	bc := newBackupCluster(t, 2)
	collections := bc.sdk.Bucket("orders").CollectionsV2()
	require.NoError(t, collections.CreateScope("shop", nil))
	require.NoError(t, collections.CreateCollection("shop", "items", nil, nil))
	bc.put(places("shop.items", "first", 0, 40))
	bc.must("verify", "orders")
	bc.manager.kill() // replication passes through it
	diverged := append(places("shop.items", "k", 0, 56), places(defaultCollection, "k", 0, 28)...)
	bc.put(diverged)
	want := bc.contents("orders")
	const own = 10
	bc.writeToOwnCollection(bc.nodes[1], own)
	bc.onActives("orders", func(*kv.Client, uint16) error { return nil }) // which waits for the disks
	bc.nodes[1].kill()
	bc.manager.start()
	bc.eventually("the node is failed over", func() error {
		_, err := bc.command("failover", "n1", "--allow-unsafe")
		return err
	})
	lost := len(want) - len(bc.contents("orders"))
	require.Greater(t, lost, 28, "some are in the named collection")
	bc.nodes[1].start()
	bc.eventually("the node is added back", func() error {
		_, err := bc.command("add-back", "n1", "--discard-diverged")
		return err
	})
	bc.complete("n0,n1")

	var status struct{ Saved []struct{ Folder string } }
	out, err := bc.command("status", "--json")
	require.NoError(t, errors.Join(err, json.Unmarshal(out, &status)))
	require.Len(t, status.Saved, 1)
	run := bc.start("", "show", status.Saved[0].Folder)
	_, _ = run.wait() // its output is not one JSON value
	assert.Equal(t, lost, strings.Count(run.out.String(), `"key":"k`), "%.300s", &run.out)
	assert.Equal(t, own, strings.Count(run.out.String(), `"collection":"shop.own"`))
	assert.Equal(t, lost+own, bc.backup("restore", status.Saved[0].Folder, "orders").Restored)
	bc.requireSame(want, bc.contents("orders"))
}
