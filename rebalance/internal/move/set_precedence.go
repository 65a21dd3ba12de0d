package move

import (
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// mostPrecedence is how long takeovers may hold up the moves that have yet to switch. Takeovers
// that need longer are stuck, or wait for the network, so they gain nothing from idle nodes.
const mostPrecedence = 250 * time.Millisecond

// precedenceOver is the timer for [mostPrecedence].
var precedenceOver = Timer{Step: cluster.StepTakeover, Kind: Watchdog}

// precedence lets takeovers go before the commands of moves that have yet to switch. On busy nodes,
// a wave of such commands would double the time for which the takeovers' clients wait.
type precedence struct {
	// hasBegun means that the current takeovers have their timer, and isOver that it has fired.
	hasBegun, isOver bool
}

// update notes whether any vbucket is between its takeover and the end of its commit. It returns
// the timer if that has just begun.
func (p *precedence) update(moves map[uint16]*member, l Limits) (timer []Effect) {
	for _, m := range moves {
		if m.pausesClients() || (m.step() == cluster.StepCommit && m.plan.MovesActive()) {
			if !p.hasBegun {
				timer = []Effect{SetTimer{precedenceOver, min(mostPrecedence, l.State/4)}}
			}
			p.hasBegun = true
			return timer
		}
	}
	*p = precedence{}
	return nil
}

// holds reports whether a move's commands have to wait.
func (p *precedence) holds(m *member) bool { return p.hasBegun && !p.isOver && !m.isSwitching() }
