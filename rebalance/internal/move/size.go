package move

const (
	// fewestSamples is how many backfills must have ended before the size of a vbucket counts as
	// known.
	fewestSamples = 4
	// sampleSize is how many backfills are averaged to notice that the vbuckets have grown.
	sampleSize = 32
)

// sizeSample estimates the traffic of a backfill from those that have ended. Keys are hashed, so
// all of a bucket's vbuckets have about the same size, but they may grow during a rebalance.
type sizeSample struct {
	// backfills counts the backfills that have ended. The field carried is the moves' total traffic
	// in bytes when the last one ended.
	backfills int
	carried   uint64
	// recent is the mean of the last complete sample. The field before is the total traffic when
	// the current sample began.
	recent, before uint64
}

// add adds a finished backfill, given the total traffic of all moves so far.
func (s *sizeSample) add(carried uint64) {
	s.backfills, s.carried = s.backfills+1, carried
	if s.backfills%sampleSize == 0 {
		s.recent, s.before = (carried-s.before)/sampleSize, carried
	}
}

// estimate returns the size of a backfill in bytes. It errs on the large side, because the traffic
// includes that of the backfills that are still running.
func (s *sizeSample) estimate() (size uint64, isKnown bool) {
	// Without any traffic, the nodes may not have begun to count it.
	isKnown = s.backfills >= sampleSize || (s.backfills >= fewestSamples && s.carried > 0)
	return max(s.carried/uint64(max(s.backfills, 1)), s.recent, (s.carried-s.before)/sampleSize), isKnown
}
