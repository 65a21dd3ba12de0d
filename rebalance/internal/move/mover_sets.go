package move

import (
	"maps"
	"slices"
	"time"
)

// A [Mover] runs its sets first, one at a time, and then the single moves. The moves of a set stay
// in the schedule as if they were waiting, and are cancelled there when they end.

const (
	// setMovesPerNode and setBytesPerNode bound a node's part in a set, and setMoves the whole. A
	// pause waits for the set, and its data is ahead of other vbuckets' writes on the connections.
	setMoves        = 1024
	setMovesPerNode = 512
	setBytesPerNode = 8 << 20
	// slowestSetRate is the lowest throttle, in bytes per second, at which sets save any work.
	slowestSetRate = 16 * smallVBucket
	// sizesValidFor is how long after its start a mover relies on the sizes in its plans.
	sizesValidFor = time.Minute
)

// FitsSet reports whether the move may be part of a [Set] if its vbucket is small: it only adds
// replicas, to a chain that acknowledges no durable write meanwhile.
func (p Plan) FitsSet() bool {
	return !p.MovesActive() && !p.hasOldMajority() && len(p.NewCopies()) > 0 && len(p.Drop)+len(p.Files) == 0
}

// SetSize records the size of the old active, and decides whether the vbucket is small.
func (p *Plan) SetSize(items, bytes uint64, l Limits) {
	p.bytes, p.small = bytes, items < l.CaughtUp && bytes < smallVBucket
}

// mayStartSet reports whether the next moves may be a set. An operator's limits on the number of
// moves leave too few for that.
func (m *Mover) mayStartSet() bool {
	return len(m.inFlight) == 0 && m.now.Sub(m.began) < sizesValidFor &&
		m.limits.MovesPerNode <= 0 && m.limits.BackfillsPerNode <= 0 &&
		(m.bytes.rate == 0 || m.bytes.rate >= slowestSetRate && m.bytes.allows())
}

// chooseSet returns the moves of the set that starts now, if any. With a throttle, it has at most
// one second's worth of data.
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
		if slices.ContainsFunc(p.New.Members(), isFull) || m.bytes.rate > 0 && total+traffic > uint64(m.bytes.rate) {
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
