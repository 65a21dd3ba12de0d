package findings

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestOnlyAComparisonWithTheRightTimeClearsASlowClock(t *testing.T) {
	chain, found := vbmap.Chain{"a", "b", "c"}, Bucket{}
	found.Suspect(store.BucketDoc{Servers: chain, Map: vbmap.Map{chain}}, "b")
	f, toB := found[0], vbmap.Chain{"b", "a", "c"}
	assert.True(t, f.Allows(chain, vbmap.Chain{"c", "a", "b"}), "other replicas may take over")
	assert.False(t, f.With(chain, parseEvidence("a", []string{"c=equal"})).Allows(chain, toB))

	equal := parseEvidence("a", []string{"b=equal"})
	assert.True(t, f.With(chain, equal).Allows(chain, toB))
	equal.WrongClocks = []string{"b"}
	assert.False(t, f.With(chain, equal).Allows(chain, toB))
}

func TestAnOldCopyWithASlowClockIsKeptIfTheActiveIsUnreadable(t *testing.T) {
	chain := vbmap.Chain{"a", ""}
	f := Finding{SlowClocks: []string{"b"}}.With(chain, parseEvidence("a", []string{"a=unreadable"}))
	assert.True(t, f.WithOldCopies(chain, []string{"b"}).Protects("b", chain))
}
