package config

import (
	"bytes"
	"strings"
	"unicode"
)

// plainBlanks replaces no-break and other odd spaces, which come with text copied from a web page or a chat, by
// ordinary ones where YAML expects a space: between the parts of a line. Those inside a value or quotes stay.
func plainBlanks(text []byte) []byte {
	lines := bytes.SplitAfter(text, []byte("\n"))
	for i, line := range lines {
		if bytes.ContainsFunc(line, lookalike) {
			lines[i] = plainLine([]rune(string(line)))
		}
	}
	return bytes.Join(lines, nil)
}

// lookalike reports whether r looks like a space, but is not one in YAML.
func lookalike(r rune) bool { return r != ' ' && unicode.Is(unicode.Zs, r) }

// plainValue replaces unusual spaces with ordinary ones, so that names can be compared.
func plainValue(value string) string {
	return strings.Map(func(r rune) rune {
		if lookalike(r) {
			return ' '
		}
		return r
	}, value)
}

func plainLine(line []rune) []byte {
	quote := rune(0)
	for i, r := range line {
		before, after := ' ', ' '
		if i > 0 {
			before = line[i-1]
		}
		if i+1 < len(line) {
			after = line[i+1]
		}
		between := unicode.IsSpace(before) || strings.ContainsRune(":-,[{", before)
		switch {
		case quote != 0:
			if r == quote {
				quote = 0
			}
		case between && (r == '"' || r == '\''):
			quote = r
		case between && r == '#':
			return []byte(string(line)) // the rest is a comment
		case lookalike(r) && (between || unicode.IsSpace(after) || after == '#'):
			line[i] = ' '
		}
	}
	return []byte(string(line))
}
