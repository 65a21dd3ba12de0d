package rebalance

import (
	"context"
	"encoding/json"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/collections"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/store"
)

// touch changes the bucket's document, so that there is something to publish, and returns its
// revision.
func (fc *fakeCluster) touch() int64 {
	doc, err := fc.cluster.buckets.Update(fc.t.Context(), "orders", func(*store.BucketDoc) error { return nil })
	require.NoError(fc.t, err)
	return int64(doc.Revision)
}

// revisions returns the revision of the map on each server of the bucket.
func (fc *fakeCluster) revisions() map[string]int64 {
	fc.world.mu.Lock()
	defer fc.world.mu.Unlock()
	revisions := map[string]int64{}
	for name, node := range fc.world.nodes {
		revisions[name] = node.revision
	}
	delete(revisions, "n3") // it has no data, and may have been told before the test begins
	return revisions
}

// awaitPublished waits until the nodes have the currently stored map.
func (fc *fakeCluster) awaitPublished() error {
	return fc.cluster.buckets.PublishAndWait(fc.t.Context(), "orders")
}

func TestChangesDuringAPublicationAreBatched(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		ops := fc.journal()
		gate := fc.world.gate
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			_ = gate(ctx, op)
			return after(ctx, time.Second)
		})
		var last int64
		for range 20 {
			last = fc.touch()
			fc.cluster.buckets.Changed("orders")
		}
		require.NoError(t, fc.awaitPublished())
		assert.Equal(t, map[string]int64{"n0": last, "n1": last, "n2": last}, fc.revisions())
		assert.LessOrEqual(t, len(ops()), 2*3)
	})
}

// A silent node delays no other node, and gets the newest map once it answers.
func TestMapPublicationToUnresponsiveNodeIsRetried(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.Node != "n1" {
				return nil
			}
			<-ctx.Done()
			return context.Cause(ctx)
		})
		fc.touch()
		began := time.Now()
		fc.cluster.buckets.Changed("orders")
		synctest.Wait()
		last := fc.touch()
		err := fc.awaitPublished()
		var failed *NodesError
		require.ErrorAs(t, err, &failed)
		require.Len(t, failed.Failed, 1)
		assert.Equal(t, "n1", failed.Failed[0].Node)
		assert.LessOrEqual(t, time.Since(began), 2*publish.AttemptLimit)
		assert.Equal(t, last, fc.revisions()["n0"])

		fc.world.setGate(nil)
		require.NoError(t, after(t.Context(), publish.AttemptLimit+2*publish.RetryPause))
		assert.Equal(t, last, fc.revisions()["n1"])
	})
}

func TestAnUnchangedMapIsNotSentAgain(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		// The admissions of the new bucket may have changed the list, which then waits
		// for its batch.
		require.NoError(t, fc.cluster.publisher.Publish(t.Context(), publish.NodeList))
		synctest.Wait()
		ops := fc.journal()
		require.NoError(t, fc.awaitPublished())
		require.NoError(t, fc.awaitPublished())
		assert.Empty(t, ops())
	})
}

// A request of the dead publisher may still be running. Nodes keep whichever map arrives last, so
// the successor must not overtake that request.
func TestARestartedPublisherWaitsForItsPredecessorsRequest(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		underWay, goOn := make(chan struct{}), make(chan struct{})
		fc.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.Number == 1 {
				close(underWay)
				<-goOn
			}
			return nil
		})
		fc.touch()
		fc.cluster.buckets.Changed("orders")
		<-underWay
		fc.cluster.system.Whereis("publisher").Kill()
		synctest.Wait()
		last := fc.touch()
		fc.cluster.buckets.Changed("orders")
		synctest.Wait()
		close(goOn)
		synctest.Wait()
		require.NoError(t, fc.awaitPublished())
		assert.Equal(t, map[string]int64{"n0": last, "n1": last, "n2": last}, fc.revisions())
		assert.Empty(t, fc.world.violations)
	})
}

// An abandoned request may still be on the wire, and arrive after the next one. So the newest map
// is sent once more when that can no longer happen.
func TestTheNewestMapIsSentAgainAfterAnAbandonedRequest(t *testing.T) {
	for name, c := range map[string]struct {
		interrupt func(*fakeCluster)
		repeated  map[string]int
	}{
		"a failure": {func(fc *fakeCluster) {
			fc.world.setGate(func(context.Context, fakeOp) error { return errInjected })
			fc.touch()
			assert.Error(fc.t, fc.awaitPublished())
		}, map[string]int{"configuration": 3}},
		"another publisher": {func(fc *fakeCluster) {
			fc.cluster.system.Whereis("publisher").Kill()
			synctest.Wait()
		}, map[string]int{"configuration": 3, "node list": 1}},
	} {
		t.Run(name, func(t *testing.T) {
			inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
				require.NoError(t, after(t.Context(), 2*publish.AttemptLimit))
				c.interrupt(fc)
				fc.world.setGate(nil)
				require.NoError(t, after(t.Context(), 2*publish.RetryPause))
				require.NoError(t, fc.awaitPublished())

				late := fc.revisions()["n1"] - 1
				ops := fc.journal()
				fc.world.mu.Lock()
				fc.world.nodes["n1"].revision = late // the one that arrives late
				fc.world.nodes["n1"].list = "{}"     // a list is read first, and only sent again if it differs
				fc.world.mu.Unlock()
				require.NoError(t, after(t.Context(), publish.AttemptLimit+publish.RetryPause))
				assert.Equal(t, late+1, fc.revisions()["n1"])
				assert.Equal(t, c.repeated, countByKind(ops()))
				require.NoError(t, after(t.Context(), time.Minute))
				assert.Equal(t, c.repeated, countByKind(ops()))
			})
		})
	}
}

func TestPublishingAnUnknownBucketFailsWithoutACrash(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		publisher := fc.cluster.system.Whereis("publisher")
		require.ErrorIs(t, fc.cluster.buckets.PublishAndWait(t.Context(), "nothing"), store.ErrNotFound)
		assert.True(t, publisher.Alive())
	})
}

// nodeList is the configuration for clients that have selected no bucket.
type nodeList struct {
	Revision int64 `json:"rev"`
	Epoch    int64 `json:"revEpoch"`
	Nodes    []struct {
		Hostname string         `json:"hostname"`
		Services map[string]int `json:"services"`
	} `json:"nodesExt"`
}

// addrs are where clients find the nodes of a list.
func (l nodeList) addrs() (addrs []string) {
	for _, node := range l.Nodes {
		addrs = append(addrs, net.JoinHostPort(node.Hostname, strconv.Itoa(node.Services["kv"])))
	}
	return addrs
}

// nodeLists returns each node's [nodeList], without the engine's identity. Lists that name no node
// are left out.
func (fc *fakeCluster) nodeLists() map[string]string {
	fc.world.mu.Lock()
	defer fc.world.mu.Unlock()
	lists := map[string]string{}
	for name, node := range fc.world.nodes {
		var list nodeList
		if node.list == "" {
			continue
		}
		require.NoError(fc.t, json.Unmarshal([]byte(node.list), &list))
		if len(list.Nodes) > 0 {
			text, err := json.Marshal(list)
			require.NoError(fc.t, err)
			lists[name] = string(text)
		}
	}
	return lists
}

// Clients that have selected no bucket get a list of all nodes. It is only sent again when the
// nodes change.
func TestTheListOfNodesIsPublishedToo(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		addrs := func(names ...string) (addrs []string) {
			nodes, err := fc.cluster.members.Named(names)
			require.NoError(t, err)
			for _, node := range nodes {
				addrs = append(addrs, node.Addr)
			}
			return addrs
		}
		parsed := func(text string) (list nodeList) {
			require.NoError(t, json.Unmarshal([]byte(text), &list), "%q", text)
			assert.EqualValues(t, 1, list.Epoch)
			return list
		}
		require.NoError(t, fc.awaitPublished())
		before := parsed(fc.nodeLists()["n0"])
		assert.Equal(t, addrs("n0", "n1", "n2"), before.addrs())
		assert.Equal(t, fc.nodeLists()["n0"], fc.nodeLists()["n2"])
		require.NoError(t, after(t.Context(), 2*publish.AttemptLimit), "the publisher sends its first map twice")
		assert.Equal(t, before.addrs(), parsed(fc.nodeLists()["n3"]).addrs(), "clients may ask a member without buckets")

		ops := fc.journal()
		fc.touch()
		require.NoError(t, fc.awaitPublished())
		assert.Equal(t, map[string]int{"configuration": 3}, countByKind(ops()), "the list of nodes is unchanged")

		fc.world.mu.Lock()
		fc.world.nodes["n3"].exists = true
		fc.world.mu.Unlock()
		fc.cluster.publisher.SetAdmission(t.Context(), "orders", "n3", true)
		synctest.Wait()
		ops = fc.journal()
		require.NoError(t, fc.cluster.buckets.SetServers(t.Context(), "orders", []string{"n3", "n0", "n1", "n2"}))
		fc.cluster.buckets.Changed("orders")
		require.NoError(t, after(t.Context(), time.Second), "the last map was sent a moment ago")
		assert.Equal(t, map[string]int{"configuration": 4, "node list": 4}, countByKind(ops()))
		now := parsed(fc.nodeLists()["n3"])
		assert.Equal(t, addrs("n0", "n1", "n2", "n3"), now.addrs(), "in the order in which they came")
		assert.Greater(t, now.Revision, before.Revision)
		for name, list := range fc.nodeLists() {
			assert.Equal(t, fc.nodeLists()["n3"], list, name)
		}
		assert.Empty(t, fc.world.violations)
	})
}

// Its caller may then send clients to the nodes, and those need the list as well.
func TestPublishedAlsoWaitsForTheListOfNodes(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		require.NoError(t, after(t.Context(), 2*publish.AttemptLimit), "the publisher sends its first map twice")
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			switch {
			case op.What == "node list" && op.Node == "n2":
				return errInjected
			case op.What == "node list":
				return after(ctx, time.Second)
			}
			return nil
		})
		fc.world.mu.Lock()
		fc.world.nodes["n3"].exists = true
		fc.world.mu.Unlock()
		fc.cluster.publisher.SetAdmission(t.Context(), "orders", "n3", true)
		synctest.Wait()
		require.NoError(t, fc.cluster.buckets.SetServers(t.Context(), "orders", []string{"n0", "n1", "n2", "n3"}))
		err := fc.awaitPublished()
		assert.NotEqual(t, fc.nodeLists()["n2"], fc.nodeLists()["n3"], "only n2 still has the old list")
		var failed *NodesError
		require.ErrorAs(t, err, &failed)
		require.Len(t, failed.Failed, 1)
		assert.Equal(t, "n2", failed.Failed[0].Node)
		assert.Equal(t, fc.revisions()["n0"], fc.revisions()["n2"], "the bucket's map is there")
		synctest.Wait() // a retry is due just now, and the next caller would be notified of its failure
		fc.world.setGate(nil)
		require.NoError(t, fc.awaitPublished())
		require.NoError(t, after(t.Context(), 2*publish.RetryPause))
		assert.Equal(t, fc.nodeLists()["n3"], fc.nodeLists()["n2"])
	})
}

// Clients close their connection to a node that gives them a map without that node, and one widely
// used SDK never recovers from this. The last map that lists the node already says where every
// vbucket is.
func TestALeavingNodeKeepsTheLastMapThatListsIt(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		require.NoError(t, after(t.Context(), 2*publish.AttemptLimit), "the publisher sends its first map twice")
		last := fc.touch()
		ops := fc.journal()
		gate := fc.world.gate
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			_ = gate(ctx, op)
			return after(ctx, time.Second)
		})
		fc.cluster.buckets.Changed("orders")
		synctest.Wait() // the last map with n2 is in flight
		_, err := fc.cluster.buckets.Update(t.Context(), "orders", func(doc *store.BucketDoc) error {
			for vb, chain := range doc.Map {
				doc.Map[vb] = chain.Without("n2").Aligned(2)
			}
			doc.Servers = []string{"n0", "n1"}
			return nil
		})
		require.NoError(t, err)
		require.NoError(t, fc.awaitPublished())
		require.NoError(t, after(t.Context(), time.Minute))
		assert.Equal(t, last, fc.revisions()["n2"])
		assert.Greater(t, fc.revisions()["n0"], last)
		assert.Equal(t, fc.revisions()["n0"], fc.revisions()["n1"])
		assert.Equal(t, fc.nodeLists()["n0"], fc.nodeLists()["n2"], "which is told of the others, all the same")
		reported := 0
		for _, op := range ops() {
			if op.Node == "n2" {
				reported++
			}
		}
		assert.Equal(t, 2, reported, "the map, the list, and no more")

		require.NoError(t, fc.cluster.buckets.SetServers(t.Context(), "orders", []string{"n0", "n1", "n2"}))
		require.NoError(t, fc.awaitPublished())
		assert.Equal(t, fc.revisions()["n0"], fc.revisions()["n2"], "back again")
		assert.Equal(t, fc.nodeLists()["n0"], fc.nodeLists()["n2"])
	})
}

// A client that gets two maps at once may keep the older one.
func TestTheLastMapOfARebalanceIsSentAfterADelay(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		require.NoError(t, after(t.Context(), 2*publish.AttemptLimit), "the publisher sends its first map twice")
		var sent []time.Time
		fc.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.What == "configuration" && op.Node == "n0" {
				fc.world.mu.Lock()
				defer fc.world.mu.Unlock()
				sent = append(sent, time.Now())
			}
			return nil
		})
		run, err := fc.cluster.Rebalance(t.Context(), Request{Keep: []string{"n0", "n1"}})
		require.NoError(t, err)
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.Equal(t, Complete, report.Outcome, "%v", report.Err)
		fc.world.mu.Lock()
		defer fc.world.mu.Unlock()
		require.Greater(t, len(sent), 2)
		last := len(sent) - 1
		assert.GreaterOrEqual(t, sent[last].Sub(sent[last-1]), rebalancer.LastMapPause)
	})
}

func TestARebalanceWithNothingToMoveDoesNotPause(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		balance := func() (moves int) {
			run, err := fc.cluster.Rebalance(t.Context(), Request{})
			require.NoError(t, err)
			report, err := run.Wait(t.Context())
			require.NoError(t, err)
			require.Equal(t, Complete, report.Outcome, "%v", report.Err)
			return report.MovesPlanned
		}
		balance()
		require.NoError(t, after(t.Context(), 2*publish.AttemptLimit), "the publisher sends a map twice")
		began := time.Now()
		require.Zero(t, balance())
		assert.Zero(t, time.Since(began), "in virtual time")
	})
}

// A node that is down is retried at a fixed interval, however many changes it has missed.
func TestRetriesDoNotMultiplyWithMissedChanges(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		require.NoError(t, after(t.Context(), 2*publish.AttemptLimit), "the publisher sends its first map twice")
		fc.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.Node == "n0" {
				return nil
			}
			return errInjected
		})
		for range 20 {
			fc.touch()
			var failed *NodesError
			require.ErrorAs(t, fc.awaitPublished(), &failed)
			require.Len(t, failed.Failed, 2)
			assert.Equal(t, "n1", failed.Failed[0].Node, "sorted")
		}
		ops := fc.journal()
		gate := fc.world.gate
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			_ = gate(ctx, op)
			return errInjected
		})
		require.NoError(t, after(t.Context(), 10*publish.RetryPause+publish.RetryPause/2))
		assert.Equal(t, map[string]int{"configuration": 2 * 10}, countByKind(ops()))
	})
}

func TestAStopSkipsTheDelayBeforeTheLastMap(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		require.NoError(t, after(t.Context(), 2*publish.AttemptLimit), "the publisher sends its first map twice")
		ops := fc.journal()
		run, err := fc.cluster.Rebalance(t.Context(), Request{Keep: []string{"n0", "n1"}})
		require.NoError(t, err)
		for before := -1; len(ops()) > before; { // nothing else is as quiet
			before = len(ops())
			require.NoError(t, after(t.Context(), rebalancer.LastMapPause/2))
		}
		began := time.Now()
		require.NoError(t, run.Stop(t.Context()))
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		assert.Equal(t, Stopped, report.Outcome, "%v", report.Err)
		assert.Zero(t, time.Since(began))
		assert.NotZero(t, report.Moves)
		assert.Equal(t, report.MovesPlanned, report.Moves, "only the last map was missing")
	})
}

// The HELLO features that engines 7.2 and 8.0 accept.
var (
	agreed72 = []mcbp.Feature{
		mcbp.FeatureXattr, mcbp.FeatureAltRequest, mcbp.FeatureSyncReplication, mcbp.FeatureCollections, mcbp.FeaturePreserveExpiry,
		mcbp.FeatureCreateAsDeleted, mcbp.FeatureDocumentMacros, mcbp.FeatureReplaceBody,
	}
	agreed80 = append(slices.Clone(agreed72), mcbp.FeatureSubdocReplicaRead, mcbp.FeatureBinaryXattr, mcbp.FeatureAccessDeleted)
)

// publishedCapabilities are the capabilities in the map that a node hands out.
func (w *fakeWorld) publishedCapabilities(t *testing.T, node string) []string {
	t.Helper()
	w.mu.Lock()
	defer w.mu.Unlock()
	var config struct {
		Capabilities []string `json:"bucketCapabilities"`
	}
	require.NoError(t, json.Unmarshal(w.nodes[node].config, &config))
	return config.Capabilities
}

func TestJoiningNodeCanReduceAdvertisedCapabilities(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fc := &fakeCluster{t: t, world: newFakeWorld(4), store: store.NewMemory()}
		for _, n := range fc.world.nodes {
			n.features = agreed80
		}
		fc.world.nodes["n3"].features = agreed72
		fc.open(3)
		defer fc.close()
		require.NoError(t, fc.cluster.CreateBucket(t.Context(), BucketConfig{Name: "orders", VBuckets: 4, NoReplicas: true}))
		assert.Contains(t, fc.world.publishedCapabilities(t, "n0"), "rangeScan")

		fc.addNode()
		run, err := fc.cluster.Rebalance(t.Context(), Request{})
		require.NoError(t, err)
		_, err = run.Wait(t.Context())
		require.NoError(t, err)
		assert.Contains(t, fc.world.publishedCapabilities(t, "n0"), "xattr")
		assert.NotContains(t, fc.world.publishedCapabilities(t, "n0"), "rangeScan")
		assert.Equal(t, fc.world.publishedCapabilities(t, "n0"), fc.world.publishedCapabilities(t, "n3"))
	})
}

// The manager polls the nodes' features, because nodes may be upgraded, and an earlier manager may
// not have stored them.
func TestCapabilitiesAreUpdatedAfterAnUpgrade(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fc := &fakeCluster{t: t, world: newFakeWorld(2), store: store.NewMemory()}
		fc.open(2)
		defer fc.close()
		require.NoError(t, fc.cluster.CreateBucket(t.Context(), BucketConfig{Name: "orders", VBuckets: 4, NoReplicas: true}))
		assert.NotContains(t, fc.world.publishedCapabilities(t, "n0"), "rangeScan")
		fc.world.mu.Lock()
		for _, n := range fc.world.nodes {
			n.features = agreed80
		}
		fc.world.mu.Unlock()
		<-time.After(2 * publish.AnnounceInterval)
		assert.Contains(t, fc.world.publishedCapabilities(t, "n0"), "rangeScan")
	})
}

// A node can serve only the collections that it knows, and streams name them by number.
func TestANodeThatJoinsGetsTheCollectionsBeforeItsFirstStream(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		newest := kv.Manifest{UID: 7, Text: collections.Default(7).Text()}
		fc.world.mu.Lock()
		fc.world.nodes["n0"].manifest = newest
		fc.world.nodes["n1"].manifest = kv.Manifest{UID: 3, Text: collections.Default(3).Text()}
		fc.world.mu.Unlock()
		ops := fc.journal()
		run, err := fc.cluster.Rebalance(t.Context(), request)
		require.NoError(t, err)
		_, err = run.Wait(t.Context())
		require.NoError(t, err)
		for name, node := range fc.world.nodes {
			assert.Equal(t, newest, node.manifest, name)
		}
		var order []string
		for _, op := range ops() {
			if op.Node == "n3" && (op.What == "manifest" || strings.HasPrefix(op.What, "state ")) {
				order = append(order, op.What)
			}
		}
		assert.Equal(t, "manifest", order[0], "it comes first")
	})
}

// Engines do not keep the manifest over a restart. The store does.
func TestCollectionManifestIsResentToRestartedNode(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		_, err := fc.cluster.buckets.Update(t.Context(), "orders", func(d *store.BucketDoc) error {
			d.Collections = collections.Default(9).Text()
			return nil
		})
		require.NoError(t, err)
		<-time.After(2 * publish.AnnounceInterval)
		fc.world.mu.Lock()
		defer fc.world.mu.Unlock()
		for _, name := range []string{"n0", "n1", "n2"} {
			assert.EqualValues(t, 9, fc.world.nodes[name].manifest.UID, name)
		}
	})
}

// A client that first connects to a node without data learns there where its bucket is.
func TestMapIsPublishedToNodesWithoutData(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.world.mu.Lock()
		require.Nil(t, fc.world.nodes["n3"].config)
		fc.world.mu.Unlock()
		<-time.After(2 * publish.AnnounceInterval)
		assert.Equal(t, fc.world.publishedCapabilities(t, "n0"), fc.world.publishedCapabilities(t, "n3"))
		listed := fc.nodeLists()
		revision := regexp.MustCompile(`"rev":\d+`) // a node that already has the list gets no newer revision
		assert.Equal(t, revision.ReplaceAllString(listed["n0"], ""), revision.ReplaceAllString(listed["n3"], ""))
		assert.Empty(t, fc.world.violations)
	})
}
