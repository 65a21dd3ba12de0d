package console

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"unicode/utf8"
)

// padding separates columns.
const padding = 2

// table aligns rows whose cells are separated by tabs.
func (c *Console) table(write func(w io.Writer)) {
	var rows strings.Builder
	w := tabwriter.NewWriter(&rows, 0, 0, padding, ' ', 0)
	write(w)
	_ = w.Flush()
	c.write(rows.String())
}

// printFittedTable prints a table. On a terminal it leaves out the optional columns, in the given
// order, until the rest fits.
func (c *Console) printFittedTable(rows [][]string, optional ...string) {
	width := func() (all int) {
		for column := range rows[0] {
			widest := 0
			for _, row := range rows {
				widest = max(widest, utf8.RuneCountInString(row[column]))
			}
			all += widest + padding
		}
		return all - padding
	}
	for _, title := range optional {
		if column := slices.Index(rows[0], title); column >= 0 && c.terminal && width() > c.columns() {
			for i := range rows {
				rows[i] = slices.Delete(rows[i], column, column+1)
			}
		}
	}
	c.table(func(w io.Writer) {
		for _, row := range rows {
			fmt.Fprintln(w, strings.Join(row, "\t"))
		}
	})
}

// orDash returns text, or "-" if it is empty.
func orDash(text string) string { return cmp.Or(text, "-") }

// quoteIfNeeded quotes a text that could pass for more than one field, or that a terminal would
// interpret.
func quoteIfNeeded(text string) string {
	if strings.ContainsFunc(text, func(r rune) bool { return r == '=' || r == '"' || !strconv.IsPrint(r) }) {
		return strconv.Quote(text)
	}
	return text
}
