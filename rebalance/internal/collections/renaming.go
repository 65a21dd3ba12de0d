package collections

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Renamed turns m, which may have conflicts, into a valid manifest that still has all of m's
// collection IDs. A backup uses it to save the documents of conflicting collections.
//
// If a collection or its scope is part of a conflict, the collection moves to the default scope.
// Its new name consists of its ID and its old names, such as conflict-9-carts-items. Renamed also
// returns the new names.
func (m Manifest) Renamed() (valid Manifest, names []string) {
	ofName, ofNumber := map[string]int{}, map[number]int{}
	for k := range m.Entries {
		ofName[k.Name]++
		ofNumber[k.number()]++
	}
	clashes := func(k Key) bool { return ofName[k.Name] > 1 || ofNumber[k.number()] > 1 }
	valid = Manifest{m.UID, maps.Clone(m.Entries)}
	oldNames := map[uint32][]string{}
	for _, k := range m.Keys() {
		if clashes(k) || clashes(k.scope()) {
			delete(valid.Entries, k)
			if !k.IsScope() {
				oldNames[k.ID] = append(oldNames[k.ID], strings.TrimPrefix(k.Name, defaultName+"."))
			}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(oldNames)) {
		own := fmt.Sprintf("conflict-%x-%s", id, strings.ReplaceAll(strings.Join(oldNames[id], "-"), ".", "-"))
		k := Key{Name: defaultName + "." + own[:min(len(own), maxNameLen)], ID: id}
		valid.Entries[k], names = Settings{}, append(names, k.Name)
	}
	return valid, names
}
