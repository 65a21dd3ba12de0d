package comparison

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/verify"
)

// pairsWith returns the arguments of [bestCopy] for copies on n0, n1, … whose two documents expire
// after so many minutes.
func pairsWith(expiries ...[2]uint32) (pairs []comparedPair, compare func(verify.Replica) (verify.Result, error)) {
	on := func(node string) verify.Documents {
		return verify.Documents{End: 2, All: func(yield func(verify.Document, error) bool) {
			for i, minutes := range expiries[node[1]-'0'] {
				if !yield(verify.Document{Key: fmt.Sprint("\x08k", i), Seqno: uint64(i + 1), Expiration: 60 * minutes}, nil) {
					return
				}
			}
		}}
	}
	compare = func(r verify.Replica) (verify.Result, error) {
		return verify.Compare(on(r.Active), on(r.Node), verify.Expiries{}, nil)
	}
	for node := 1; node < len(expiries); node++ {
		p := comparedPair{VB: 7, Active: "n0", Node: fmt.Sprint("n", node)}
		p.Result, p.err = compare(p.Replica)
		pairs = append(pairs, p)
	}
	return pairs, compare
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
		"another field": func(p *comparedPair) { p.OtherFields = true },
	} {
		pairs, compare := pairsWith([2]uint32{}, [2]uint32{5})
		doubt(&pairs[0])
		assert.Empty(t, bestCopy(pairs, compare), name)
	}
}

func TestADifferenceShowsBothSides(t *testing.T) {
	pairs, compare := pairsWith([2]uint32{1}, [2]uint32{})
	d := pairs[0].describe("orders", map[uint32]string{8: "shop.carts"}, bestCopy(pairs, compare))
	assert.Equal(t, cluster.DiffersExpiry, d.Kind)
	assert.Contains(t, d.Text, `"k0" in shop.carts expires at 1970-01-01T00:01:00Z on n0 but never expires on n1`)
	assert.Contains(t, d.Consequence, "keep-copy orders n1 --vbuckets 7")
}

func TestTheRightCopyIsNamedHoweverManyExpiriesDiffer(t *testing.T) {
	pairs, compare := pairsWith([2]uint32{}, [2]uint32{5})
	pairs[0].Truncated = true
	assert.Equal(t, "n0", bestCopy(pairs, compare))
}

func TestEarlyExpiriesAreMentionedIfTheRightCopyIsUnknown(t *testing.T) {
	pairs, _ := pairsWith([2]uint32{}, [2]uint32{5})
	d := pairs[0].describe("orders", nil, "")
	assert.Contains(t, d.Consequence, "expire earlier on n1")
	assert.NotContains(t, d.Consequence, "expire earlier on n0")
}
