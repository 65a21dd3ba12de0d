package subdoc

import (
	"strconv"
	"strings"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

const (
	// maxSteps is the maximum number of object keys and array indexes in a sub-document path.
	maxSteps = 31
	// maxLevels is the maximum nesting depth of a document. The outermost value has depth 1.
	maxLevels = 32
)

// step is one part of a path: a key of an object or an index of an array.
type step struct {
	// key is the object key as it appears in JSON text, including its quotes and escapes.
	key     []byte
	index   int
	inArray bool
}

// lastIndex is the special array index that selects the last element, as in the path "list[-1]".
const lastIndex = -1

// container returns '[' if the step is an array index, and '{' if it is an object key.
func (s step) container() byte {
	if s.inArray {
		return '['
	}
	return '{'
}

// parsePath splits a path like a.`b.c`[2].d into steps. The empty path names the whole document.
func parsePath(path string) ([]step, mcbp.Status) {
	var steps []step
	for path != "" {
		var s step
		var ok bool
		if path[0] == '[' {
			s, path, ok = parseIndex(path[1:])
		} else {
			s, path, ok = parseKey(path)
		}
		if !ok {
			return nil, mcbp.StatusSubdocPathInvalid
		}
		if len(steps) == maxSteps {
			return nil, mcbp.StatusSubdocPathTooLong
		}
		steps = append(steps, s)
	}
	return steps, mcbp.StatusSuccess
}

// parseIndex parses the array index that follows an opening bracket. An empty index means 0, as in
// real engines.
func parseIndex(path string) (s step, rest string, ok bool) {
	digits, rest, closed := strings.Cut(path, "]")
	s.inArray = true
	switch digits {
	case "":
	case "-1":
		s.index = lastIndex
	default:
		n, err := strconv.ParseUint(digits, 10, strconv.IntSize-1)
		if err != nil {
			return s, "", false
		}
		s.index = int(n)
	}
	if rest != "" && rest[0] == '.' {
		return s, rest[1:], closed
	}
	return s, rest, closed && (rest == "" || rest[0] == '[')
}

// parseKey parses the object key at the start of path, and returns the rest of the path. The key
// ends at the first dot or opening bracket that isn't enclosed in backticks. Special characters
// must be escaped as in a JSON string, but \u escapes are not allowed.
func parseKey(path string) (s step, rest string, ok bool) {
	end, next := len(path), len(path)
	quoted, escaped := false, false
	for i := 0; i < end; i++ {
		switch c := path[i]; {
		case escaped:
			if strings.IndexByte(`"\/bfnrt`, c) < 0 {
				return s, "", false
			}
			escaped = false
		case c == '\\':
			escaped = true
		case c == '"' || c < ' ':
			return s, "", false
		case c == '`':
			quoted = !quoted
		case quoted:
		case c == ']':
			return s, "", false
		case c == '[':
			end, next = i, i
		case c == '.':
			end, next = i, i+1
		}
	}
	key := unquote(path[:end])
	s.key = []byte(`"` + key + `"`)
	return s, path[next:], !quoted && !escaped && key != ""
}

var backticks = strings.NewReplacer("``", "`", "`", "")

// unquote removes backticks; two of them inside a key stand for one.
func unquote(key string) string {
	if n := len(key); n > 1 && key[0] == '`' && key[n-1] == '`' {
		key = key[1 : n-1]
	}
	return backticks.Replace(key)
}
