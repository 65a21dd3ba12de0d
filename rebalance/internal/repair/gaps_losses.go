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
		if !since.IsZero() && !since.After(before.Since) {
			g.Losses[i].VBuckets = slices.DeleteFunc(before.VBuckets, func(known uint16) bool { return known == vb })
		}
	}
	g.Losses = addLoss(g.Losses, now, since, vb)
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

// addLoss adds a vbucket to the loss with the same times, or adds a new loss. Vbuckets must be added in order.
func addLoss(losses []cluster.PossibleLoss, found, since time.Time, vb uint16) []cluster.PossibleLoss {
	i := slices.IndexFunc(losses, func(l cluster.PossibleLoss) bool { return l.Since.Equal(since) && l.Found.Equal(found) })
	if i < 0 {
		return append(losses, cluster.PossibleLoss{Since: since, Found: found, VBuckets: []uint16{vb}})
	}
	losses[i].VBuckets = append(losses[i].VBuckets, vb)
	return losses
}

// without returns what may be lost if nodes are given up although other copies are left, because each of these may lack
// something. It skips vbuckets with a copy on another node that is down: that copy may have everything.
func (g copyGaps) without(nodes []string, chains vbmap.Map, inherited inheritances, up func(node string) bool) (losses []cluster.PossibleLoss) {
	for i, chain := range chains {
		vb, left := uint16(i), lists.Exclude(chain, nodes...)
		since, lacking := g.lackedBy(vb, chain, left, up)
		if inheritedSince, endangered := inherited.endangered(vb, chain, left); endangered {
			since, lacking = widen(since, lacking, inheritedSince), true
		}
		if lacking {
			losses = addLoss(losses, time.Time{}, since, vb)
		}
	}
	return losses
}

// widen returns the beginning of a loss that also covers everything since other. A zero time, for only the last changes, is the latest.
func widen(since time.Time, lacking bool, other time.Time) time.Time {
	if !lacking || since.IsZero() {
		return other
	}
	return earlier(since, other)
}

// lackedBy is [lacks] for the cases in which a failover would choose among the copies in left.
func (g copyGaps) lackedBy(vb uint16, chain vbmap.Chain, left []string, up func(node string) bool) (since time.Time, lacking bool) {
	gaps := g.at(vb, chain)
	if len(left) == len(chain.Members()) || len(left) == 0 || !all(left, func(node string) bool { return up(node) || gaps[node].Fenced }) {
		return since, false
	}
	if _, outdated := gaps[chain.Active()]; left[0] == chain.Active() && !outdated {
		return since, false // the active stays, and has everything
	}
	if answering := keep(left, up); len(answering) > 0 { // only these can become active
		left = answering
	}
	return lacks(chain, left, gaps)
}

func all(nodes []string, has func(node string) bool) bool {
	return !slices.ContainsFunc(nodes, func(node string) bool { return !has(node) })
}

// lacks reports whether acknowledged changes may be missing from all copies in left, and since when, as in
// [cluster.PossibleLoss].
//
// A chain with N places acknowledges a durable write once ⌊N/2⌋+1 copies have confirmed it. If D copies can have confirmed it,
// any D−⌊N/2⌋ of them include at least one that did.
func lacks(chain vbmap.Chain, left []string, gaps map[string]Gap) (since time.Time, lacking bool) {
	copies, confirmed, synced := 0, 0, false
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
			synced = true
		}
	}
	switch {
	case synced:
		since = time.Time{}
	case since.IsZero():
		since = cluster.Unwatched
	}
	return since, !synced || confirmed < max(1, copies-len(chain)/2)
}
