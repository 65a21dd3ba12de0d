package inspect

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/verify"
)

// pairsWith returns the results for copies on n0, n1, … whose two documents have these expiries.
func pairsWith(expiries ...[2]uint32) (pairs []comparedPair) {
	version := func(node, i int) verify.Document {
		return verify.Document{Key: fmt.Sprint("\x08k", i), Seqno: 1, Expiration: expiries[node][i]}
	}
	for node := 1; node < len(expiries); node++ {
		p := comparedPair{Replica: verify.Replica{VB: 7, Active: "n0", Node: fmt.Sprint("n", node)}}
		for i := range 2 {
			if version(0, i) != version(node, i) {
				p.Found = append(p.Found, verify.Difference{Active: version(0, i), Replica: version(node, i)})
			}
		}
		pairs = append(pairs, p)
	}
	return pairs
}

func TestACopyIsOnlyCalledRightIfItHasAllTheLatestExpiries(t *testing.T) {
	for expiries, want := range map[[3][2]uint32]string{
		{{0, 0}, {5, 0}, {0, 0}}: "n0",
		{{5, 5}, {0, 0}, {0, 0}}: "n1",
		{{5, 5}, {6, 6}, {7, 6}}: "n2",
		{{5, 5}, {0, 5}, {5, 0}}: "",
		{{5, 5}, {0, 4}, {5, 5}}: "",
	} {
		assert.Equal(t, want, bestCopy(pairsWith(expiries[:]...)), "%v", expiries)
	}
	for name, doubt := range map[string]func(*comparedPair){
		"not compared":  func(p *comparedPair) { p.err = errors.New("cut") },
		"truncated":     func(p *comparedPair) { p.Truncated = true },
		"another field": func(p *comparedPair) { p.Found[0].Replica.Flags++ },
	} {
		pairs := pairsWith([2]uint32{}, [2]uint32{5})
		doubt(&pairs[0])
		assert.Empty(t, bestCopy(pairs), name)
	}
}

func TestADifferenceShowsBothSides(t *testing.T) {
	pairs := pairsWith([2]uint32{60}, [2]uint32{})
	d := pairs[0].describe("orders", map[uint32]string{8: "shop.carts"}, bestCopy(pairs))
	assert.Equal(t, cluster.DiffersExpiry, d.Kind)
	assert.Contains(t, d.Text, `"k0" in shop.carts expires at 1970-01-01T00:01:00Z on n0 but never expires on n1`)
	assert.Contains(t, d.Consequence, "keep-copy orders n1 --vbuckets 7")
}
