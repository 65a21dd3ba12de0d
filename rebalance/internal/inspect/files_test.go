package inspect

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/compaction"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestAFileThatCannotBeCompactedIsOnlyRebuiltFromACopyThatIsNotInDoubt(t *testing.T) {
	chain, failed := vbmap.Chain{"a", "b"}, errors.New("failed")
	doc := store.BucketDoc{Name: "orders", Map: vbmap.Map{chain, chain, chain, chain, chain}}
	found := findings.Bucket{2: findings.Finding{}.With(chain, findings.Evidence{Readable: map[string]bool{"a": true, "b": false}})}
	warnings := compactionWarnings(doc, found, []compaction.Failure{
		{Node: "a", VB: 0, Err: failed},
		{Node: "a", VB: 1, Err: failed},
		{Node: "a", VB: 2, Err: failed},
		{Node: "a", VB: 3, Err: failed},
		{Node: "b", VB: 3, Err: compaction.ErrNoRoom},
	})
	require.Len(t, warnings, 3)
	assert.Contains(t, warnings[0].Text, "shearpin keep-copy orders b --vbuckets 0-1")
	assert.Regexp(t, "vb 2-3 .* shearpin backup create orders", warnings[1].Text)
	assert.Contains(t, warnings[2].Text, "Make room")
}

func TestAFaultyCopyIsNamedIfItsNodeCannotLoadTheBucket(t *testing.T) {
	found := findings.Bucket{7: {Obsolete: []string{"a", "b"}}}
	warnings := loadWarnings("orders", found, []cluster.NodeStatus{
		{Node: "a", Problem: cluster.NodeWarmupOOM}, {Node: "b"}, {Node: "c", Problem: cluster.NodeWarmupOOM},
	})
	require.Len(t, warnings, 1)
	assert.Equal(t, "a", warnings[0].Node)
	assert.Contains(t, warnings[0].Text, `vb 7 of "orders" were found unreadable`)
}
