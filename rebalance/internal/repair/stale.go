package repair

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file gathers the facts from which decision_stale.go decides whether an old copy is stale:
// the purge seqnos of actives, and the maximum TTLs of old copies.

// purgeTimeout is the timeout for reading purge seqnos. It is short, because polls and moves wait
// for the answer. If a purge seqno stays unknown, the only harm is that an old copy may be rebuilt
// needlessly.
const purgeTimeout = time.Second

// readPurges reads the purge seqnos of the given vbuckets, which are listed by node. It returns all
// vbuckets that it has asked about, and the seqnos that it could read. Pass both to
// [insync.Tracker.Purged].
func (r *Repairer) readPurges(ctx context.Context, bucket string, sources map[string][]uint16) (vbs []uint16, seqnos map[uint16]uint64) {
	if len(sources) == 0 {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, purgeTimeout)
	defer cancel()
	read, failed := engineconn.Each(slices.Sorted(maps.Keys(sources)), func(node string) (map[uint16]uint64, error) {
		return r.Workers.PurgeSeqnos(ctx, bucket, node, sources[node])
	})
	if len(failed) > 0 {
		r.Log.Info("purge_seqnos_unknown", "part", "janitor", "bucket", bucket, "err", failed)
	}
	seqnos = map[uint16]uint64{}
	for node := range sources {
		vbs = append(vbs, sources[node]...)
		maps.Copy(seqnos, read[node])
	}
	return vbs, seqnos
}

// readSources reads the purge seqnos that [insync.Tracker.Sources] asks for before the given poll
// is evaluated. The results are as for [Repairer.readPurges].
func (r *Repairer) readSources(ctx context.Context, bucket string, in insync.Poll) (vbs []uint16, seqnos map[uint16]uint64) {
	var sources map[string][]uint16
	record := r.record(bucket)
	record.mu.Lock()
	if record.tracker != nil { // otherwise the bucket has just been flushed or deleted
		sources = record.tracker.Sources(in)
	}
	record.mu.Unlock()
	return r.readPurges(ctx, bucket, sources)
}

// addSource adds the active of a chain to sources, if it has one.
func addSource(sources map[string][]uint16, vb int, chain vbmap.Chain) {
	if node := chain.Active(); node != vbmap.Undefined {
		sources[node] = append(sources[node], uint16(vb))
	}
}

// readTTLs checks the copies that are about to resume their streams. It lists in p.lowerTTLs those
// that have missed an increase of a collection's maximum TTL. Such a copy must be rebuilt instead.
//
// A node that can't be asked is treated as if it hadn't answered the poll.
func (p *poll) readTTLs(ctx context.Context, joining []string) {
	if len(p.doc.Collections) == 0 {
		return
	}
	old := map[string][]uint16{}
	for i, chain := range p.doc.Map {
		vb := uint16(i)
		for _, node := range lists.Union(chain.Members(), joining, p.reservedNodes(p.bucket, vb)) {
			if p.wouldResume(vb, node) {
				old[node] = append(old[node], vb)
			}
		}
	}
	var failed engineconn.Failed
	p.lowerTTLs, failed = engineconn.Each(slices.Sorted(maps.Keys(old)), func(node string) ([]uint16, error) {
		return p.Workers.LowerTTLs(ctx, p.doc, node, old[node])
	})
	p.note("reading the collections", failed)
	maps.Copy(p.silent, failed)
}

// isOld reports whether node's copy is outside the chain, or not in sync.
func isOld(node string, chain vbmap.Chain, gaps map[string]insync.Gap) bool {
	_, behind := gaps[node]
	return behind || !chain.Contains(node)
}

// producerOf returns the node that a copy is set up to replicate from. It returns "" if the copy is
// outside the chain, or if its node has client traffic disabled.
func (p *poll) producerOf(vb uint16, node string) string {
	if answer := p.answers[node]; answer.Admits && p.doc.Map[vb].Contains(node) {
		return answer.Wanted[vb]
	}
	return vbmap.Undefined
}

// wouldResume reports whether a node's copy of a vbucket has data but no stream, and may have
// missed changes. Such a copy must be checked before it resumes: see decision_stale.go.
func (p *poll) wouldResume(vb uint16, node string) bool {
	return p.answers[node].Copies[vb].HighSeqno > 0 && p.producerOf(vb, node) == vbmap.Undefined &&
		isOld(node, p.doc.Map[vb], p.known.Gaps(vb, p.doc.Map[vb]))
}

// mayBeStale reports whether a copy might end up with different documents than its active if it
// resumed its stream: see decision_stale.go. Unlike [view.isStale], it needs no comparison with the
// active, so it works for vbuckets that can't be repaired yet.
func (p *poll) mayBeStale(vb uint16, node string) bool {
	if !p.wouldResume(vb, node) {
		return false
	}
	c := p.caseOf(vb).Copies[node]
	return c.isStaleAt(c.completeSeqno())
}
