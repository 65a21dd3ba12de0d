package rebalance

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
)

// withTwoNodes runs a test on a new cluster without buckets.
func withTwoNodes(t *testing.T, test func(t *testing.T, fc *fakeCluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		fc := &fakeCluster{t: t, world: newFakeWorld(3), store: store.NewMemory()}
		fc.open(2)
		defer fc.close()
		test(t, fc)
	})
}

// forbidden are texts that no name may have.
var forbidden = []string{strings.Repeat("x", 1025), "a\nState idle", "a\x1b[2J", "a\u202eb", "a\xff"}

func TestNoSettingOfANewBucketCanAddAParameterToTheEngine(t *testing.T) {
	withTwoNodes(t, func(t *testing.T, fc *fakeCluster) {
		const smuggled = "x;max_item_size=1234"
		usual := BucketConfig{Name: "orders", VBuckets: 4, NoReplicas: true}
		for _, s := range settings.Table(usual.Kind) {
			bucket := usual
			s.Set(&bucket, smuggled)
			if strings.Contains(nodes.EngineConfig(bucket), "max_item_size") { // numbers can't hold it
				assert.ErrorIs(t, fc.cluster.CreateBucket(t.Context(), bucket), ErrInvalidSetting, s.Name)
			}
		}
		assert.ErrorIs(t, fc.cluster.CreateBucket(t.Context(), BucketConfig{Name: smuggled}), ErrInvalidSetting)
		for _, directory := range append([]string{smuggled, `a\b`, " a"}, forbidden...) {
			usual.Directory = directory
			assert.ErrorIsf(t, fc.cluster.CreateBucket(t.Context(), usual), ErrInvalidSetting, "%q", directory)
		}
		assert.False(t, fc.world.nodes["n0"].exists, "no node is asked")

		usual.Directory = "/srv/my disk/größe=2"
		require.NoError(t, fc.cluster.CreateBucket(t.Context(), usual))
	})
}

func TestNewTextsOfNodesAreShortAndPrintable(t *testing.T) {
	withTwoNodes(t, func(t *testing.T, fc *fakeCluster) {
		for _, text := range forbidden {
			addr := "h" + strings.ReplaceAll(text, "[", "") + ":1"
			for _, node := range []Node{
				{Name: text, Addr: "n2:1"},
				{Name: "n2", Addr: addr},
				{Name: "n2", Addr: "n2:1", Group: text},
				{Name: "n2", Addr: "n2:1", Agent: addr},
				{Name: "n2", Addr: "n2:1", External: addr},
			} {
				err := fc.cluster.AddNode(t.Context(), node)
				require.ErrorIsf(t, err, ErrInvalidSetting, "%#v", node)
				assert.Regexp(t, `^[ -~]{1,200}$`, err.Error())
				_, err = fc.cluster.Reconcile(t.Context(), []Node{node})
				require.ErrorIsf(t, err, ErrInvalidSetting, "%#v", node)
			}
			assert.ErrorIs(t, fc.cluster.EditNode(t.Context(), "n0", NodeEdit{Group: &text}), ErrInvalidSetting)
		}
	})
}

func TestNewNameOfAClusterIsShortAndPrintable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, name := range forbidden {
			config, err := settings.Check(Config{Name: name, Store: store.NewMemory(), Nodes: []Node{fakeNodeNamed(0)}})
			require.NoError(t, err)
			buckets, err := store.NewBuckets(t.Context(), config.Store)
			require.NoError(t, err)
			_, err = newCluster(config, derived{}, buckets, newFakeWorld(1).network).start(t.Context())
			assert.ErrorContains(t, err, "a cluster's name must")
		}
	})
}

func TestStoredTextsOfNodesStillOpen(t *testing.T) {
	withTwoNodes(t, func(t *testing.T, fc *fakeCluster) {
		old := fakeNodeNamed(0)
		old.Group = strings.Repeat("rack ", 100)
		require.NoError(t, fc.cluster.members.Change(t.Context(), func(doc *catalog.ClusterDocument) error {
			doc.Members[0].Node = old
			return nil
		}))
		require.NoError(t, fc.reopen(old, fakeNodeNamed(1)))
		require.NoError(t, fc.cluster.EditNode(t.Context(), "n0", NodeEdit{Weight: new(2)}))

		old.Group += "2"
		require.ErrorContains(t, fc.reopen(old, fakeNodeNamed(1)), "a node's group must have at most 255 bytes")
		require.NoError(t, fc.reopen(fakeNodeNamed(1)))
	})
}

func TestLongReasonIsCutOff(t *testing.T) {
	withTwoNodes(t, func(t *testing.T, fc *fakeCluster) {
		window, err := fc.cluster.StartMaintenance(t.Context(), time.Hour, "a"+strings.Repeat("ä", 1<<20))
		require.NoError(t, err)
		assert.Equal(t, "a"+strings.Repeat("ä", 499)+"…", window.Reason)
	})
}
