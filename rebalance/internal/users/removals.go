package users

import (
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

const maxRemoved = 2 * maxUsers

// removals is the stored list of the removed users that may still have connections, oldest first.
// An entry is a user's name, or a clearance: a user's name, a space, and a node that is cleared of
// that name. Its methods don't modify it.
//
// A clearance only counts if it follows the name. Release 1.4 takes all entries for names, and
// moves a name to the end when its user is removed once more, which thus voids the clearances.
type removals []string

// names returns the names of the users.
func (r removals) names() []string {
	return lists.Keep(r, func(entry string) bool { return !strings.Contains(entry, " ") })
}

// cleared returns the nodes that are cleared of each name.
func (r removals) cleared() map[string][]string {
	nodes := map[string][]string{}
	for _, entry := range r {
		name, node, isClearance := strings.Cut(entry, " ")
		if earlier, follows := nodes[name]; !isClearance {
			nodes[name] = nil
		} else if follows {
			nodes[name] = append(earlier, node)
		}
	}
	return nodes
}

// openOn returns those of the names that a node isn't cleared of.
func (r removals) openOn(node string, names []string) []string {
	cleared := r.cleared()
	return lists.Keep(names, func(name string) bool { return !slices.Contains(cleared[name], node) })
}

// with returns the list after the removal of a user.
func (r removals) with(name string) removals {
	names, cleared := append(lists.Exclude(r.names(), name), name), r.cleared()
	delete(cleared, name)
	return removalsOf(names[max(len(names)-maxRemoved, 0):], cleared)
}

// afterCount returns the list after the logins under some names were counted. The argument logins
// has the answers, by node and name. A name is dropped once all of the cluster's nodes are cleared
// of it.
func (r removals) afterCount(counted, nodes []string, logins map[string]map[string]int) removals {
	cleared := r.cleared()
	for _, name := range counted {
		cleared[name] = lists.Keep(nodes, func(node string) bool {
			counts, answered := logins[node]
			return slices.Contains(cleared[name], node) || (answered && counts[name] == 0)
		})
	}
	gone := lists.Keep(counted, func(name string) bool { return len(nodes) > 0 && len(cleared[name]) == len(nodes) })
	return removalsOf(lists.Exclude(r.names(), gone...), cleared)
}

// removalsOf builds a list. If it would be too long, the oldest names lose their clearances.
func removalsOf(names []string, cleared map[string][]string) removals {
	r := append(removals{}, names...)
	for _, name := range slices.Backward(names) {
		for _, node := range cleared[name] {
			if len(r) < maxRemoved {
				r = append(r, name+" "+node)
			}
		}
	}
	return r
}
