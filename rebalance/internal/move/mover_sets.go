package move

import (
	"maps"
	"slices"
	"time"
)

// This file decides which moves run together as a [Set]: see "Sets" in the package documentation.
// These moves bypass package schedule, which starts all other moves.

const (
	// These constants limit the size of a [Set]. setMoves applies to the whole set, and the other
	// two apply to each node. A set must not be too large, for two reasons. A pause of the
	// rebalance has to wait until the running set has ended. And writes to other vbuckets queue
	// behind the set's data on the connections.
	setMoves        = 1024
	setMovesPerNode = 512
	setBytesPerNode = 8 << 20
	// slowestSetRate is the lowest throttle rate, in bytes per second, at which moves are combined
	// into a [Set]. A Set holds at most one second's worth of data, so at a lower rate it would
	// have too few moves to save many messages.
	slowestSetRate = 16 * smallVBucket
	// sizesValidFor is how long after its start the mover trusts the vbucket sizes in its plans.
	// After that time it starts no [Set], because a Set needs small vbuckets, and they may have
	// grown.
	sizesValidFor = time.Minute
)

// FitsSet reports whether this kind of move may be part of a [Set]. The caller must also check that
// the vbucket is small.
//
// The move must only add replicas, and the old chain must lack a majority. Such a chain
// acknowledges no durable writes, so the move needs no steps to protect them.
func (p Plan) FitsSet() bool {
	return !p.MovesActive() && !p.hasOldMajority() && len(p.NewCopies()) > 0 && len(p.Drop)+len(p.Files)+len(p.Stale) == 0 &&
		!p.ChecksSource
}

// SetSize records the size of the old active, and decides whether the vbucket is small.
func (p *Plan) SetSize(items, bytes uint64, l Limits) {
	p.items, p.bytes = items, bytes
	p.small = items < l.CaughtUp && bytes < smallVBucket
}

// Items returns the number of documents that was passed to [Plan.SetSize], and whether the vbucket
// is small.
func (p Plan) Items() (count uint64, small bool) { return p.items, p.small }

// mayStartSet reports whether a [Set] of moves may start now. A [Set] only pays off with many
// moves, so none starts if the operator has limited the number of concurrent moves or backfills.
func (m *Mover) mayStartSet() bool {
	return len(m.inFlight) == 0 && m.now.Sub(m.began) < sizesValidFor &&
		m.limits.MovesPerNode <= 0 && m.limits.BackfillsPerNode <= 0 &&
		(m.bytes.rate == 0 || (m.bytes.rate >= slowestSetRate && m.bytes.allows()))
}

// chooseSet returns the moves to start together as the next [Set], or nil. With a throttle, they
// transfer at most one second's worth of data.
func (m *Mover) chooseSet() (set []Plan) {
	if !m.mayStartSet() {
		return nil
	}
	var total uint64
	moves, bytes := map[string]int{}, map[string]uint64{}
	for _, vb := range slices.Sorted(maps.Keys(m.plans)) {
		p := m.plans[vb]
		if p.Creates() { // a vbucket without an active is more urgent
			return nil
		}
		if !p.small || !p.FitsSet() || len(set) == setMoves {
			continue
		}
		traffic := p.bytes * uint64(len(p.Build))
		isFull := func(node string) bool { return moves[node] == setMovesPerNode || bytes[node]+traffic > setBytesPerNode }
		if slices.ContainsFunc(p.New.Members(), isFull) || (m.bytes.rate > 0 && total+traffic > uint64(m.bytes.rate)) {
			continue
		}
		for _, node := range p.New.Members() {
			moves[node]++
			bytes[node] += traffic
		}
		set, total = append(set, p), total+traffic
	}
	if len(set) < 2 {
		return nil
	}
	return set
}
