// Package lists has set operations on lists of nodes and vbuckets.
package lists

import (
	"fmt"
	"reflect"
	"slices"
)

// Exclude returns list without the given names and without empty names. It keeps the order.
func Exclude(list []string, some ...string) []string {
	return slices.DeleteFunc(slices.Clone(list), func(member string) bool { return member == "" || slices.Contains(some, member) })
}

// Union concatenates lists and drops duplicates.
func Union(lists ...[]string) []string {
	all := make([]string, 0, 8)
	for _, list := range lists {
		for _, member := range list {
			if !slices.Contains(all, member) {
				all = append(all, member)
			}
		}
	}
	return all
}

// Shared reports whether a and b refer to the same map. For maps that are never modified, this is
// the cheapest proof that they are equal.
func Shared[M ~map[K]V, K comparable, V any](a, b M) bool {
	return reflect.ValueOf(a).UnsafePointer() == reflect.ValueOf(b).UnsafePointer()
}

// Intersect returns the elements of names that are also in others, in their original order.
func Intersect(names, others []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !slices.Contains(others, name) })
}

// Keep returns the wanted names in a new slice, which is nil if there are none.
func Keep(names []string, wanted func(name string) bool) (kept []string) {
	for _, name := range names {
		if wanted(name) {
			kept = append(kept, name)
		}
	}
	return kept
}

// Ranges formats sorted vbuckets as ranges, such as "0-339" and "512".
func Ranges(vbs []uint16) (ranges []string) {
	for i := 0; i < len(vbs); i++ {
		first := vbs[i]
		for i+1 < len(vbs) && vbs[i+1] == vbs[i]+1 {
			i++
		}
		if vbs[i] == first {
			ranges = append(ranges, fmt.Sprint(first))
		} else {
			ranges = append(ranges, fmt.Sprintf("%d-%d", first, vbs[i]))
		}
	}
	return ranges
}
