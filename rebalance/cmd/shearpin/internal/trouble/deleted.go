package trouble

import (
	"fmt"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// Deleted tells the operator which unreadable documents keep-copy has deleted, and how to restore
// them. It returns a [Finding] for each possible source. The operator can try the sources in turn,
// because a restore doesn't overwrite existing documents.
func Deleted(all []cluster.DeletedDocuments) (found []Finding) {
	for _, d := range all {
		addSource := func(text, folder string) {
			f := findingf(Note, "%s: %s:", d.Bucket, text)
			for _, collection := range slices.Sorted(maps.Keys(d.Keys)) {
				f.Details = append(f.Details, advice.RestoreKeys(folder, d.Bucket, collection, d.Keys[collection]).String())
			}
			found = append(found, f)
		}
		found = append(found, findingf(Note, "%s: keep-copy has deleted %s that %s couldn't read (%s). The keys are saved in %s on %s",
			d.Bucket, printable.Count(d.Documents, "document"), d.Node, Stamp(d.At), d.Folder, d.Machine))
		for _, saved := range d.Copies {
			where := "run on " + saved.Machine
			if saved.Machine != d.Machine {
				where = "copy the folder with the keys to the same path on " + saved.Machine + ", and run there"
			}
			addSource(fmt.Sprintf("to restore those that %s had at %s, %s", saved.Node, Stamp(saved.At), where), saved.Folder)
		}
		addSource("to restore any that are still missing from a backup in FOLDER, run", "FOLDER")
	}
	return found
}
