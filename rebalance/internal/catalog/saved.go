package catalog

import (
	"context"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// The cluster document records the location of saved changes for a limited time. The files stay until somebody deletes them.
const (
	savedKeptFor = 7 * 24 * time.Hour
	keptSaved    = 100
)

// RecentlySaved returns the entries of Saved that are recent enough to show.
func (d *ClusterDocument) RecentlySaved(now time.Time) []cluster.SavedChanges {
	return slices.DeleteFunc(slices.Clone(d.Saved), func(s cluster.SavedChanges) bool { return now.Sub(s.At) > savedKeptFor })
}

// RecordSaved records where diverged changes were saved.
func (t *Members) RecordSaved(ctx context.Context, saved cluster.SavedChanges) error {
	return t.Change(ctx, func(doc *ClusterDocument) error {
		doc.Saved = slices.Insert(doc.RecentlySaved(saved.At), 0, saved)
		doc.Saved = doc.Saved[:min(len(doc.Saved), keptSaved)]
		return nil
	})
}
