package repair

// An old copy normally catches up by resuming its stream. But even if it shares its active's
// history, it can end up with other documents than the active, in three cases:
//
//   - It has missed a deletion whose tombstone has been purged since. It would keep that document:
//     see insync/purges.go.
//   - It has missed a raise of a collection's maximum TTL. A backfill only has the last change of a
//     limit, so the copy would apply its old limit to the documents that arrive before that change.
//   - Its node was failed over during such a raise. Its streams can outlast the failover, so it may
//     already have applied the old limit to new documents.
//
// Such a copy is stale, and has to be rebuilt from scratch. It gets no stream, so it never counts
// as in sync. But it could still be needed as the last copy of its vbucket. So it is only deleted
// just before it is rebuilt, while its active serves clients.

// isStale reports whether the copy on the given node must be rebuilt, instead of resuming from the
// given active.
func (v *view) isStale(active, node string) verdict {
	source, old := v.copies[active], v.copies[node]
	if old.MarkedStale {
		return yes
	}
	if old.HighSeqno == 0 || old.Producer == active || (old.ResumesFrom == 0 && !old.HasLowerTTL) {
		return no
	}
	if old.hasData() && source.hasData() && old.UUID != source.UUID && (old.FailoverLog == nil || source.FailoverLog == nil) {
		return unread
	}
	if start := resumeSeqno(source, old); start < source.HighSeqno && old.isStaleAt(start) {
		return yes
	}
	return no
}

// resumeSeqno returns the lowest seqno from which an old copy might resume, if it gets a stream
// from the given source. Normally that is the seqno up to which the two copies have the same
// history.
//
// If the old copy has to be rolled back first, the result is 0, because it is unknown how far the
// rollback goes. An engine rolls a copy back to one of its earlier states on disk, which may be
// from long before the histories part. So the rollback may undo any deletion that the copy has
// received.
func resumeSeqno(source, old Copy) uint64 {
	fork := forkSeqno(source, old)
	if end, _ := branchEnd(source, old.UUID); old.UUID != source.UUID && max(fork, end) < old.HighSeqno {
		return 0
	}
	return fork
}

// isStaleAt reports whether the copy could end up with other documents than its active if it
// resumed its stream from the given seqno. That is so if it may have missed the raise of a maximum
// TTL, or a deletion whose tombstone has been purged since.
func (c Copy) isStaleAt(seqno uint64) bool { return c.HasLowerTTL || seqno < c.ResumesFrom }

// staleNodes returns those of nodes whose copies are stale.
func (v *view) staleNodes(active string, nodes []string) (stale []string, _ *Hold) {
	for _, node := range nodes {
		switch v.isStale(active, node) {
		case yes:
			stale = append(stale, node)
		case unread:
			return nil, v.needHistory([]string{active, node})
		case no:
		}
	}
	return stale, nil
}
