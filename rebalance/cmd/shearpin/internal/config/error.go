package config

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// Error is one error in a file.
type Error struct {
	File string
	// Line and Column start at 1, and are 0 if there is no position. For a missing field, they
	// point to where it belongs.
	Line, Column int
	// Field is the path, such as nodes[2].addr; empty for the file as a whole.
	Field string
	// Why says what is wrong, and quotes the value unless it may be secret.
	Why string
}

func (e *Error) Error() string {
	where := e.File
	if e.Line > 0 {
		where += fmt.Sprintf(":%d:%d", e.Line, e.Column)
	}
	if e.Field != "" {
		where += ": " + e.Field
	}
	return printable.Line(where + ": " + e.Why) // keys and values come from the file
}

// Errors lists all errors in a file, ordered by position.
type Errors []*Error

// shownErrors is how many errors the text of [Errors] lists.
const shownErrors = 50

func (e Errors) Error() string {
	var texts []string
	for _, one := range e[:min(len(e), shownErrors)] {
		texts = append(texts, one.Error())
	}
	if more := len(e) - shownErrors; more > 0 {
		texts = append(texts, fmt.Sprintf("and %d more", more))
	}
	return strings.Join(texts, "\n")
}

// Unwrap returns the individual errors, so that errors.As can find them.
func (e Errors) Unwrap() []error {
	errs := make([]error, len(e))
	for i, one := range e {
		errs[i] = one
	}
	return errs
}

// without drops the errors that probably just follow from the other given errors, so that one
// mistake is only reported once. It drops an error if one of the others concerns the same field, or
// a field above or below it. For example, an error in nodes[2] suppresses an error in
// nodes[2].addr, and vice versa. The receiver is not modified.
func (e Errors) without(others Errors) (rest Errors) {
	within := func(inner, outer string) bool {
		after, found := strings.CutPrefix(inner, outer)
		return found && outer != "" && (after == "" || after[0] == '.' || after[0] == '[')
	}
	for _, one := range e {
		if !slices.ContainsFunc(others, func(o *Error) bool { return within(one.Field, o.Field) || within(o.Field, one.Field) }) {
			rest = append(rest, one)
		}
	}
	return rest
}

// sortByPosition sorts the errors by their position in the file.
func (e Errors) sortByPosition() Errors {
	slices.SortStableFunc(e, func(a, b *Error) int {
		return cmp.Or(cmp.Compare(a.Line, b.Line), cmp.Compare(a.Column, b.Column))
	})
	return e
}
