// Package textfile reads text files as editors, shells and spreadsheets save them: UTF-8 with or
// without a byte-order mark, or UTF-16 with one. Other encodings cannot be distinguished reliably,
// so they are refused rather than misread.
package textfile

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/shearpin/shearpin/rebalance/internal/util/boundedfile"
)

// Error says where a text is unreadable. It never quotes the text, which may be secret.
type Error struct {
	// Line and Column count from 1; Column counts characters.
	Line, Column int
	Why          string
}

func (e *Error) Error() string {
	return fmt.Sprintf("line %d, character %d: %s", e.Line, e.Column, e.Why)
}

// Read reads a file of at most limit bytes.
func Read(path string, limit int64) ([]byte, error) {
	data, err := boundedfile.Read(path, limit)
	if err != nil {
		return nil, err
	}
	text, err := Decode(data)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return text, nil
}

// Decode converts data to UTF-8 without a byte-order mark. Its errors are [*Error].
func Decode(data []byte) ([]byte, error) {
	text, _, err := transform.Bytes(unicode.BOMOverride(transform.Nop), data)
	if err != nil {
		return nil, &Error{Line: 1, Column: 1, Why: "is neither UTF-8 nor UTF-16: " + err.Error()}
	}
	if at := bytes.IndexByte(text, 0); at >= 0 {
		return nil, errorAt(text, at, "a zero byte: save the file as UTF-8 text")
	}
	for at := 0; at < len(text); {
		r, size := utf8.DecodeRune(text[at:])
		if r == utf8.RuneError && size <= 1 {
			return nil, errorAt(text, at, fmt.Sprintf("byte 0x%02x is not UTF-8: save the file as UTF-8", text[at]))
		}
		at += size
	}
	return text, nil
}

// ParseJSON is like json.Unmarshal, but reports errors in the text as [*Error]. The text must be
// UTF-8, as returned by [Read] or [Decode].
func ParseJSON(text []byte, v any) error {
	err := json.Unmarshal(text, v)
	var syntax *json.SyntaxError
	var kind *json.UnmarshalTypeError
	switch {
	case errors.As(err, &syntax):
		end := min(int(syntax.Offset), len(text)) // just past the offending character
		r, size := utf8.DecodeLastRune(text[:end])
		at := end - size
		if size > 1 {
			return errorAt(text, at, fmt.Sprintf("unexpected character %+q", r))
		}
		return errorAt(text, at, syntax.Error())
	case errors.As(err, &kind):
		return errorAt(text, int(kind.Offset), fmt.Sprintf("%s is %s, not %s", cmp.Or(kind.Field, "this"), kind.Value, kind.Type))
	}
	return err
}

func errorAt(text []byte, at int, why string) *Error {
	before := text[:at]
	line := before[bytes.LastIndexByte(before, '\n')+1:]
	return &Error{Line: 1 + bytes.Count(before, []byte("\n")), Column: 1 + utf8.RuneCount(line), Why: why}
}
