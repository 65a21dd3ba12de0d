package collections

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Union returns a valid manifest that has the collection IDs of newest and of all others. If one of
// the others has a collection that newest lacks, its ID is put in the default scope, under a name
// such as conflict-9-carts-items. Union also returns those names.
func Union(newest Manifest, others []Manifest) (union Manifest, renamed []string) {
	names := map[uint32][]string{}
	for _, m := range others {
		for k := range m.Entries {
			if !k.IsScope() && !newest.has(k) && k.ID > reservedIDs {
				names[k.ID] = append(names[k.ID], k.Name)
			}
		}
	}
	union = Manifest{newest.UID, maps.Clone(newest.Entries)}
	for k := range newest.Entries {
		if !k.IsScope() && names[k.ID] != nil {
			names[k.ID] = append(names[k.ID], k.Name)
			delete(union.Entries, k)
		}
	}
	flatten := strings.NewReplacer("-"+defaultName+".", "-", ".", "-")
	for _, id := range slices.Sorted(maps.Keys(names)) {
		slices.Sort(names[id])
		own := flatten.Replace(fmt.Sprintf("conflict-%x-%s", id, strings.Join(slices.Compact(names[id]), "-")))
		k := Key{Name: defaultName + "." + own[:min(len(own), maxNameLen)], ID: id}
		union.Entries[k], renamed = Settings{}, append(renamed, k.Name)
	}
	return union, renamed
}
