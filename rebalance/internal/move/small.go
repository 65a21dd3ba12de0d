package move

// These constants let more backfills run at once if the vbuckets are nearly empty: see rule 7 in
// the package documentation. The usual limit protects disks and networks from large vbuckets, but a
// nearly empty one puts no load on them. Its move spends its time on round trips and on storing and
// publishing the map, and concurrent moves share those costs.
const (
	// smallVBucket is the mean traffic per backfill, in bytes, below which vbuckets
	// count as nearly empty.
	smallVBucket = 256 << 10
	// smallBackfills is how many backfills may run at a time if the vbuckets are nearly empty.
	smallBackfills = 32
	// smallBesideTakeovers is how many backfills of nearly empty vbuckets may run at a time if
	// active copies move too. Clients have to wait during each takeover, and takeovers get slower
	// when more moves run at once.
	smallBesideTakeovers = 8
	// sampleSize is how many backfills are averaged to decide whether the vbuckets are nearly
	// empty.
	sampleSize = 32
)

// sizeSample estimates from the latest backfills whether a bucket's vbuckets are nearly empty. Keys
// are hashed, so all vbuckets have about the same size, but they may grow during a rebalance.
type sizeSample struct {
	small bool
	// backfills is the number of backfills in the current sample. The field carried is the moves'
	// total traffic when the sample began, in bytes.
	backfills int
	carried   uint64
}

// add adds a finished backfill to the sample, given the total traffic of all moves so far. Once the
// sample is complete, or already too large, add updates the estimate and begins a new sample.
func (s *sizeSample) add(carried uint64) {
	s.backfills++
	if large := carried-s.carried >= sampleSize*smallVBucket; large || s.backfills == sampleSize {
		*s = sizeSample{small: !large, carried: carried}
	}
}
