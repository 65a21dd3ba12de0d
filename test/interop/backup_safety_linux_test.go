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

// diesAfterCommit is a client that does nothing more once it has marked its transaction as committed.
type diesAfterCommit struct {
	*gocbcore.TransactionDefaultHooks
}

func (diesAfterCommit) BeforeDocCommitted(_ []byte, done func(error)) { done(gocbcore.ErrHard) }

// abandonTransaction replaces the document from and inserts the document to, up to the commit point.
func (s *backupSite) abandonTransaction() {
	t := s.t
	agent, err := s.sdk.Bucket("orders").Internal().IORouter()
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
	await(tx.Get(gocbcore.TransactionGetOptions{Agent: agent, ScopeName: "_default", CollectionName: "_default", Key: []byte("from")}, done))
	await(tx.Replace(gocbcore.TransactionReplaceOptions{Document: document, Value: json.RawMessage(`{"balance":3}`)}, done))
	await(tx.Insert(gocbcore.TransactionInsertOptions{
		Agent: agent, ScopeName: "_default", CollectionName: "_default", Key: []byte("to"), Value: json.RawMessage(`{"balance":7}`),
	}, done))
	require.NoError(t, tx.Commit(func(err error) { ended <- err }))
	require.Error(t, <-ended)
	require.Equal(t, gocbcore.TransactionAttemptStateCommitted, tx.Attempt().State)
}

func TestTheSDKCompletesARestoredTransaction(t *testing.T) {
	s := newBackupSite(t, 2)
	_, err := s.collection("orders", defaultCollection).Upsert("from", content{value: `{"balance":10}`}, nil)
	require.NoError(t, err)
	s.abandonTransaction()
	s.create()
	s.must("buckets", "delete", "orders", "--yes")
	s.must("buckets", "create", "orders", "--vbuckets", "8", "--replicas", "1")
	s.backup("restore", "backups", "orders")
	s.backup("restore", "backups", "orders") // now over its own tombstone

	sdk, err := gocb.Connect("couchbase://"+s.nodes[0].addr, gocb.ClusterOptions{
		Username: user, Password: password, Transcoder: verbatim{}, TimeoutsConfig: gocb.TimeoutsConfig{KVTimeout: patience},
		TransactionsConfig: gocb.TransactionsConfig{CleanupConfig: gocb.TransactionsCleanupConfig{
			CleanupWindow: 5 * time.Second, CleanupCollections: []gocb.TransactionKeyspace{{BucketName: "orders", ScopeName: "_default", CollectionName: "_default"}},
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
		s.eventually("the SDK has committed "+want[0], func() error {
			value, err := valueOf(want[0])
			if err == nil && value != want[1] {
				err = errors.New("it is " + value)
			}
			return err
		})
	}
}

// writeToOwnCollection gives one node a collection, as a restore does, and writes documents there. The manager's store doesn't know of it, so the
// node won't get it back after a restart.
func (s *backupSite) writeToOwnCollection(node *process, documents int) {
	const manifest = `{"uid":"3","scopes":[{"name":"_default","uid":"0","collections":[{"name":"_default","uid":"0"}]},
		{"name":"shop","uid":"8","collections":[{"name":"items","uid":"9"},{"name":"own","uid":"a"}]}]}`
	t, ctx := s.t, s.t.Context()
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
	s := newBackupSite(t, 2)
	collections := s.sdk.Bucket("orders").CollectionsV2()
	require.NoError(t, collections.CreateScope("shop", nil))
	require.NoError(t, collections.CreateCollection("shop", "items", nil, nil))
	s.put(places("shop.items", "first", 0, 40))
	s.must("verify", "orders")
	s.manager.kill() // replication passes through it
	diverged := append(places("shop.items", "k", 0, 56), places(defaultCollection, "k", 0, 28)...)
	s.put(diverged)
	want := s.contents("orders")
	const own = 10
	s.writeToOwnCollection(s.nodes[1], own)
	s.onActives("orders", func(*kv.Client, uint16) error { return nil }) // which waits for the disks
	s.nodes[1].kill()
	s.manager.start()
	s.eventually("the node is failed over", func() error {
		_, err := s.command("failover", "n1", "--allow-unsafe")
		return err
	})
	lost := len(want) - len(s.contents("orders"))
	require.Greater(t, lost, 28, "some are in the named collection")
	s.nodes[1].start()
	s.eventually("the node is added back", func() error {
		_, err := s.command("add-back", "n1", "--discard-diverged")
		return err
	})
	s.complete("n0,n1")

	var status struct{ Saved []struct{ Folder string } }
	out, err := s.command("status", "--json")
	require.NoError(t, errors.Join(err, json.Unmarshal(out, &status)))
	require.Len(t, status.Saved, 1)
	run := s.start("", "show", status.Saved[0].Folder)
	_, _ = run.wait() // its output is not one JSON value
	assert.Equal(t, lost, strings.Count(run.out.String(), `"key":"k`), "%.300s", &run.out)
	assert.Equal(t, own, strings.Count(run.out.String(), `"collection":"shop.own"`))
	assert.Equal(t, lost+own, s.backup("restore", status.Saved[0].Folder, "orders").Restored)
	s.requireSame(want, s.contents("orders"))
}
