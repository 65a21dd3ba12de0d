package findings

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestARefusalOnlyAsksForOneNodeIfAllVBucketsHaveTheSameNodes(t *testing.T) {
	doc := store.BucketDoc{Name: "orders", Map: vbmap.Map{{"a", "b"}, {"b", "a"}, {"c", "d"}}}
	found := Bucket{}
	for vb, chain := range doc.Map {
		found[uint16(vb)] = Finding{}.With(chain, parseEvidence(chain.Active(), []string{chain[1] + "=differs"}))
	}
	require.ErrorContains(t, found.Refusal(doc, []uint16{0, 1}),
		"first run shearpin verify orders --documents --vbuckets 0-1, and then shearpin keep-copy orders NODE --vbuckets 0-1")

	err := found.Refusal(doc, []uint16{0, 1, 2})
	require.ErrorIs(t, err, cluster.ErrCopiesInDoubt)
	require.ErrorContains(t, err, "first follow the advice of shearpin status")
}

func TestALossIsOnlyAvoidableIfTheGoodCopyIsInSync(t *testing.T) {
	chains := vbmap.Map{{"a", "b"}}
	found := Bucket{0: Finding{}.With(chains[0], parseEvidence("a", []string{"a=unreadable", "b=readable"}))}
	for kind, isRefused := range map[cluster.DifferenceKind]bool{cluster.DiffersUnreadable: true, cluster.DiffersBehind: false} {
		report := &cluster.VerifyReport{Differences: []cluster.ReplicaDifference{{Active: "a", Replica: "b", Kind: kind}}}
		_, err := found.Avoidable(chains, "a", []uint16{0}, report)
		require.Equal(t, isRefused, err != nil, kind)
	}
}

func TestAComparisonOfKeysDoesNotClearAnEarlyExpiry(t *testing.T) {
	chain := vbmap.Chain{"a", "b"}
	expiries := Evidence{Readable: map[string]bool{"a": true, "b": true}, Differing: map[string]int{"b": 1}, Kind: cluster.DiffersExpiry}
	expiries.ExpiresEarly("a", 100)
	keys := Evidence{Readable: map[string]bool{"a": false, "b": true}, Differing: map[string]int{"b": 1}, Kind: cluster.DiffersDocuments}
	require.EqualValues(t, 100, Finding{}.With(chain, expiries).With(chain, keys).Copies["a"].Expires)
}
