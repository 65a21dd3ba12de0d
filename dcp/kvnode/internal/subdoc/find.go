package subdoc

import (
	"bytes"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// place is the location in a document that a path resolves to.
type place struct {
	// missing holds the steps at the end of the path that don't exist in the document. It is empty
	// if the whole path exists.
	missing []step
	// start and end enclose the value. If steps are missing, they enclose the innermost container
	// that exists.
	start, end int
	// entry is the offset at which the value's entry in its container begins. In an object, that is
	// the offset of the key.
	entry int
	// entries is the number of entries that precede the value in its object or array. If the path
	// doesn't exist, it is instead the total number of entries in the innermost object or array
	// that does exist along the path.
	entries int
}

func (p place) exists() bool { return len(p.missing) == 0 }

// find follows a path's steps through doc, and returns the location that they lead to. If a step
// does not exist, find stops there, and the result lists the steps that are missing.
func find(doc []byte, steps []step) (place, mcbp.Status) {
	p := place{start: skipSpace(doc, 0)}
	if p.start == len(doc) || doc[p.start] == '"' { // a string alone is not JSON enough for real engines either
		return p, mcbp.StatusSubdocNotJSON
	}
	for i, s := range steps {
		switch {
		case doc[p.start] == s.container():
		case doc[p.start] == '"' && steps[max(i-1, 0)].index == lastIndex: // engines start again after an index of -1
			return p, mcbp.StatusSubdocNotJSON
		default:
			return p, mcbp.StatusSubdocPathMismatch
		}
		c := enter(doc, p.start)
		found := false
		for !found && c.next() {
			found = s.names(&c)
		}
		switch {
		case !found && c.end == 0:
			return p, mcbp.StatusSubdocNotJSON
		case i+1+c.levels > maxLevels:
			return p, mcbp.StatusSubdocTooDeep
		case !found && s.index == lastIndex && c.count > 0:
			c.count--
		case !found:
			return place{missing: steps[i:], start: p.start, end: c.end, entries: c.count}, mcbp.StatusSuccess
		}
		p = place{start: c.value, entry: c.entry, entries: c.count}
	}
	end, levels := skipValue(doc, p.start)
	if len(steps)+levels > maxLevels {
		return p, mcbp.StatusSubdocTooDeep
	}
	p.end = end
	return p, mcbp.StatusSuccess
}

// names reports whether the step selects the entry that the cursor is on: by index in an array, or
// by key in an object.
func (s step) names(c *cursor) bool {
	if s.inArray {
		return s.index == c.count
	}
	return bytes.HasPrefix(c.doc[c.entry:], s.key)
}
