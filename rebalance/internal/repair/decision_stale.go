package repair

// A copy that has been away normally catches up by resuming its stream. But in three cases it would
// end up with different documents than its active:
//   - The copy has missed a deletion, and the tombstone has been purged since. The copy would keep
//     the deleted document: see insync/purges.go.
//   - The copy has missed an increase of a collection's maximum TTL. A backfill may deliver
//     documents before the new limit, and the copy would expire those too early.
//   - A maximum TTL was increased after the node's failover. The node may have kept replicating for
//     a while, so the copy may already have documents that expire too early.
//
// Such a copy is called stale, and has to be rebuilt from scratch. It gets no stream, so it never
// counts as in sync. It could turn out to be the vbucket's last copy, so it is only deleted just
// before it is rebuilt, while its active serves clients.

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

// isStaleAt reports whether the copy could differ from its active after resuming its stream from
// the given seqno. An outdated maximum TTL would expire documents too early, and a purged tombstone
// would leave a deleted document in place.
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
