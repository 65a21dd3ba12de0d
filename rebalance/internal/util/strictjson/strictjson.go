// Package strictjson decodes the JSON bodies of requests. It refuses unknown fields, so that a
// misspelt option is never ignored.
package strictjson

import (
	jsonv1 "encoding/json"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strconv"
	"strings"
)

// ErrMoreData means that something other than white space follows the JSON value.
var ErrMoreData = errors.New("unexpected data after the JSON value")

// UnknownFieldError is about a field that the request doesn't have.
type UnknownFieldError struct {
	// Field is a path, such as "match.node".
	Field string
}

func (e *UnknownFieldError) Error() string { return fmt.Sprintf("unknown field %q", e.Field) }

// TypeError is about a value that doesn't fit its field.
type TypeError struct {
	// Field is a path, such as "match.vbuckets.0". It is empty for the whole body.
	Field string
	// Value is the kind of the value, such as "string", since the value may be a secret. A number
	// that doesn't fit a numeric field is given too: "number 70000".
	Value string
	Type  reflect.Type
}

func (e *TypeError) Error() string {
	return strings.TrimPrefix(fmt.Sprintf("%s: must be %v, not %s", e.Field, e.Type, e.Value), ": ")
}

// Clients rely on the rules of encoding/json: names match in any case, a name may be repeated,
// invalid UTF-8 is replaced, and a duration is a number of nanoseconds. Only version 2's errors say
// in their fields what is wrong.
var options = json.JoinOptions(jsonv1.DefaultOptionsV1(), jsonv1.ReportErrorsWithLegacySemantics(false), json.RejectUnknownMembers(true))

// Decode decodes the only JSON value in r. It returns [io.EOF] if there is none.
func Decode(r io.Reader, into any) error {
	in := jsontext.NewDecoder(r, options)
	value, err := in.ReadValue() // all of it, so that a reader's limit of size comes before any other error
	if err != nil {
		return err
	}
	if err := json.Unmarshal(value, into, options); err != nil {
		return explain(err)
	}
	if _, err := in.ReadToken(); !errors.Is(err, io.EOF) {
		return ErrMoreData
	}
	return nil
}

var kinds = map[jsontext.Kind]string{'n': "null", 'f': "bool", 't': "bool", '"': "string", '0': "number", '{': "object", '[': "array"}

// explain converts an error about a field to one of this package.
func explain(err error) error {
	wrong, ok := errors.AsType[*json.SemanticError](err)
	if !ok {
		return err
	}
	field := strings.Join(slices.Collect(wrong.JSONPointer.Tokens()), ".")
	mismatch := &TypeError{Field: field, Value: kinds[wrong.JSONKind], Type: wrong.GoType}
	switch {
	case errors.Is(err, json.ErrUnknownName):
		return &UnknownFieldError{Field: field}
	case wrong.Err == nil:
		return mismatch
	case errors.Is(err, strconv.ErrRange), errors.Is(err, strconv.ErrSyntax):
		if wrong.JSONValue.Kind() == '0' {
			mismatch.Value += " " + string(wrong.JSONValue)
		}
		return mismatch
	default: // the field's type decodes itself, and has said why it can't
		return fmt.Errorf("%s: %w", field, wrong.Err)
	}
}
