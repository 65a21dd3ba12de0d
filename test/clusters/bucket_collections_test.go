package clusters

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// collections makes a manifest with the default collection and these, which have ids from 8 on.
func collections(uid uint64, names ...string) kv.Manifest {
	list := `{"name":"_default","uid":"0"}`
	for i, name := range names {
		list += fmt.Sprintf(`,{"name":%q,"uid":"%x"}`, name, 8+i)
	}
	return kv.Manifest{
		UID: uid, Text: fmt.Appendf(nil, `{"uid":"%x","scopes":[{"name":"_default","uid":"0","collections":[%s]}]}`, uid, list),
	}
}

// sendInCollection sends a request for a document in a collection to the vbucket's active.
func sendInCollection(w *clustertest.World, opcode mcbp.Opcode, id uint32, key, value string) (mcbp.Frame, error) {
	vb := w.VB(key)
	node := w.Node(w.Map()[vb].Active())
	at := kv.Endpoint{Node: node.Name, Addr: node.Addr, Credentials: clustertest.Admin, Dial: clustertest.Dialer(w.T, "client")}
	client, err := kv.Connect(w.Ctx, at, w.Bucket.Name)
	if err != nil {
		return nil, err
	}
	defer func() { _ = client.Close() }()
	hello := &mcbp.Packet{
		Opcode: mcbp.OpHello, Key: []byte("test"), Value: binary.BigEndian.AppendUint16(nil, uint16(mcbp.FeatureCollections)),
	}
	if _, err = client.Do(w.Ctx, hello); err != nil {
		return nil, err
	}
	p := &mcbp.Packet{Opcode: opcode, VBucket: vb, Key: append(mcbp.AppendCollectionID(nil, id), key...), Value: []byte(value)}
	if opcode == mcbp.OpSet {
		p.Extras = make([]byte, 8)
	}
	f, err := client.Do(w.Ctx, p)
	if err == nil && f.Status() != mcbp.StatusSuccess {
		err = f.Status()
	}
	return f, err
}

// awaitManifests waits until the manifest of each of these nodes contains the first text, and not
// the second.
func awaitManifests(w *clustertest.World, with, without string, nodes ...string) {
	w.T.Helper()
	require.Eventually(w.T, func() bool {
		for _, node := range nodes {
			text, ok := w.Nodes[node].Manifest(w.Bucket.Name)
			if !ok || !strings.Contains(string(text), with) || strings.Contains(string(text), without) {
				return false
			}
		}
		return true
	}, 20*time.Second, 10*time.Millisecond, "%q on %v", with, nodes)
}

// A client gives a manifest to one node. Before anybody else has seen it, all engines restart, and
// forget it.
func TestCollectionsOutliveARestartOfAllEngines(t *testing.T) {
	long.Only(t)
	for _, beside := range []bool{false, true} {
		t.Run(fmt.Sprint("agents=", beside), func(t *testing.T) {
			var options []clustertest.Option
			if beside {
				options = append(options, clustertest.Agents{}.OnMembers(t))
			}
			w := clustertest.NewWith(t, 3, 3, clustertest.Orders, clustertest.LikeRealEngines(t), options...)
			key := "k"
			for i := 0; w.Map()[w.VB(key)].Active() != "n1"; i++ {
				key = fmt.Sprint("k", i)
			}
			require.NoError(t, w.Client("n1").SetManifest(w.Ctx, collections(5, "paid", "open")))
			_, err := sendInCollection(w, mcbp.OpSet, 9, key, "value")
			require.NoError(t, err)

			w.Restart("n0", "n1", "n2")
			awaitManifests(w, `"open"`, "nothing", "n0", "n1", "n2")
			require.EventuallyWithT(t, func(t *assert.CollectT) {
				f, err := sendInCollection(w, mcbp.OpGet, 9, key, "")
				if assert.NoError(t, err) {
					assert.Equal(t, "value", string(f.Value()))
				}
			}, 20*time.Second, 10*time.Millisecond)

			status, text := w.ManageCollections("POST", "/_default/collections", "name=later")
			require.Equal(t, http.StatusOK, status, text)
			awaitManifests(w, `"later"`, "nothing", "n0", "n1", "n2")
			created, err := w.Client("n0").Do(w.Ctx, &mcbp.Packet{Opcode: mcbp.OpGetCollectionID, Value: []byte("_default.later")})
			require.NoError(t, err)
			for i := range 20 { // on every node
				require.EventuallyWithT(t, func(t *assert.CollectT) { // engines serve the read above before they are admitted
					_, err := sendInCollection(w, mcbp.OpSet, binary.BigEndian.Uint32(created.Extras()[8:]), fmt.Sprint(i), "value")
					assert.NoError(t, err)
				}, 20*time.Second, 10*time.Millisecond)
			}
		})
	}
}

// Engines 8.0 have the collections as soon as the bucket is created again, before anything else
// reaches them.
func TestABucketIsCreatedAgainWithItsCollections(t *testing.T) {
	long.Only(t)
	script := fault.NewScript(1)
	realistic := clustertest.LikeRealEngines(t)
	w := clustertest.NewWith(t, 2, 2, clustertest.Orders, func(o *kvnode.Options) { realistic(o); o.Faults = script })
	status, text := w.ManageCollections("POST", "/_default/collections", "name=paid")
	require.Equal(t, http.StatusOK, status, text)
	_, err := script.Add(fault.Rule{
		Match: fault.Match{Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpSetManifest}},
		Do:    fault.Answer{Status: mcbp.StatusTemporaryFailure},
	})
	require.NoError(t, err)
	w.Restart("n0", "n1")
	awaitManifests(w, `"paid"`, "nothing", "n0", "n1")
}

// The periodic check would only make up for the change after 30 s.
func TestANodeThatHasMissedAChangeOfTheCollectionsGetsItSoon(t *testing.T) {
	script := fault.NewScript(1)
	w := clustertest.NewWith(t, 2, 2, clustertest.Orders, func(o *kvnode.Options) { o.Faults = script })
	for _, name := range []string{"paid", "open"} { // the manager's first check may come late enough to send the first
		_, err := script.Add(fault.Rule{
			Match: fault.Match{Node: "n1", Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpSetManifest}},
			Times: 2, Do: fault.Answer{Status: mcbp.StatusTemporaryFailure},
		})
		require.NoError(t, err)
		status, text := w.ManageCollections("POST", "/_default/collections", "name="+name)
		require.Equal(t, http.StatusOK, status, text)
		awaitManifests(w, name, "nothing", "n0", "n1")
	}
}

// Engines up to 7.6 load the manifest of an earlier bucket of the same name from disk. It may have
// a higher uid, and use the same ids for other collections.
func TestManifestOfEarlierBucketNeverReplacesCurrentManifest(t *testing.T) {
	long.Only(t)
	dirs := map[string]string{"n0": t.TempDir(), "n1": t.TempDir(), "n2": t.TempDir()}
	tune := func(o *kvnode.Options) {
		o.Dir, o.DiskNoSync, o.BucketsOnDemand, o.Version = dirs[o.Name], true, true, kvnode.Version72
	}
	for name := range dirs {
		options := kvnode.Options{Name: name}
		tune(&options)
		former, err := kvnode.Start(options)
		require.NoError(t, err)
		require.NoError(t, former.CreateBucket("orders", clustertest.Orders.VBuckets))
		require.NoError(t, former.SetManifest("orders", collections(9, "old", "older").Text))
		require.NoError(t, former.Close())
	}
	w := clustertest.NewWith(t, 3, 2, clustertest.Orders, tune)
	awaitManifests(w, `"_default"`, `"old"`, "n0", "n1")
	status, text := w.ManageCollections("POST", "/_default/collections", "name=paid")
	require.Equal(t, http.StatusOK, status, text)
	awaitManifests(w, `"paid"`, `"old"`, "n0", "n1")

	require.NoError(t, w.Cluster.AddNode(w.Ctx, w.Node("n2")))
	require.NoError(t, w.Rebalance(rebalance.Request{}).Err)
	awaitManifests(w, `"paid"`, `"old"`, "n0", "n1", "n2")
}

// The client learns why, and everything stays as it was.
func TestAChangeOfCollectionsFailsIfAnyNodeRefusesIt(t *testing.T) {
	w := clustertest.NewWith(t, 2, 2, clustertest.Orders, func(o *kvnode.Options) {
		if o.Name == "n1" {
			o.Version = kvnode.Version72
		}
	})
	status, text := w.ManageCollections("POST", "/_default/collections", "name=paid&maxTTL=-1")
	require.Equal(t, http.StatusOK, status, text)
	status, text = w.ManageCollections("PATCH", "/_default/collections/paid", "maxTTL=60")
	assert.Equal(t, http.StatusBadRequest, status)
	assert.Contains(t, text,
		`node n1 refuses this: collection 8 is \"paid\" in scope 0 already, and its name, scope or expiry cannot change`)
	awaitManifests(w, `"maxTTL":0`, `"maxTTL":60`, "n0", "n1")
	_, text = w.ManageCollections("GET", "", "")
	assert.Contains(t, text, `"maxTTL":-1`)
	status, text = w.ManageCollections("POST", "/_default/collections", "name=later")
	require.Equal(t, http.StatusOK, status, text)
	awaitManifests(w, `"later"`, `"maxTTL":60`, "n0", "n1")

	// A client has made the nodes differ.
	limited := collections(100, "paid")
	limited.Text = bytes.Replace(limited.Text, []byte(`"uid":"8"`), []byte(`"uid":"8","maxTTL":60`), 1)
	require.NoError(t, w.Client("n0").SetManifest(w.Ctx, limited))
	status, text = w.ManageCollections("POST", "/_default/collections", "name=last")
	assert.Equal(t, http.StatusBadRequest, status, text)
	awaitManifests(w, `"later"`, `"last"`, "n1")
}

// watchedWrites is a connection that passes each write to a callback before sending it.
type watchedWrites struct {
	net.Conn
	before func([]byte)
}

func (c watchedWrites) Write(p []byte) (int, error) {
	c.before(p)
	return c.Conn.Write(p)
}

// A restore without a manager creates collections on the nodes directly. Here it is just ahead of a
// change, and of the next attempt too.
func TestAChangeThatLosesARaceWithAClientKeepsBoth(t *testing.T) {
	var w *clustertest.World
	var mu sync.Mutex
	theirs := []kv.Manifest{collections(1, "a"), collections(2, "a", "b")}
	overtake := func(sent []byte) {
		mu.Lock()
		defer mu.Unlock()
		if len(theirs) > 0 && bytes.Contains(sent, []byte(`"scopes"`)) {
			assert.NoError(t, w.Nodes["n0"].SetManifest("orders", theirs[0].Text))
			theirs = theirs[1:]
		}
	}
	w = clustertest.New(t, 1, 1, rebalance.BucketConfig{Name: "orders", VBuckets: 2}, func(c *rebalance.Config) {
		c.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, network, addr)
			return watchedWrites{conn, overtake}, err
		}
	})
	status, text := w.ManageCollections("POST", "/_default/collections", "name=ours")
	require.Equal(t, http.StatusOK, status, text)
	for _, name := range []string{`"a"`, `"b"`, `"ours"`} {
		awaitManifests(w, name, "nothing", "n0")
	}
}

// An application creates all its collections when it starts, while an operator creates others. No
// login has been checked yet.
func TestConcurrentChangesWaitForTheirTurn(t *testing.T) {
	long.Only(t)
	w := clustertest.New(t, 2, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 2})
	var all sync.WaitGroup
	for i := range 100 {
		all.Go(func() {
			status, text := w.ManageCollections("POST", "/_default/collections", fmt.Sprint("name=model", i))
			assert.Equal(t, http.StatusOK, status, text)
		})
	}
	for i := range 20 {
		all.Go(func() {
			_, err := w.Cluster.CreateCollection(w.Ctx, "orders", rebalance.Collection{Name: fmt.Sprint("_default.report", i)})
			assert.NoError(t, err)
		})
	}
	all.Wait()
	scopes, err := w.Cluster.Collections(w.Ctx, "orders")
	require.NoError(t, err)
	assert.Len(t, scopes[0].Collections, 121)
}

func TestTheFirstScopeCanBeCreatedWhileANodeIsDown(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		w := clustertest.NewWith(t, 2, 2, clustertest.Orders, clustertest.LikeRealEngines(t))
		w.Kill("n1")
		scopes, err := w.Cluster.Collections(w.Ctx, "orders")
		require.NoError(t, err)
		assert.Len(t, scopes, 1)
		change, err := w.Cluster.CreateCollection(w.Ctx, "orders", rebalance.Collection{Name: "shop"})
		require.NoError(t, err)
		assert.True(t, change.Pending)
		w.StartAgain("n1")
		awaitManifests(w, `"shop"`, "nothing", "n0", "n1")
	})
}
