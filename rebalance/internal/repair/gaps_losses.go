package repair

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Losses are dropped when they are too old, and the oldest ones when there are too many.
const (
	keptLosses  = 16
	lossKeptFor = 7 * 24 * time.Hour
)

// lose records a loss. It replaces the earlier losses of the vbucket that it includes.
func (g *Gaps) lose(now, since time.Time, vb uint16) {
	for i, before := range g.Losses {
		if !since.After(before.Since) {
			g.Losses[i].VBuckets = slices.DeleteFunc(before.VBuckets, func(known uint16) bool { return known == vb })
		}
	}
	g.Losses = addLoss(g.Losses, cluster.PossibleLoss{Since: since, Found: now}, vb)
	g.Losses = slices.DeleteFunc(g.Losses, func(l cluster.PossibleLoss) bool { return len(l.VBuckets) == 0 || now.Sub(l.Found) > lossKeptFor })
	g.Losses = g.Losses[max(0, len(g.Losses)-keptLosses):]
}

// losses returns a deep copy of the losses.
func (g *Gaps) losses() []cluster.PossibleLoss {
	losses := slices.Clone(g.Losses)
	for i := range losses {
		losses[i].VBuckets = slices.Clone(losses[i].VBuckets)
	}
	return losses
}

// addLoss adds a vbucket to the loss that is like another, which it appends if there is none. Vbuckets must be added in order.
func addLoss(losses []cluster.PossibleLoss, like cluster.PossibleLoss, vb uint16) []cluster.PossibleLoss {
	i := slices.IndexFunc(losses, func(l cluster.PossibleLoss) bool {
		return l.Since.Equal(like.Since) && l.Found.Equal(like.Found) && l.InSync == like.InSync
	})
	if i < 0 {
		i, losses = len(losses), append(losses, like)
	}
	losses[i].VBuckets = append(losses[i].VBuckets, vb)
	return losses
}

// without returns what may be lost if nodes are given up although other copies are left, because each of these may lack
// something. It skips vbuckets with a copy on another node that is down: that copy may have everything.
func (g *Gaps) without(nodes []string, chains vbmap.Map, up func(node string) bool) (losses []cluster.PossibleLoss) {
	for i, chain := range chains {
		vb, left := uint16(i), lists.Exclude(chain, nodes...)
		if loss := g.inherited.widen(g.lackedBy(vb, chain, left, up), vb, chain, left); loss != nil {
			losses = addLoss(losses, *loss, vb)
		}
	}
	return losses
}

// lackedBy is [lacks] for the cases in which a failover would choose among the copies in left.
func (g *Gaps) lackedBy(vb uint16, chain vbmap.Chain, left []string, up func(node string) bool) *cluster.PossibleLoss {
	gaps := g.of.at(vb, chain)
	if len(left) == len(chain.Members()) || len(left) == 0 || !all(left, func(node string) bool { return up(node) || gaps[node].Fenced }) {
		return nil
	}
	if _, outdated := gaps[chain.Active()]; left[0] == chain.Active() && !outdated {
		return nil // the active stays, and has everything
	}
	if answering := keep(left, up); len(answering) > 0 { // only these can become active
		left = answering
	}
	return lacks(chain, left, gaps, g.progress)
}

func all(nodes []string, has func(node string) bool) bool {
	return !slices.ContainsFunc(nodes, func(node string) bool { return !has(node) })
}

// lacks returns which acknowledged changes may be missing from all copies in left, or nil. The loss lists no vbuckets.
//
// A chain with N places acknowledges a durable write once ⌊N/2⌋+1 copies have confirmed it. If D copies can have confirmed it,
// any D−⌊N/2⌋ of them include at least one that did. With fewer, even a copy that is in sync may lack every write since it was last seen to be
// complete, because the others may only be cut off.
func lacks(chain vbmap.Chain, left []string, gaps map[string]Gap, progress map[string]progress) *cluster.PossibleLoss {
	copies, confirmed, synced, since := 0, 0, false, time.Time{}
	for _, node := range chain.Members() {
		gap, incomplete := gaps[node]
		if !gap.Fenced {
			copies++
		}
		if !slices.Contains(left, node) {
			continue
		}
		if !gap.Fenced && !gap.Forgot {
			confirmed++
		}
		if incomplete {
			since = later(since, gap.Since)
		} else {
			since, synced = later(since, progress[node].until), true
		}
	}
	if synced && confirmed >= copies-len(chain)/2 {
		return nil
	}
	if since.IsZero() {
		since = cluster.Unwatched
	}
	return &cluster.PossibleLoss{Since: since, InSync: synced}
}
