package arch

import (
	"go/ast"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// nsServerRows returns the mark of each row in the list of ns_server's behaviour.
func nsServerRows(t *testing.T) map[string]string {
	t.Helper()
	marks := map[string]string{}
	for line := range strings.Lines(readDoc(t, "dcp/testdata/ns_server.txt")) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		require.Regexp(t, `^[a-z_]+\.[a-z_]+ (same|differs|none .+)\n$`, line)
		fields := strings.Fields(line)
		require.NotContains(t, marks, fields[0])
		marks[fields[0]] = fields[1]
	}
	return marks
}

// testFunctions are the tests of a folder and below, by name.
func testFunctions(t *testing.T, dir string) map[string]*ast.FuncDecl {
	t.Helper()
	tests := map[string]*ast.FuncDecl{}
	for _, s := range goFiles(t) {
		for _, decl := range s.ast.Decls {
			if f, ok := decl.(*ast.FuncDecl); ok && s.test && f.Recv == nil && (dir == "." || within(s.dir, dir)) {
				tests[f.Name.Name] = f
			}
		}
	}
	return tests
}

// withoutRule removes the rule in words that may end the name of a numbered test:
// "7_EveryStopHasATimeout" becomes "7".
func withoutRule(name string) string {
	return regexp.MustCompile(`_[A-Z][A-Za-z0-9]*$`).ReplaceAllString(name, "")
}

// story is a test of some rows, in Go or in dcp/testdata.
type story struct {
	name, comment string
	rows          []string
}

func dcpStories(t *testing.T) (stories []story) {
	t.Helper()
	for name, f := range testFunctions(t, "dcp") {
		if comment, rows, ok := strings.Cut(f.Doc.Text(), "Rows: "); ok {
			stories = append(stories, story{name, comment, strings.Fields(rows)})
		}
	}
	files, err := filepath.Glob(filepath.Join(root, "dcp/testdata/*/*"))
	require.NoError(t, err)
	heading := regexp.MustCompile(`(?m)((?:^#.*\n)*)^(?:connection|replicator|manager|processes) (.*)$`)
	for _, file := range files {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		for _, m := range heading.FindAllStringSubmatch(string(text), -1) {
			stories = append(stories, story{filepath.Base(file) + ": " + m[2], m[1], strings.Fields(m[2])})
		}
	}
	return stories
}

// Every row has a story, or the list says why not. If a row differs on purpose, a story says how.
func TestEveryBehaviourOfNSServerIsTestedOrExempt(t *testing.T) {
	marks, tested, explained := nsServerRows(t), map[string]bool{}, map[string]bool{}
	for _, s := range dcpStories(t) {
		says := strings.Contains(s.comment, "Differs")
		differs := slices.ContainsFunc(s.rows, func(row string) bool { return marks[row] == "differs" })
		assert.Truef(t, differs || !says, "%s says that it differs, and the list does not", s.name)
		for _, row := range s.rows {
			assert.NotEmptyf(t, marks[row], "%s: the list has no row %s", s.name, row)
			tested[row], explained[row] = true, explained[row] || says
		}
	}
	for row, mark := range marks {
		assert.Equalf(t, mark != "none", tested[row], "%s is marked %q; has a story: %v", row, mark, tested[row])
		assert.Truef(t, mark != "differs" || explained[row], "no story says how %s differs", row)
	}
}
