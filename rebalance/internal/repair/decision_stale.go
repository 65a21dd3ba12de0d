package repair

// An old copy normally catches up by resuming its stream. But in three cases that would leave it
// with different documents than its active, even though the two share their history:
//   - The copy has missed a deletion, and the tombstone has been purged since. The copy would keep
//     the deleted document: see insync/purges.go.
//   - A collection's maximum TTL was raised while the copy was away. A backfill only carries the
//     latest change of that limit, so the copy would apply its old limit to all documents that
//     arrive before that change.
//   - The copy's node was failed over when a maximum TTL was raised. It may have kept replicating
//     for a while, and already have applied the old limit to new documents.
//
// Such a copy is called stale, and has to be rebuilt from scratch. It gets no stream, so it never
// counts as in sync. It isn't deleted at once, because it could turn out to be the vbucket's last
// copy. It is only deleted just before it is rebuilt, while its active serves clients.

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

// resumeSeqno returns the lowest seqno at which a stream from the source copy into the old copy
// might start. Normally that is the seqno up to which the two copies have the same history.
//
// If the old copy would be rolled back first, the result is 0, because there is no telling how far
// back it would go. An engine rolls a copy back to one of its earlier states on disk, which may be
// much older than the point where the histories diverge. So the rollback could undo any deletion
// that the copy has received.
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

// staleNodes returns those of the given nodes whose copies can't catch up from the given active,
// and must be rebuilt. If it needs failover logs to tell, it returns a [Hold] that asks for them.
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
