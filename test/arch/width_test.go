package arch

import (
	"go/ast"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/assert"
)

// The limits are in columns.
const (
	maxCommentWidth = 100
	maxCodeWidth    = 140
	tabWidth        = 4
)

func TestLinesAreNotTooWide(t *testing.T) {
	for _, s := range goFiles(t) {
		if ast.IsGenerated(s.ast) {
			continue
		}
		exempt := unbreakableLines(s)
		for i, line := range strings.Split(readDoc(t, s.file), "\n") {
			line, _, _ = strings.Cut(line, " //nolint:")
			limit := maxCodeWidth
			if text := strings.TrimLeft(line, "\t"); strings.HasPrefix(text, "// ") {
				limit = maxCommentWidth
			} else if strings.HasPrefix(text, "//") {
				continue // a directive, or a code block in a comment
			}
			if width := utf8.RuneCountInString(line) + (tabWidth-1)*strings.Count(line, "\t"); width > limit && !exempt[i+1] {
				assert.Failf(t, "a line is too wide", "%s:%d has %d columns; the limit is %d", s.file, i+1, width, limit)
			}
		}
	}
}

// unbreakableLines returns the numbers of the lines with a raw string, such as a struct tag, with a
// long string without spaces, such as a test vector, or with the output of an example.
func unbreakableLines(s source) map[int]bool {
	lines := map[int]bool{}
	add := func(n ast.Node) {
		for line := s.fset.Position(n.Pos()).Line; line <= s.fset.Position(n.End()).Line; line++ {
			lines[line] = true
		}
	}
	for n := range ast.Preorder(s.ast) {
		if l, ok := n.(*ast.BasicLit); ok && (l.Value[0] == '`' || (len(l.Value) > maxCodeWidth/2 && !strings.Contains(l.Value, " "))) {
			add(l)
		}
	}
	for _, comment := range s.ast.Comments {
		if strings.HasPrefix(comment.Text(), "Output:") {
			add(comment)
		}
	}
	return lines
}
