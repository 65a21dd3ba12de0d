package clusters

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/seeds"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// A model keeps what clients should see, while a cluster goes through a random history. The store
// is copied at some point of that history, and goes back to the copy at its end.

var machines = []string{"n0", "n1", "n2"}

const modelVBuckets = 4

// modelBucket is what clients should see of a bucket. A key begins with the number of its vbucket.
type modelBucket struct {
	quota           int64
	present, erased []string
}

type clusterHistory struct {
	*rewound
	random  *rand.Rand
	folder  string
	agents  clustertest.Agents
	serial  int
	buckets map[string]*modelBucket
	users   []string
	// isOff means that the engine of n2 is stopped.
	isOff bool

	mu sync.Mutex
	// engineUsers has the users that each node's agent has last given its engine.
	engineUsers map[string][]string
}

func newClusterHistory(t *testing.T, seed uint64) *clusterHistory {
	h := &clusterHistory{
		rewound: &rewound{disk: &copyableDisk{entries: map[string]store.Entry{}}},
		random:  rand.New(rand.NewPCG(seed, 0)), folder: t.TempDir(), agents: clustertest.Agents{},
		buckets: map[string]*modelBucket{"orders": {quota: 200 << 20}}, engineUsers: map[string][]string{},
	}
	first := rebalance.BucketConfig{Name: "orders", VBuckets: modelVBuckets, Replicas: 1, QuotaBytes: 200 << 20}
	h.World = clustertest.NewWith(t, 3, 3, first, clustertest.LikeRealEngines(t), func(c *rebalance.Config) {
		for i, node := range c.Nodes {
			c.Nodes[i].Agent = h.startAgent(t, node)
		}
		c.Credentials, c.Store, c.JanitorInterval = kv.Credentials{}, openDisk(t, h.disk), 10*time.Second
		h.config = *c
	})
	h.Ctx = t.Context()
	h.write("orders")
	return h
}

func (h *clusterHistory) startAgent(t *testing.T, node rebalance.Node) string {
	return h.agents.Start(t, node, func(c *rebalance.AgentConfig) {
		c.State = filepath.Join(h.folder, node.Name)
		c.SetUsers = func(_ context.Context, passwords, _ []byte) error {
			var accounts map[string]any
			err := json.Unmarshal(passwords, &accounts)
			h.mu.Lock()
			defer h.mu.Unlock()
			h.engineUsers[node.Name] = slices.Sorted(maps.Keys(accounts))
			return err
		}
	})
}

func (h *clusterHistory) stop(node string) {
	require.NoError(h.T, h.Nodes[node].Stop())
	require.NoError(h.T, h.agents[node].Close(h.Ctx))
}

func (h *clusterHistory) start(node string) {
	h.StartAgain(node)
	h.startAgent(h.T, h.Node(node))
}

func (h *clusterHistory) awaitHealthy() {
	ctx, cancel := context.WithTimeout(h.Ctx, 2*time.Minute)
	defer cancel()
	actortest.Elapse(3 * time.Second) // until the health check has seen any restart
	require.NoError(h.T, h.Cluster.Await(ctx, rebalance.Healthy))
}

// onActives calls f with a connection to the active of each vbucket, unless its engine is stopped.
func (h *clusterHistory) onActives(bucket string, f func(vb uint16, client *kv.Client)) {
	chains, err := h.Cluster.Map(h.Ctx, bucket)
	require.NoError(h.T, err)
	for vb, chain := range chains {
		if h.isOff && chain.Active() == "n2" {
			continue
		}
		at := kv.Endpoint{Addr: h.Node(chain.Active()).Addr, Credentials: clustertest.Admin, Dial: clustertest.Dialer(h.T, "client")}
		client, err := kv.Connect(h.Ctx, at, bucket)
		require.NoError(h.T, err)
		f(uint16(vb), client)
		require.NoError(h.T, client.Close())
	}
}

func (h *clusterHistory) write(bucket string) {
	h.serial++
	h.onActives(bucket, func(vb uint16, client *kv.Client) {
		key := fmt.Sprintf("%d/%d", vb, h.serial)
		_, err := client.Set(h.Ctx, vb, key, nil, 0, 0, 0)
		require.NoError(h.T, err)
		h.buckets[bucket].present = append(h.buckets[bucket].present, key)
	})
	actortest.Elapse(time.Second)
}

// step makes one random change.
func (h *clusterHistory) step() {
	t, name := h.T, []string{"orders", "carts"}[h.random.IntN(2)]
	b, quota := h.buckets[name], int64(201+h.random.IntN(100))<<20
	var err error
	switch choice := h.random.IntN(8); {
	case choice == 0:
		h.toggleUser([]string{"shop", "audit"}[h.random.IntN(2)])
	case h.isOff && (choice == 1 || b == nil):
		t.Log("n2 starts")
		h.StartAgain("n2")
		h.isOff = false
		h.awaitHealthy()
	case b == nil:
		t.Log("create", name)
		require.NoError(t, h.Cluster.CreateBucket(h.Ctx, rebalance.BucketConfig{
			Name: name, VBuckets: modelVBuckets, Replicas: 1, QuotaBytes: quota,
		}))
		h.buckets[name] = &modelBucket{quota: quota}
		h.write(name)
	case !h.isOff && choice == 1:
		t.Log("n2 stops")
		require.NoError(t, h.Nodes["n2"].Stop())
		h.isOff = true
		actortest.Elapse(3 * time.Second)
	case !h.isOff && choice == 2:
		node := machines[h.random.IntN(len(machines))]
		t.Log(node, "reboots")
		h.stop(node)
		h.start(node)
		h.awaitHealthy()
	case choice <= 3:
		t.Log("edit", name)
		_, err = h.Cluster.EditBucket(h.Ctx, name, rebalance.BucketEdit{QuotaBytes: &quota})
		b.quota = quota
	case choice <= 5:
		t.Log("flush", name)
		_, err = h.Cluster.FlushBucket(h.Ctx, name, rebalance.DiscardDocuments())
		require.NoError(t, err)
		b.present, b.erased = nil, append(b.erased, b.present...)
		h.write(name)
	default:
		t.Log("delete", name)
		_, err = h.Cluster.DeleteBucket(h.Ctx, name, rebalance.DiscardDocuments())
		delete(h.buckets, name)
	}
	require.NoError(t, err)
}

func (h *clusterHistory) toggleUser(name string) {
	if i := slices.Index(h.users, name); i >= 0 {
		h.T.Log("remove", name)
		require.NoError(h.T, h.Cluster.RemoveUser(h.Ctx, name))
		h.users = slices.Delete(h.users, i, i+1)
		return
	}
	h.T.Log("add", name)
	user := cluster.NewUser{Name: name, Roles: []cluster.Role{"data_reader:*"}, Password: "the password"}
	require.NoError(h.T, h.Cluster.AddUser(h.Ctx, user))
	h.users = append(h.users, name)
}

// loseStore goes back to the copy of the store, and does what the runbook for a lost store says.
func (h *clusterHistory) loseStore(isRestored, losesPower bool) {
	t := h.T
	t.Logf("the store goes back; restored: %v, power failure: %v", isRestored, losesPower)
	require.NoError(t, h.Cluster.Close(h.Ctx))
	for _, node := range machines {
		if losesPower && (!h.isOff || node != "n2") {
			h.stop(node)
			h.start(node)
		}
	}
	if h.isOff {
		h.StartAgain("n2")
		h.isOff = false
	}
	h.config.Store = openDisk(t, h.disk.copy)
	if isRestored {
		var backup bytes.Buffer
		require.NoError(t, store.Backup(h.Ctx, h.config.Store, &backup))
		h.config.Store = store.NewMemory()
		require.NoError(t, store.Restore(h.Ctx, &backup, h.config.Store))
	}
	h.Cluster = clustertest.Open(t, h.config)
	actortest.Elapse(15 * time.Second)
	status, err := h.Cluster.Status(h.Ctx)
	require.NoError(t, err)
	for _, name := range slices.Sorted(maps.Keys(h.buckets)) {
		if !slices.ContainsFunc(status.Buckets, func(b rebalance.BucketStatus) bool { return b.Name == name && b.Hold == "" }) {
			unmet, err := h.Cluster.Unmet(h.Ctx, rebalance.Healthy)
			require.NoError(t, err)
			require.Contains(t, fmt.Sprint(unmet), "buckets adopt "+name)
			require.NoError(t, h.Cluster.Adopt(h.Ctx, name))
		}
	}
	h.Janitor()
	h.awaitHealthy()
}

// check compares what clients see with the model.
func (h *clusterHistory) check() {
	t := h.T
	status, err := h.Cluster.Status(h.Ctx)
	require.NoError(t, err)
	var names []string
	for _, b := range status.Buckets {
		names = append(names, b.Name)
	}
	require.ElementsMatch(t, slices.Collect(maps.Keys(h.buckets)), names)
	for name, b := range h.buckets {
		h.onActives(name, func(vb uint16, client *kv.Client) {
			for _, key := range slices.Concat(b.present, b.erased) {
				if _, err := client.Get(h.Ctx, vb, key); slices.Contains(b.present, key) && key[:1] == strconv.Itoa(int(vb)) {
					assert.NoError(t, err, "%s in %s", key, name)
				} else {
					assert.ErrorIs(t, err, mcbp.StatusKeyNotFound, "%s in %s", key, name)
				}
			}
			require.NoError(t, client.Stats(h.Ctx, "", func(key, value string) {
				if key == "ep_max_size" {
					assert.Equal(t, strconv.FormatInt(b.quota, 10), value, "the quota of %s", name)
				}
			}))
		})
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, node := range machines {
		assert.ElementsMatch(t, h.users, h.engineUsers[node], "the users of %s", node)
	}
}

func TestClientsSeeNothingGoBackWithTheStore(t *testing.T) {
	long.Only(t)
	const histories, steps = 40, 8
	for seed := seeds.First(); seed < seeds.First()+histories; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			clustertest.InVirtualTime(t, func(t *testing.T) {
				h := newClusterHistory(t, seed)
				copiedAt := h.random.IntN(steps - 1)
				for i := range steps {
					if i == copiedAt {
						t.Log("the store is copied")
						h.copyNow()
					}
					h.step()
				}
				isRestored := h.random.IntN(3) > 0
				h.loseStore(isRestored, h.random.IntN(2) == 0)
				h.check()
			})
		})
	}
}

// Only the agent of n2 has the changes that the store has lost, and it is down while the operator
// makes others.
func TestRecordsThatCannotBeOrderedAreKeptUntilAnOperatorDecides(t *testing.T) {
	long.Only(t)
	clustertest.InVirtualTime(t, func(t *testing.T) {
		h := newClusterHistory(t, 0)
		compact := func(threshold int) {
			edit := rebalance.BucketEdit{Compaction: &cluster.BucketCompaction{Threshold: threshold}}
			_, err := h.Cluster.EditBucket(h.Ctx, "orders", edit)
			require.NoError(t, err)
		}
		leaveOnly := func(up ...string) {
			for _, node := range machines {
				require.NoError(t, h.agents[node].Close(h.Ctx))
			}
			for _, node := range up {
				h.startAgent(t, h.Node(node))
			}
			actortest.Elapse(10 * time.Second)
		}
		h.toggleUser("shop")
		h.copyNow()
		leaveOnly("n2")
		h.toggleUser("lost")
		compact(40)

		require.NoError(t, h.Cluster.Close(h.Ctx))
		leaveOnly("n0", "n1")
		h.config.Store, h.config.Supersede = openDisk(t, h.disk.copy), true
		h.Cluster = clustertest.Open(t, h.config)
		actortest.Elapse(10 * time.Second)
		h.adoptWithoutN2("orders")
		h.users = []string{"shop"}
		h.toggleUser("later")
		compact(60)

		leaveOnly(machines...)
		status, err := h.Cluster.Status(h.Ctx)
		require.NoError(t, err)
		assert.Contains(t, status.Buckets[0].Hold, "the agent of n2")
		assert.Contains(t, status.UsersBehind["n2"], "shearpin users list")
		h.mu.Lock()
		assert.Equal(t, []string{"lost", "shop"}, h.engineUsers["n2"])
		h.mu.Unlock()
		_, err = h.Cluster.FlushBucket(h.Ctx, "orders", rebalance.DiscardDocuments())
		require.ErrorContains(t, err, "shearpin buckets adopt orders")

		require.NoError(t, h.Cluster.Adopt(h.Ctx, "orders"))
		h.toggleUser("shop")
		h.awaitHealthy()
		h.check()
	})
}
