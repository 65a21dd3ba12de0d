package arch

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// rowPrefixes are the name prefixes of the tests for each kind of row in
// rebalance/testdata/rows.txt.
var rowPrefixes = map[string]string{
	"shape": "TestShape_", "interruption": "TestInterruption_", "janitor": "TestJanitor_", "order": "TestOrder_",
	"rule": "TestRule_", "watchdog": "TestWatchdog_",
}

type markedRow struct{ id, mark string }

// rebalanceRows reads the rows, by kind. A mark is P, D or S; the file explains.
func rebalanceRows(t *testing.T) map[string][]markedRow {
	t.Helper()
	rows := map[string][]markedRow{}
	for line := range strings.Lines(readDoc(t, "rebalance/testdata/rows.txt")) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		fields := strings.SplitN(line, " ", 4)
		require.Lenf(t, fields, 4, "%q", line)
		require.Contains(t, rowPrefixes, fields[0])
		require.Contains(t, []string{"P", "D", "S"}, fields[2])
		rows[fields[0]] = append(rows[fields[0]], markedRow{id: fields[1], mark: fields[2]})
	}
	return rows
}

// rowComments are the comments of the tests that are named after rows, by the test's name. The
// janitor's decisions are text, with the row as the heading of its cases.
func rowComments(t *testing.T) map[string]string {
	t.Helper()
	comments := map[string]string{}
	for name, f := range testFunctions(t, "rebalance") {
		comments[name] = f.Doc.Text()
	}
	cases := readDoc(t, "rebalance/internal/repair/testdata/janitor")
	for _, m := range regexp.MustCompile(`(?m)^# ([a-z]+) ([a-z_]+)\n((?:#.*\n)*)\n(?:#.*\n)*janitor `).FindAllStringSubmatch(cases, -1) {
		comments[rowPrefixes[m[1]]+m[2]] = m[3]
	}
	return comments
}

// Every row has a test, no test is named after a missing row, and intended differences
// are marked in both.
func TestEveryRowOfMovesAndRepairsHasATest(t *testing.T) {
	tests, all := rowComments(t), rebalanceRows(t)
	for kind, prefix := range rowPrefixes {
		rows := all[kind]
		require.NotEmptyf(t, rows, "no rows of kind %s", kind)
		known := map[string]bool{}
		for _, row := range rows {
			name := prefix + row.id
			assert.Falsef(t, known[name], "%s is there twice", row.id)
			known[name] = true
			if comment, found := tests[name]; assert.Truef(t, found, "%s has no test %s", row.id, name) {
				assert.Equalf(t, row.mark == "D", strings.Contains(comment, "Differs"), "the comment of %s says that it differs", name)
			}
		}
		for name := range tests {
			if strings.HasPrefix(name, prefix) {
				assert.Truef(t, known[name], "%s is named after a row that is not in the list", name)
			}
		}
	}
}

// Every bug on the list has a test, all tests on it exist, and those that are named
// after a bug are on it.
func TestEveryKnownUpstreamBugHasATest(t *testing.T) {
	list, tests := readDoc(t, "test/arch/testdata/history.txt"), testFunctions(t, ".")
	for n := 1; n <= 37; n++ {
		assert.Regexpf(t, fmt.Sprintf(`(?m)^%d \| .* \| Test`, n), list, "no test for bug %d", n)
	}
	listed := regexp.MustCompile(`\bTest\w+`).FindAllString(list, -1)
	for _, name := range listed {
		assert.NotNilf(t, tests[name], "the list names %s", name)
	}
	for name := range tests {
		if regexp.MustCompile(`^TestHistory_\d`).MatchString(name) {
			assert.Containsf(t, listed, name, "%s is not on the list", name)
			assert.NotEqualf(t, name, withoutRule(name), "%s should also say its rule: TestHistory_7_EveryStopHasATimeout", name)
		}
	}
}
