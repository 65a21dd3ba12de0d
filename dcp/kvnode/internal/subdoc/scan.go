package subdoc

// These functions scan valid JSON. On invalid input, they still terminate and never
// read out of bounds.

// skipSpace returns the index of the first byte from i on that is not white space.
func skipSpace(doc []byte, i int) int {
	for i < len(doc) && (doc[i] == ' ' || doc[i] == '\n' || doc[i] == '\r' || doc[i] == '\t') {
		i++
	}
	return i
}

// skipString returns the index just after the string that begins at i.
func skipString(doc []byte, i int) int {
	for i++; i < len(doc); i++ {
		switch doc[i] {
		case '\\':
			i++
		case '"':
			return i + 1
		}
	}
	return len(doc)
}

// skipValue returns the index just after the value that begins at i, and how many levels the value
// has: 1 for a number, 2 for an array of numbers.
func skipValue(doc []byte, i int) (end, levels int) {
	depth := 0
	for i < len(doc) {
		switch doc[i] {
		case '{', '[':
			depth++
			levels = max(levels, depth)
			i++
		case '}', ']':
			depth--
			i++
		case ',', ':', ' ', '\n', '\r', '\t':
			i++
			continue
		case '"':
			levels = max(levels, depth+1)
			i = skipString(doc, i)
		default:
			levels = max(levels, depth+1)
			i = skipWord(doc, i)
		}
		if depth <= 0 {
			return i, levels
		}
	}
	return i, levels
}

// skipWord returns the index just after the number, true, false or null that begins at i.
func skipWord(doc []byte, i int) int {
	for i++; i < len(doc); i++ {
		switch doc[i] {
		case ',', ']', '}', ' ', '\n', '\r', '\t':
			return i
		}
	}
	return i
}

// cursor goes through the entries of an object or array.
type cursor struct {
	doc []byte
	// entry and value are the offsets of the current entry and of its value. They differ in an
	// object, where the entry begins with its key.
	entry, value int
	// count is the number of entries before the current one. levels is the greatest nesting depth
	// among their values.
	count, levels int
	// end is set once [cursor.next] has returned false. It is the offset just after the closing
	// bracket, or 0 if the JSON is invalid. At the closing bracket, the fields entry and value
	// still point at the last entry.
	end int
}

// enter returns a cursor before the first entry of the container that begins at i.
func enter(doc []byte, i int) cursor { return cursor{doc: doc, entry: i, count: -1} }

// next moves to the next entry, if there is one.
func (c *cursor) next() bool {
	doc, i := c.doc, c.entry+1
	if c.count >= 0 {
		end, levels := skipValue(doc, c.value)
		c.levels = max(c.levels, levels)
		i = skipSpace(doc, end)
		if i < len(doc) && doc[i] == ',' {
			i++
		} else if i < len(doc) && doc[i] != '}' && doc[i] != ']' {
			return false
		}
	}
	c.count++
	i = skipSpace(doc, i)
	if i == len(doc) {
		return false
	}
	switch doc[i] {
	case '}', ']':
		c.end = i + 1
		return false
	case '"':
		c.entry, c.value = i, i
		if colon := skipSpace(doc, skipString(doc, i)); colon < len(doc) && doc[colon] == ':' {
			c.value = skipSpace(doc, colon+1)
		}
	default:
		c.entry, c.value = i, i
	}
	return c.value < len(doc)
}
