package subdoc

import (
	"bytes"
	"encoding/json"
	"errors"
	"slices"
	"strconv"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Mutate applies a sub-document mutation to doc at the given path, and returns the new document.
// The opcode must be in the range from SUBDOC_DICT_ADD to SUBDOC_COUNTER. If the create flag is
// set, missing parent objects along the path are created. For SUBDOC_COUNTER, Mutate also returns
// the counter's new value.
func Mutate(op mcbp.Opcode, doc []byte, path string, value []byte, create bool) (changed, number []byte, status mcbp.Status) {
	steps, status := parsePath(path)
	if status != mcbp.StatusSuccess {
		return nil, nil, status
	}
	m := mutation{doc: doc, value: value, create: create}
	if len(steps) > 0 {
		m.last = steps[len(steps)-1]
	}
	if status = m.check(op, maxLevels-len(steps)); status == mcbp.StatusSuccess {
		m.place, status = find(doc, steps)
	}
	if status != mcbp.StatusSuccess {
		return nil, nil, status
	}
	switch op {
	case mcbp.OpSubdocCounter:
		return m.count()
	case mcbp.OpSubdocDelete:
		changed, status = m.remove()
	case mcbp.OpSubdocReplace:
		changed, status = m.replace()
	case mcbp.OpSubdocDictAdd, mcbp.OpSubdocDictUpsert:
		changed, status = m.store(op == mcbp.OpSubdocDictAdd)
	case mcbp.OpSubdocArrayInsert:
		changed, status = m.insert()
	default:
		changed, status = m.push(op)
	}
	return changed, nil, status
}

// mutation is a change to a document at one path. The embedded place is the location in doc that
// the path leads to.
type mutation struct {
	doc, value []byte
	create     bool
	// last is the path's last step.
	last step
	place
}

// check validates the value and the path without looking at the document. levels is the nesting
// depth that is still allowed below the path.
func (m *mutation) check(op mcbp.Opcode, levels int) mcbp.Status {
	if m.create && (op == mcbp.OpSubdocReplace || op == mcbp.OpSubdocArrayInsert) {
		return mcbp.StatusInternalError // engines report this as an unknown command
	}
	switch op {
	case mcbp.OpSubdocCounter:
		_, status := parseDelta(m.value)
		return status
	case mcbp.OpSubdocDelete, mcbp.OpSubdocDictAdd, mcbp.OpSubdocDictUpsert, mcbp.OpSubdocReplace:
		switch {
		case levels == maxLevels: // the whole document
			return mcbp.StatusSubdocCannotInsert
		case op == mcbp.OpSubdocDelete:
			return mcbp.StatusSuccess
		}
		return fits(`{"":`, m.value, `}`, levels)
	case mcbp.OpSubdocArrayInsert:
		if status := fits(`[`, m.value, `]`, levels); status != mcbp.StatusSuccess {
			return status
		}
		if !m.last.inArray || m.last.index == lastIndex {
			return mcbp.StatusSubdocPathInvalid
		}
		return mcbp.StatusSuccess
	}
	status := fits(`[`, m.value, `]`, levels-1)
	if status == mcbp.StatusSuccess && op == mcbp.OpSubdocArrayAddUnique && !isPrimitive(m.value) {
		return mcbp.StatusSubdocCannotInsert
	}
	return status
}

// fits checks that value can be inserted into a JSON object or array. It wraps value in the two
// given strings, such as "[" and "]", and checks that the result is valid JSON. It also checks that
// value is nested no deeper than the given number of levels.
//
// As in real engines, value need not be valid JSON by itself. For example, 1,2 is valid in an
// array, and 1,"b":2 is valid after a key in an object.
func fits(before string, value []byte, after string, levels int) mcbp.Status {
	container := slices.Concat([]byte(before), value, []byte(after))
	if skipSpace(value, 0) == len(value) || !json.Valid(container) {
		return mcbp.StatusSubdocCannotInsert
	}
	if _, n := skipValue(container, 0); n-1 > levels {
		return mcbp.StatusSubdocValueTooDeep
	}
	return mcbp.StatusSuccess
}

// splice replaces a part of the document.
func (m *mutation) splice(from, to int, parts ...[]byte) ([]byte, mcbp.Status) {
	return slices.Concat(m.doc[:from], slices.Concat(parts...), m.doc[to:]), mcbp.StatusSuccess
}

func (m *mutation) replace() ([]byte, mcbp.Status) {
	if !m.exists() {
		return nil, mcbp.StatusSubdocPathNotFound
	}
	return m.splice(m.start, m.end, m.value)
}

// store sets a key of an object.
func (m *mutation) store(onlyNew bool) ([]byte, mcbp.Status) {
	switch {
	case m.last.inArray:
		return nil, mcbp.StatusSubdocPathInvalid
	case !m.exists():
		return m.extend(m.value)
	case onlyNew:
		return nil, mcbp.StatusSubdocPathExists
	}
	return m.replace()
}

// extend stores value at a path that doesn't exist yet, by adding the missing keys. If more than
// the last key is missing, it has to create the parent objects too, which is only allowed if
// m.create is set.
func (m *mutation) extend(value ...[]byte) ([]byte, mcbp.Status) {
	inArray := func(s step) bool { return s.inArray }
	if (len(m.missing) > 1 && !m.create) || slices.ContainsFunc(m.missing, inArray) {
		return nil, mcbp.StatusSubdocPathNotFound
	}
	var entry []byte
	if m.entries > 0 {
		entry = append(entry, ',')
	}
	for i, s := range m.missing {
		if i > 0 {
			entry = append(entry, '{')
		}
		entry = append(append(entry, s.key...), ':')
	}
	entry = append(entry, slices.Concat(value...)...)
	return m.splice(m.end-1, m.end-1, entry, bytes.Repeat([]byte("}"), len(m.missing)-1))
}

// remove deletes an entry with one of the commas around it.
func (m *mutation) remove() ([]byte, mcbp.Status) {
	if !m.exists() {
		return nil, mcbp.StatusSubdocPathNotFound
	}
	from, to := m.entry, m.end
	if next := skipSpace(m.doc, to); next < len(m.doc) && m.doc[next] == ',' {
		to = next + 1
	} else if m.entries > 0 {
		from = bytes.LastIndexByte(m.doc[:from], ',')
	}
	return m.splice(from, to)
}

// insert inserts the values before the element that the path names. If the path's index equals the
// array's length, it appends them.
func (m *mutation) insert() ([]byte, mcbp.Status) {
	switch {
	case m.exists():
		return m.splice(m.start, m.start, m.value, []byte(","))
	case len(m.missing) > 1 || m.last.index != m.entries:
		return nil, mcbp.StatusSubdocPathNotFound
	}
	return m.append()
}

// append adds the values to the end of the array that spans m.start to m.end and has m.entries
// elements.
func (m *mutation) append() ([]byte, mcbp.Status) {
	if m.entries == 0 {
		return m.splice(m.start+1, m.end-1, m.value)
	}
	return m.splice(m.end-1, m.end-1, []byte(","), m.value)
}

// push adds values to an array.
func (m *mutation) push(op mcbp.Opcode) ([]byte, mcbp.Status) {
	switch {
	case !m.exists() && !m.create:
		return nil, mcbp.StatusSubdocPathNotFound
	case !m.exists():
		return m.extend([]byte("["), m.value, []byte("]"))
	case m.doc[m.start] != '[':
		return nil, mcbp.StatusSubdocPathMismatch
	}
	if op == mcbp.OpSubdocArrayAddUnique {
		if status := m.isNew(); status != mcbp.StatusSuccess {
			return nil, status
		}
	}
	m.entries = count(m.doc, m.start)
	if op == mcbp.OpSubdocArrayPushFirst && m.entries > 0 {
		first := skipSpace(m.doc, m.start+1)
		return m.splice(first, first, m.value, []byte(","))
	}
	return m.append()
}

// isPrimitive reports whether text, which must be valid inside an array, is a single string,
// number, true, false or null.
func isPrimitive(text []byte) bool {
	i := skipSpace(text, 0)
	end, _ := skipValue(text, i)
	return text[i] != '[' && text[i] != '{' && skipSpace(text, end) == len(text)
}

// isNew checks that the array does not contain the value yet. Like real engines, it rejects an
// array that contains objects or arrays.
func (m *mutation) isNew() mcbp.Status {
	for c := enter(m.doc, m.start); c.next(); {
		end, _ := skipValue(m.doc, c.value)
		element := m.doc[c.value:end]
		switch {
		case !isPrimitive(element):
			return mcbp.StatusSubdocPathMismatch
		case bytes.Equal(element, m.value):
			return mcbp.StatusSubdocPathExists
		}
	}
	return mcbp.StatusSuccess
}

// parseDelta parses what to add to a counter: an integer other than 0, without a plus sign or
// leading zeros.
func parseDelta(text []byte) (int64, mcbp.Status) {
	delta, err := strconv.ParseInt(string(text), 10, 64)
	if err != nil || delta == 0 || strconv.FormatInt(delta, 10) != string(text) {
		return 0, mcbp.StatusSubdocDeltaInvalid
	}
	return delta, mcbp.StatusSuccess
}

// count adds the delta to the integer at the path. A missing value counts as 0.
func (m *mutation) count() (changed, number []byte, status mcbp.Status) {
	delta, _ := parseDelta(m.value)
	if !m.exists() {
		switch {
		case m.missing[0].inArray, !m.create && len(m.missing) > 1:
			return nil, nil, mcbp.StatusSubdocPathNotFound
		case m.last.inArray:
			return nil, nil, mcbp.StatusSubdocPathInvalid
		}
		number = strconv.AppendInt(nil, delta, 10)
		changed, status = m.extend(number)
		return changed, number, status
	}
	n, err := strconv.ParseInt(string(m.doc[m.start:m.end]), 10, 64)
	sum := n + delta
	switch {
	case errors.Is(err, strconv.ErrRange):
		return nil, nil, mcbp.StatusSubdocNumberRange
	case err != nil:
		return nil, nil, mcbp.StatusSubdocPathMismatch
	case (sum > n) != (delta > 0):
		return nil, nil, mcbp.StatusSubdocCannotInsert
	}
	number = strconv.AppendInt(nil, sum, 10)
	changed, status = m.splice(m.start, m.end, number)
	return changed, number, status
}
