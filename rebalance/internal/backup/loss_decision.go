package backup

import (
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// A vbucket that has lost all copies is recreated empty, with a failover log that shares no entry
// with the old one. Backups continue meanwhile, so the newest may contain none of the lost
// documents. The failover log distinguishes backups from before and after the loss, without relying
// on a clock.

// beforeLoss finds the backups that contain the documents that vb has lost. It returns their
// positions in entries, oldest first. history is the vbucket's current failover log.
//
// Usually one backup is enough: the newest one whose UUID for vb is not in history. But that backup
// may itself have been taken after an earlier loss that nobody had acknowledged. The backup from
// before that loss is then needed too.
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

// spareLost removes from old the backups with documents that the bucket has lost, and the backups
// that those build on. It returns the rest, and the numbers of the spared ones.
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
