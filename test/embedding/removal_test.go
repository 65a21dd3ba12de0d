package embedding

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance"
)

// Only the agents have a folder for diverged changes.
func TestRemovingANodeSavesItsDivergedChangesFirst(t *testing.T) {
	for name, addsBack := range map[string]bool{"failed over": false, "added back": true} {
		t.Run(name, func(t *testing.T) {
			withProgram(t, func(t *testing.T, p *program) {
				p.diverge()
				actortest.Elapse(10 * time.Second)
				if addsBack {
					require.NoError(t, p.manager.AddBack(p.ctx, "c"))
				}
				if err := p.manager.RemoveNode(p.ctx, "c"); p.agents {
					require.NoError(t, err)
					assert.NotEmpty(t, p.status().Saved)
				} else {
					require.ErrorIs(t, err, rebalance.ErrLossNotAllowed)
				}
			})
		})
	}
}

func TestRemovingANodeThatIsDownNeedsConsent(t *testing.T) {
	withProgram(t, func(t *testing.T, p *program) {
		p.diverge()
		p.stop(p.machines["c"])
		actortest.Elapse(10 * time.Second)
		require.ErrorIs(t, p.manager.RemoveNode(p.ctx, "c"), rebalance.ErrLossNotAllowed)
		require.NoError(t, p.manager.RemoveNodeWith(p.ctx, "c", rebalance.Removal{AllowLoss: true}))
	})
}
