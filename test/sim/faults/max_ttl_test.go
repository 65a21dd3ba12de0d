//go:build long

package faults

import (
	"encoding/binary"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/memnet"
)

// ttlCluster has one bucket, whose limits a test edits.
type ttlCluster struct {
	*world
	// expiries has the expiry that each document got when it was written.
	expiries map[ttlDocument]uint32
}

type ttlDocument struct {
	vb  uint16
	key string // with the collection's ID
}

// withTTLCluster runs a test on three nodes and a spare. kind is appended to the declaration of
// the bucket.
func withTTLCluster(t *testing.T, kind string, test func(t *testing.T, c *ttlCluster)) {
	t.Parallel()
	inTime(t, func(t *testing.T) {
		w := newWorld(t, shape{nodes: 4, spares: 1, replicas: 1, agents: true, declared: []string{firstBucket + kind}}, 1, new(counts))
		c := &ttlCluster{world: w, expiries: map[ttlDocument]uint32{}}
		c.restartManager()
		test(t, c)
	})
}

func (c *ttlCluster) restartManager() {
	c.stopManager()
	lease := leased{c.store, make(chan struct{}), new(atomic.Bool)}
	manager, err := rebalance.Open(c.t.Context(), rebalance.Config{
		Dial: c.dialer(managerHost), LookupHost: c.resolver(managerHost), Store: lease, Log: c.log, Seed: 1, Credentials: credentials(),
		Management: rebalance.Management{Listener: c.net.Listen(managerHost + ":8091")},
	})
	require.NoError(c.t, err)
	c.manager = manager
	c.endLease = func() { close(lease.lost) }
	c.awaitHealth()
}

func (c *ttlCluster) awaitHealth() {
	c.t.Helper()
	require.True(c.t, within(2*time.Minute, func() bool { return healthy(c.status()) }), "the cluster is not healthy")
}

// manage sends a request about the default scope's collections, as an SDK would.
func (c *ttlCluster) manage(method, path, form string) error {
	url := "http://" + c.manager.ManagementAddr() + "/pools/default/buckets/" + firstBucket + "/scopes/_default/collections" + path
	request, err := http.NewRequestWithContext(c.t.Context(), method, url, strings.NewReader(form))
	require.NoError(c.t, err)
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	request.SetBasicAuth(credentials().User, credentials().Password)
	response, err := (&http.Transport{DialContext: c.net.Dialer(memnet.Observer), DisableKeepAlives: true}).RoundTrip(request)
	require.NoError(c.t, err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	require.NoError(c.t, err)
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%d %s", response.StatusCode, body)
	}
	return nil
}

// Clients write the limit of a collection like this.
const inheritedTTL, exemptTTL = 0, -1

// cartsID is the ID of the collection "carts".
const cartsID = 8

func (c *ttlCluster) createCarts(seconds int) {
	require.NoError(c.t, c.manage(http.MethodPost, "", fmt.Sprint("name=carts&maxTTL=", seconds)))
}

func (c *ttlCluster) limitCollection(name string, seconds int) error {
	return c.manage(http.MethodPatch, "/"+name, fmt.Sprint("maxTTL=", seconds))
}

func (c *ttlCluster) limitBucket(limit rebalance.Lifetime) error {
	_, err := c.manager.EditBucket(c.t.Context(), firstBucket,
		rebalance.BucketEdit{MaxTTL: limit, Confirm: true})
	return err
}

func (c *ttlCluster) connect(node string) *kv.Client {
	engine, err := kv.Connect(c.t.Context(), kv.Endpoint{
		Node: node, Addr: c.machines[node].addr(), Dial: c.net.Dialer(memnet.Observer), Credentials: credentials(),
	}, firstBucket)
	require.NoError(c.t, err)
	return engine
}

// send sends a request to the active, on a connection that supports collections.
func (c *ttlCluster) send(d ttlDocument, op mcbp.Opcode, extras []byte) (answer mcbp.Frame) {
	engine := c.connect(c.activeOf(vbucket{firstBucket, d.vb}))
	defer engine.Close()
	for _, request := range []mcbp.Packet{
		{Opcode: mcbp.OpHello, Value: binary.BigEndian.AppendUint16(nil, uint16(mcbp.FeatureCollections))},
		{Opcode: op, VBucket: d.vb, Key: []byte(d.key), Extras: extras},
	} {
		var err error
		answer, err = engine.Do(c.t.Context(), &request)
		require.NoError(c.t, err)
		require.Equal(c.t, mcbp.StatusSuccess, answer.Status(), request.Opcode)
	}
	return answer
}

func (c *ttlCluster) expiryOf(d ttlDocument) uint32 {
	return binary.BigEndian.Uint32(c.send(d, mcbp.OpGetMeta, nil).Extras()[8:])
}

// writeDocuments writes documents without an expiry to each vbucket whose active isn't frozen.
func (c *ttlCluster) writeDocuments(collection uint32) {
	for _, at := range vbucketsOf(firstBucket) {
		for i := 0; i < 3 && !c.machines[c.activeOf(at)].frozen; i++ {
			d := ttlDocument{at.vb, fmt.Sprint(string(mcbp.AppendCollectionID(nil, collection)), "key-", len(c.expiries))}
			c.send(d, mcbp.OpSet, make([]byte, 8))
			c.expiries[d] = c.expiryOf(d)
		}
	}
}

// changedExpiries counts the documents whose expiry has changed by more than clocks differ.
func (c *ttlCluster) changedExpiries() (changed int) {
	for d, written := range c.expiries {
		if now := c.expiryOf(d); max(now, written)-min(now, written) > 5 {
			changed++
		}
	}
	return changed
}

func (c *ttlCluster) completes(run *rebalance.Run, err error) {
	c.t.Helper()
	require.NoError(c.t, err)
	report, err := run.Wait(c.t.Context())
	require.NoError(c.t, err)
	require.NoError(c.t, report.Err)
}

// replacement adds the spare, and returns a request to move all copies to it and to n2.
func (c *ttlCluster) replacement() rebalance.Request {
	elapse(2 * time.Second) // so that the moves read from disk
	require.NoError(c.t, c.manager.AddNode(c.t.Context(), c.node("n3")))
	return rebalance.Request{Keep: []string{"n2", "n3"}}
}

func (c *ttlCluster) warnings() string { return strings.Join(c.status().Buckets[0].Limits, "\n") }

func TestNewCopiesDoNotApplyACollectionsOldLimit(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		kind   string
		bucket rebalance.Lifetime
		limits []int // documents are written under each
	}{
		"raised twice":            {"", "none", []int{1000, 2000, 3000}},
		"raised twice, ephemeral": {":ephemeral", "none", []int{1000, 2000, 3000}},
		"raised twice, files":     {":files", "none", []int{1000, 2000, 3000}},
		"raised and lowered":      {"", "none", []int{1000, 3000, 2000}},
		"exempted":                {"", "1000s", []int{inheritedTTL, exemptTTL}},
		"never changed":           {"", "none", []int{1000}},
	} {
		t.Run(name, func(t *testing.T) {
			withTTLCluster(t, test.kind, func(t *testing.T, c *ttlCluster) {
				c.createCarts(test.limits[0])
				c.writeDocuments(cartsID)
				for _, limit := range test.limits[1:] {
					require.NoError(t, c.limitCollection("carts", limit))
					c.writeDocuments(cartsID)
				}
				require.NoError(t, c.limitBucket(test.bucket))
				c.completes(c.manager.Rebalance(t.Context(), c.replacement()))
				c.completes(c.manager.GracefulFailover(t.Context(), []string{"n2"}))
				assert.Zero(t, c.changedExpiries(), "of %d", len(c.expiries))

				engine := c.connect("n3")
				defer engine.Close()
				stats := map[string]string{}
				require.NoError(t, engine.Stats(t.Context(), "collections-details 0", func(key, value string) { stats[key] = value }))
				assert.Equal(t, fmt.Sprint(max(0, test.limits[len(test.limits)-1])), stats["vb_0:0x8:maxTTL"], "the new copy's limit")
			})
		})
	}
}

func TestBucketsLimitIsNotRaisedWhileAServerIsStalled(t *testing.T) {
	withTTLCluster(t, "", func(t *testing.T, c *ttlCluster) {
		require.NoError(t, c.limitBucket("1000s"))
		chain := c.chainOf(vbucket{firstBucket, 0})
		c.freeze(c.machines[chain[1]], true)
		assert.ErrorContains(t, c.limitBucket("none"), chain[1])
		c.writeDocuments(0)
		c.freeze(c.machines[chain[1]], false)
		c.awaitHealth()
		require.NoError(t, c.limitBucket("none"))
		c.writeDocuments(0)
		c.completes(c.manager.GracefulFailover(t.Context(), []string{chain.Active()}))
		assert.Zero(t, c.changedExpiries(), "of %d", len(c.expiries))
	})
}

func TestFailedOverNodeDoesNotBlockARaiseAndGetsItOnReturn(t *testing.T) {
	withTTLCluster(t, "", func(t *testing.T, c *ttlCluster) {
		require.NoError(t, c.limitBucket("1000s"))
		c.completes(c.manager.GracefulFailover(t.Context(), []string{"n0"}))
		c.freeze(c.machines["n0"], true)
		require.NoError(t, c.limitBucket("none"))
		c.writeDocuments(0)
		c.freeze(c.machines["n0"], false)
		require.NoError(t, c.manager.AddBack(t.Context(), "n0"))
		c.completes(c.manager.Rebalance(t.Context(), rebalance.Request{}))
		assert.Zero(t, c.changedExpiries())
	})
}

// A failed-over node's old streams can outlast a partition, and then deliver what it has missed.
func TestCopiesThatMayHaveReplicatedUnderAnOldLimitAreRebuilt(t *testing.T) {
	withTTLCluster(t, "", func(t *testing.T, c *ttlCluster) {
		require.NoError(t, c.limitBucket("1000s"))
		for _, step := range []string{"wait 3s", "cut n0", "wait 6s", "shearpin failover n0"} {
			c.step(step)
		}
		require.NoError(t, c.limitBucket("none"))
		c.writeDocuments(0)
		for _, step := range []string{"join n0", "wait 2s", "shearpin add-back n0 --discard-diverged", "shearpin rebalance"} {
			c.step(step)
		}
		c.completes(c.manager.Rebalance(t.Context(), rebalance.Request{Keep: []string{"n0"}}))
		assert.Zero(t, c.changedExpiries(), "of %d", len(c.expiries))
	})
}

func TestRaisingALimitWarnsOfExpiriesThatCopiesHaveApplied(t *testing.T) {
	withTTLCluster(t, "", func(t *testing.T, c *ttlCluster) {
		c.writeDocuments(0)
		require.NoError(t, c.limitBucket("1000s"))
		c.completes(c.manager.Rebalance(t.Context(), c.replacement()))
		assert.Empty(t, c.warnings())
		change, err := c.manager.EditBucket(t.Context(), firstBucket,
			rebalance.BucketEdit{MaxTTL: "none"})
		require.NoError(t, err)
		assert.Contains(t, strings.Join(change.Limits, "\n"), "written or copied before then")
		c.restartManager()
		assert.Contains(t, c.warnings(), "written or copied before then")
		assert.NotZero(t, c.changedExpiries(), "the warning is needless")
	})
}

func TestNoCopyMissesTwoEditsOfALimit(t *testing.T) {
	withTTLCluster(t, "", func(t *testing.T, c *ttlCluster) {
		c.createCarts(1000)
		elapse(2 * time.Second)
		chain := c.chainOf(vbucket{firstBucket, 0})
		c.step("hang " + chain[1])
		require.NoError(t, c.limitCollection("carts", 2000))
		assert.Contains(t, c.warnings(), "written or copied before then")
		c.writeDocuments(cartsID)
		assert.Regexp(t, "^503 .* on "+chain[1], c.limitCollection("carts", 3000))
		assert.ErrorContains(t, c.limitBucket("500s"), " on "+chain[1])
		require.NoError(t, c.manage(http.MethodPost, "", "name=other&maxTTL=5"), "other edits don't wait")

		for _, step := range []string{"stop ", "kill-agent ", "unhang ", "start ", "start-agent "} {
			c.step(step + chain[1])
		}
		require.True(t, within(time.Minute, func() bool { return c.limitCollection("carts", 3000) == nil }))
		c.awaitHealth()
		c.completes(c.manager.GracefulFailover(t.Context(), []string{chain.Active()}))
		assert.Zero(t, c.changedExpiries(), "of %d", len(c.expiries))
	})
}

func TestDefaultCollectionCannotBeMadeToOutliveTheBucketsLimit(t *testing.T) {
	withTTLCluster(t, "", func(t *testing.T, c *ttlCluster) {
		require.NoError(t, c.limitBucket("1000s"))
		assert.Regexp(t, "^400 .*default collection", c.limitCollection("_default", exemptTTL))
		assert.Regexp(t, "^400 .*default collection", c.limitCollection("_default", 1001))
		require.NoError(t, c.limitCollection("_default", 1000))
		assert.ErrorIs(t, c.limitBucket("999s"), rebalance.ErrInvalidSetting)
		require.NoError(t, c.limitBucket("none"))
		require.NoError(t, c.limitCollection("_default", exemptTTL))
		assert.ErrorIs(t, c.limitBucket("30d"), rebalance.ErrInvalidSetting)
	})
}

// exemptDefaultCollection exempts documents from the bucket's limit without asking the manager.
func (c *ttlCluster) exemptDefaultCollection() {
	c.writeDocuments(0)
	require.NoError(c.t, c.limitBucket("1000s"))
	engine := c.connect("n0")
	defer engine.Close()
	require.NoError(c.t, engine.SetManifest(c.t.Context(), kv.Manifest{
		Text: []byte(`{"uid":"1","scopes":[{"name":"_default","uid":"0","collections":[{"name":"_default","uid":"0","maxTTL":0}]}]}`),
	}))
	c.createCarts(inheritedTTL)
	assert.Contains(c.t, c.warnings(), "shearpin buckets edit orders --max-ttl none")
}

func TestRebalanceNeedsConsentIfTheDefaultCollectionOutlivesTheBucketsLimit(t *testing.T) {
	t.Parallel()
	for _, consents := range []bool{true, false} {
		t.Run(fmt.Sprint(consents), func(t *testing.T) {
			withTTLCluster(t, "", func(t *testing.T, c *ttlCluster) {
				c.exemptDefaultCollection()
				request := c.replacement()
				_, err := c.manager.Rebalance(t.Context(), request)
				require.ErrorIs(t, err, rebalance.ErrExpiryNotConfirmed)
				request.AllowExpiry = consents
				if !consents {
					require.NoError(t, c.limitBucket("none"))
				}
				c.completes(c.manager.Rebalance(t.Context(), request))
				assert.Equal(t, consents, c.changedExpiries() > 0)
			})
		})
	}
}

func TestHealingKeepsActivesIfTheDefaultCollectionOutlivesTheBucketsLimit(t *testing.T) {
	t.Parallel()
	for name, failsOver := range map[string]bool{"return": true, "failback": false} {
		t.Run(name, func(t *testing.T) {
			withTTLCluster(t, ":ephemeral", func(t *testing.T, c *ttlCluster) {
				c.exemptDefaultCollection()
				c.automate([]string{"after_s=10", "add_back_after_s=3"})
				elapse(5 * time.Second)
				c.stopEngine(c.machines["n0"])
				if failsOver {
					require.True(t, within(time.Minute, func() bool { return len(c.serversOf(firstBucket)) == 2 }))
				}
				c.startEngine(c.machines["n0"])
				elapse(30 * time.Second)
				c.awaitHealth()
				assert.Contains(t, c.serversOf(firstBucket), "n0")
				assert.Zero(t, c.changedExpiries(), "of %d", len(c.expiries))
				reports, err := c.manager.Reports(t.Context())
				require.NoError(t, err)
				assert.LessOrEqual(t, len(reports), 2, "the manager keeps trying")
			})
		})
	}
}

func TestLimitEditWaitsForTheCopiesOfARunningRebalance(t *testing.T) {
	t.Parallel()
	for kind, obstacle := range map[string]string{"": " on n3 has not caught up", ":files": "copying files"} {
		t.Run(firstBucket+kind, func(t *testing.T) {
			withTTLCluster(t, kind, func(t *testing.T, c *ttlCluster) {
				c.createCarts(1000)
				request := c.replacement()
				c.step("hang n3")
				run, err := c.manager.Rebalance(t.Context(), request)
				require.True(t, within(20*time.Second, func() bool {
					progress := c.status().Progress
					return progress != nil && len(progress.InFlight) > 0
				}))
				elapse(2 * time.Second)
				assert.ErrorContains(t, c.limitCollection("carts", 2000), obstacle)
				c.step("unhang n3")
				c.completes(run, err)
				require.NoError(t, c.limitCollection("carts", 2000))
			})
		})
	}
}

func TestKeepingTheActiveRepairsAReplicaWithShortenedExpiries(t *testing.T) {
	withTTLCluster(t, "", func(t *testing.T, c *ttlCluster) {
		at := vbucket{firstBucket, 0}
		chain := c.chainOf(at)
		rebuildUnder := func(limit rebalance.Lifetime) (active, replica documents) {
			require.NoError(t, c.limitBucket(limit))
			c.awaitHealth()
			choice := rebalance.CopyChoice{Node: chain.Active(), VBuckets: []uint16{at.vb}, Confirm: true}
			c.completes(c.manager.KeepCopy(t.Context(), firstBucket, choice))
			copies, err := c.readCopies(firstBucket)
			require.NoError(t, err)
			return copies[at][chain[0]], copies[at][chain[1]]
		}
		c.writeDocuments(0)
		original, damaged := rebuildUnder("1000s")
		require.NotEqual(t, original, damaged)
		active, repaired := rebuildUnder("none")
		assert.Equal(t, original, active)
		assert.Equal(t, original, repaired)
	})
}

func TestACollectionCannotReturnToTheLimitOfItsCreation(t *testing.T) {
	withTTLCluster(t, "", func(t *testing.T, c *ttlCluster) {
		c.createCarts(1000)
		require.NoError(t, c.limitCollection("carts", exemptTTL))
		c.restartManager()
		require.Regexp(t, "^400 .*such as 1001", c.limitCollection("carts", 1000))
		for _, limit := range []int{1001, exemptTTL, 1001} {
			require.NoError(t, c.limitCollection("carts", limit))
		}

		_, err := c.manager.FlushBucket(t.Context(), firstBucket, rebalance.DiscardDocuments())
		require.NoError(t, err)
		c.awaitHealth()
		require.NoError(t, c.limitCollection("carts", exemptTTL))
		c.writeDocuments(cartsID)
		require.Regexp(t, "^400 .*such as 1002", c.limitCollection("carts", 1001), "the flush has created it again")
		require.NoError(t, c.limitCollection("carts", 1002))
		c.completes(c.manager.Rebalance(t.Context(), c.replacement()))
		assert.Zero(t, c.changedExpiries(), "of %d", len(c.expiries))
	})
}

func TestLimitEditsDoNotWaitForThoseOfOtherCollections(t *testing.T) {
	withTTLCluster(t, "", func(t *testing.T, c *ttlCluster) {
		c.step("hang n1")
		for i, limit := range []int{2000, 500, exemptTTL} {
			require.NoError(t, c.manage(http.MethodPost, "", fmt.Sprint("maxTTL=1000&name=c", i)))
			require.NoError(t, c.limitCollection(fmt.Sprint("c", i), limit))
		}
		c.step("unhang n1")
	})
}

func TestLimitsCanBeLoweredWhileANodeThatHadTheLastRaiseIsDown(t *testing.T) {
	withTTLCluster(t, "", func(t *testing.T, c *ttlCluster) {
		c.createCarts(1000)
		require.NoError(t, c.limitCollection("carts", 4000))
		c.writeDocuments(cartsID)
		elapse(3 * time.Second)
		c.restartManager()
		c.step("stop n1")
		require.NoError(t, c.limitBucket("1500s"))
		require.NoError(t, c.limitCollection("carts", 3000))
		require.NoError(t, c.limitCollection("carts", 2000))
		assert.Regexp(t, "^503 .*n1", c.limitCollection("carts", 5000))
		c.step("start n1")
		c.awaitHealth()
		c.completes(c.manager.Rebalance(t.Context(), rebalance.Request{Keep: []string{"n1"}}))
		assert.Zero(t, c.changedExpiries(), "of %d", len(c.expiries))
	})
}
