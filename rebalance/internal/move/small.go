package move

// These constants let more backfills run if the vbuckets are nearly empty: see rule 7 in the
// package documentation. The limit on backfills protects disks and networks from large vbuckets,
// and a nearly empty vbucket costs them nothing. Its move consists of round trips, a commit and a
// published map, and concurrent moves share all of these.
const (
	// smallVBucket is the mean traffic per backfill, in bytes, below which vbuckets
	// count as nearly empty.
	smallVBucket = 256 << 10
	// smallBackfills is how many backfills of such vbuckets may run at a time.
	smallBackfills = 32
	// smallBesideTakeovers replaces smallBackfills if actives move. Clients wait for each takeover,
	// and concurrent moves make it slower.
	smallBesideTakeovers = 8
	// sampleSize is how many backfills are averaged to decide whether the vbuckets are nearly
	// empty.
	sampleSize = 32
)

// sizeSample estimates from the latest backfills whether a bucket's vbuckets are nearly empty. Keys
// are hashed, so all vbuckets have about the same size, but they may grow during a rebalance.
type sizeSample struct {
	small bool
	// backfills counts the backfills that have ended since the current sample began. carried is the
	// total traffic of the moves at that time.
	backfills int
	carried   uint64
}

// add counts a backfill that has ended. carried is the traffic of all moves so far.
func (s *sizeSample) add(carried uint64) {
	s.backfills++
	if large := carried-s.carried >= sampleSize*smallVBucket; large || s.backfills == sampleSize {
		*s = sizeSample{small: !large, carried: carried}
	}
}
