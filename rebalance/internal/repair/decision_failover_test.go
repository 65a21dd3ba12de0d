package repair

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
)

// Every state of two survivors is tried, for every chain that the node is in: nothing that a
// survivor has may be lost, nobody may become a second active, and nothing is deleted.
func TestFailoverDecisionExhaustively(t *testing.T) {
	long.Only(t)
	race.Never(t)
	t.Parallel()
	candidates := append(modelCopies(), damagedCopies()...)
	decided := map[string]int{}
	for length := 1; length <= 3; length++ {
		for _, chain := range chainsOf([]string{"F", "B", "C"}, length) {
			for _, b := range candidates {
				for _, c := range candidates {
					for _, unsafe := range []bool{false, true} {
						m := failoverModel{chain: chain, copies: map[string]modelCopy{"B": b, "C": c}, unsafe: unsafe}
						what, err := m.check()
						require.NoErrorf(t, err, "%v with B %v, C %v, unsafe %v", chain, b, c, unsafe)
						decided[what]++
					}
				}
			}
		}
	}
	for _, what := range []string{"untouched", "held", "promoted", "shortened", "lost", "overruled", "half-built"} {
		assert.Positive(t, decided[what], what)
	}
}

// failoverModel is one vbucket during the failover of F.
type failoverModel struct {
	chain  vbmap.Chain
	copies map[string]modelCopy
	unsafe bool
}

func (m failoverModel) check() (what string, err error) {
	c := FailoverCase{
		AllowUnsafe: m.unsafe,
		Chain:       m.chain, Servers: []string{"F", "B", "C"}, FailedOver: []string{"F"}, Copies: map[string]Copy{},
	}
	actives := 0
	for node, kept := range m.copies {
		c.Copies[node] = kept.Copy
		if kept.State == mcbp.VBucketActive {
			actives++
		}
	}
	d := DecideFailover(c)
	for _, a := range d.Actions {
		if a.State == mcbp.VBucketMissing || (m.copies[a.Node].State == mcbp.VBucketMissing && a.State == mcbp.VBucketActive) {
			return "", fmt.Errorf("%v on %s", a.State, a.Node)
		}
	}
	switch {
	case !m.chain.Contains("F"):
		if d.Hold.Why != NotConcerned {
			return "", errors.New("touched")
		}
		return "untouched", nil
	case d.Hold != nil:
		if !d.Chain.Equal(m.chain) || len(d.Actions)+len(d.Streams) > 0 {
			return "", errors.New("held and changed")
		}
		return "held", nil
	case d.Chain.Contains("F") || len(d.Chain) != len(m.chain):
		return "", fmt.Errorf("chain %v", d.Chain)
	case d.Lost:
		if !m.unsafe || len(d.Chain.Members()) > 0 {
			return "", errors.New("lost without need")
		}
		return "lost", nil
	case d.HalfBuilt:
		if !m.unsafe || m.copies["B"].hasData() || m.copies["C"].hasData() {
			return "", errors.New("half-built without need")
		}
		return "half-built", nil
	case d.Again && actives == 1:
		return "stands down", nil // the janitor's rule, which is tried elsewhere
	case actives > 1:
		return "several actives", nil // the janitor's rule, which is tried elsewhere
	}
	return m.checkActive(d, actives)
}

// checkActive checks which node serves from now on.
func (m failoverModel) checkActive(d FailoverDecision, actives int) (what string, err error) {
	serving := d.Chain.Active()
	before := m.copies[serving]
	if before.State == mcbp.VBucketMissing {
		return "", fmt.Errorf("%s has no copy and becomes active", serving)
	}
	for node, kept := range m.copies {
		switch {
		case node == serving:
		case kept.State == mcbp.VBucketActive:
			return "", fmt.Errorf("%s is active too", node)
		case actives > 0: // the existing active stays, as in a janitor run
		case kept.counting()&^before.writes != 0 && (!d.Overruled || d.Chain.Contains(node)):
			return "", fmt.Errorf("%s has what %s lacks", node, serving)
		}
	}
	switch {
	case d.Overruled:
		return "overruled", nil
	case d.Promoted:
		return "promoted", nil
	}
	return "shortened", nil
}
