package problems

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// This file reports the documents and copies that have been deleted, or have yet to be.

// ofDeleted tells the operator which unreadable documents keep-copy has deleted, and how to restore
// them. It returns a problem for each possible source. The operator can try the sources in turn,
// because a restore doesn't overwrite existing documents.
func ofDeleted(deleted []cluster.DeletedDocuments) (all List) {
	for _, d := range deleted {
		addSource := func(text, folder string) {
			p := Note(cluster.ProblemDeleted, "%s: %s:", d.Bucket, text).in(d.Bucket)
			for _, collection := range slices.Sorted(maps.Keys(d.Keys)) {
				p.Details = append(p.Details, advice.RestoreKeys(folder, d.Bucket, collection, d.Keys[collection]).String())
			}
			all = append(all, p)
		}
		all = append(all, Note(cluster.ProblemDeleted,
			"%s: keep-copy has deleted %s that %s couldn't read (%s). The keys are saved in %s on %s",
			d.Bucket, printable.Count(d.Documents, "document"), d.Node, printable.Stamp(d.At), d.Folder, d.Machine).in(d.Bucket))
		for _, saved := range d.Copies {
			where := "run on " + saved.Machine
			if saved.Machine != d.Machine {
				where = "copy the folder with the keys to the same path on " + saved.Machine + ", and run there"
			}
			addSource(fmt.Sprintf("to restore those that %s had at %s, %s", saved.Node, printable.Stamp(saved.At), where), saved.Folder)
		}
		addSource("to restore any that are still missing from a backup in FOLDER, run", "FOLDER")
	}
	return all
}

// ofSaved says where diverged changes were saved, and how to see them.
func ofSaved(saved []cluster.SavedChanges) (all List) {
	for _, s := range saved {
		all = append(all, Note(cluster.ProblemSaved, "%v (%s)", s, printable.Stamp(s.At)).in(s.Bucket).advising(advice.Saved(s.Folder)))
	}
	return all
}

// ofErasing reports the nodes that still hold documents of a flushed or deleted bucket.
func ofErasing(s cluster.Status) (all List) {
	for _, e := range s.Erasing {
		what, outlook := "documents from before the flush", "they will be deleted when the node returns"
		if e.Deleted {
			what = "copies of this deleted bucket"
		}
		if slices.ContainsFunc(s.Buckets, func(b cluster.BucketStatus) bool { return b.Name == e.Bucket && b.Hold != "" }) {
			outlook = "the bucket is held, so they are only deleted once the hold has ended"
		}
		p := Note(cluster.ProblemErasing, "%s: %s still has %s; %s", e.Bucket, strings.Join(e.Nodes, ", "), what, outlook)
		p = p.in(e.Bucket).on(e.Nodes...).preventing("").because("%s has yet to erase old copies of %s", advice.And(e.Nodes), e.Bucket)
		all = append(all, p)
		if len(e.Serving) > 0 {
			all = append(all, Warning(p.Kind, "%s: %s", e.Bucket, unflushed(e.Serving)).in(e.Bucket).on(e.Serving...).partOf(p))
		}
	}
	return all
}

// unflushed returns the warning for nodes that were unreachable when a bucket was flushed, and may
// still be accepting writes that the flush will erase.
func unflushed(nodes []string) string {
	return advice.And(nodes) +
		" may still serve clients. Writes that are acknowledged there will be erased as soon as the manager regains contact"
}
