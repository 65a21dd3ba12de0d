package backup

import (
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// This file finds the backups that still contain the documents of a lost vbucket.
//
// A vbucket that has lost all its copies is recreated empty. Backups go on as usual, so the newest
// ones may contain none of the lost documents. But the recreated vbucket's failover log shares no
// entry with the old one. So the vbucket UUID in a backup shows whether it was taken before or
// after the loss, without relying on a clock.

// beforeLoss finds the backups that are needed to restore the documents that a vbucket has lost,
// given the vbucket's current failover log. It returns their indexes in entries, oldest first.
//
// Usually that is a single backup: the newest one whose vbucket UUID doesn't appear in the failover
// log. But if that backup records an earlier, unacknowledged loss of the same vbucket, the backup
// from before that loss is needed too.
func beforeLoss(entries []entry, bucket identity, vb uint16, history []mcbp.FailoverEntry) (needed []int) {
	for at, e := range slices.Backward(entries) {
		if !e.complete() || e.index.identity() != bucket {
			continue
		}
		if needed == nil && slices.ContainsFunc(history, func(f mcbp.FailoverEntry) bool { return f.UUID == e.index.VBuckets[vb].UUID }) {
			continue
		}
		needed = slices.Insert(needed, 0, at)
		if !e.index.isEmptied(vb) {
			break
		}
	}
	return needed
}

func (x *index) isEmptied(vb uint16) bool {
	_, found := slices.BinarySearch(x.Emptied, vb)
	return found
}

// spareLost keeps old backups from being deleted if they hold documents that the bucket has since
// lost, as [beforeLoss] determines from the failover logs. It also keeps the backups that those
// depend on.
//
// It returns the old backups that can still be deleted, and the numbers of those kept.
func spareLost(entries, old []entry, bucket identity, histories map[uint16][]mcbp.FailoverEntry) (rest []entry, spared []int) {
	needed := map[int]bool{}
	for vb, history := range histories {
		for _, at := range beforeLoss(entries, bucket, vb, history) {
			for ; at >= 0 && !needed[entries[at].number]; at-- {
				needed[entries[at].number] = true
				if entries[at].complete() && entries[at].index.Parent == "" {
					break
				}
			}
		}
	}
	for _, e := range old {
		if needed[e.number] {
			spared = slices.Insert(spared, 0, e.number)
		} else {
			rest = append(rest, e)
		}
	}
	return rest, spared
}
