package repair

// An old copy can share its active's history, and still end up with other documents if it resumes:
//
//   - It may have missed a deletion whose tombstone has been purged: see insync/purges.go.
//   - It may have missed a raise of a collection's maximum TTL. A backfill only has the last change
//     of a limit, so the copy would apply its old limit to the documents before that change.
//   - Its node may have been failed over during a raise. Its streams can outlast the failover, so
//     it may have applied the old limit already.
//
// Such a copy is stale. It gets no stream, so it never counts as in sync. It may still be needed as
// the last copy, so it is only deleted just before it is rebuilt, while its active serves.

// isStale reports whether node's copy must be rebuilt, instead of resuming from active.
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

// resumeSeqno returns the lowest seqno from which old may ask source for changes. An engine rolls a
// copy back to an earlier flush, which may be long before the fork, and so undo any deletion.
func resumeSeqno(source, old Copy) uint64 {
	fork := forkSeqno(source, old)
	if end, _ := branchEnd(source, old.UUID); old.UUID != source.UUID && max(fork, end) < old.HighSeqno {
		return 0
	}
	return fork
}

// isStaleAt reports whether the copy must not resume from a seqno.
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
