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

// referenceRow is a row of the reference's recorded behaviour, or of its state tables.
type referenceRow struct {
	id string
	// mark is P, D or N: see the file.
	mark string
}

// name is the row's part of a test's name.
func (r referenceRow) name() string { return strings.ReplaceAll(r.id, ".", "_") }

// referenceRows reads the list, by kind: trace and state.
func referenceRows(t *testing.T) map[string][]referenceRow {
	t.Helper()
	rows := map[string][]referenceRow{}
	for line := range strings.Lines(readDoc(t, "dcp/testdata/reference_rows.txt")) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		fields := strings.Fields(line)
		require.GreaterOrEqualf(t, len(fields), 3, "%q", line)
		require.Contains(t, []string{"trace", "state"}, fields[0])
		require.Contains(t, []string{"P", "D", "N"}, fields[2])
		require.Equalf(t, fields[2] == "N", len(fields) > 3, "what has no counterpart has a reason, and nothing else does: %q", line)
		rows[fields[0]] = append(rows[fields[0]], referenceRow{id: fields[1], mark: fields[2]})
	}
	return rows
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
// "h3_AResetFailsAdds" becomes "h3".
func withoutRule(name string) string {
	return regexp.MustCompile(`_[A-Z][A-Za-z0-9]*$`).ReplaceAllString(name, "")
}

// rowsOf takes a test's name apart into the rows that it is named after; nil if it names something
// else too.
func rowsOf(name string, rows []referenceRow) []referenceRow {
	longest := slices.SortedFunc(slices.Values(rows), func(a, b referenceRow) int { return len(b.id) - len(a.id) })
	var named []referenceRow
	for name != "" {
		i := slices.IndexFunc(longest, func(r referenceRow) bool { return name == r.name() || strings.HasPrefix(name, r.name()+"_") })
		if i < 0 {
			return nil
		}
		named = append(named, longest[i])
		name = strings.TrimPrefix(strings.TrimPrefix(name, longest[i].name()), "_")
	}
	return named
}

// A story shows rows of the reference: one written in Go is named after them, one in dcp/testdata
// names them in its first line.
type story struct {
	name, comment string
	rows          []referenceRow
}

func storiesOf(t *testing.T, kind string, rows []referenceRow) []story {
	t.Helper()
	prefix, dir := "TestReference_", "reference"
	if kind == "state" {
		prefix, dir = "TestState_", "states"
	}
	var stories []story
	for name, f := range testFunctions(t, "dcp") {
		if rest, ok := strings.CutPrefix(name, prefix); ok {
			stories = append(stories, story{name: name, comment: f.Doc.Text(), rows: rowsOf(withoutRule(rest), rows)})
		}
	}
	files, err := filepath.Glob(filepath.Join(root, "dcp/testdata", dir, "*"))
	require.NoError(t, err)
	require.NotEmpty(t, files)
	for _, file := range files {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		for _, m := range regexp.MustCompile(`(?m)((?:^#.*\n)*)^(?:connection|replicator|manager|processes) (.*)$`).
			FindAllStringSubmatch(string(text), -1) {
			s := story{name: filepath.Base(file) + ": " + m[2], comment: m[1]}
			for _, id := range strings.Fields(m[2]) {
				i := slices.IndexFunc(rows, func(r referenceRow) bool { return r.id == id })
				require.GreaterOrEqualf(t, i, 0, "%s: the reference has no row %s", file, id)
				s.rows = append(s.rows, rows[i])
			}
			stories = append(stories, s)
		}
	}
	return stories
}

// Every row of the reference has its story, or the list says why not; and where a row differs on
// purpose a story says how.
func TestEveryReferenceRowIsTestedOrExempt(t *testing.T) {
	for kind, rows := range referenceRows(t) {
		reported, explained := map[string]bool{}, map[string]bool{}
		for _, s := range storiesOf(t, kind, rows) {
			require.NotEmptyf(t, s.rows, "%s is named after rows that the reference does not have", s.name)
			says := strings.Contains(s.comment, "Differs")
			purpose := slices.ContainsFunc(s.rows, func(r referenceRow) bool { return r.mark == "D" })
			assert.Truef(t, purpose || !says, "%s says that it differs, and the list does not", s.name)
			for _, r := range s.rows {
				reported[r.id], explained[r.id] = true, explained[r.id] || says
			}
		}
		for _, r := range rows {
			assert.Equalf(t, r.mark != "N", reported[r.id], "%s is marked %s; has a story: %v", r.id, r.mark, reported[r.id])
			assert.Truef(t, r.mark != "D" || explained[r.id], "no story says how %s differs", r.id)
		}
	}
}
