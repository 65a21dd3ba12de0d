// Package errdata turns errors into plain data and back, so that errors.Is and errors.As still work
// after a restart, or in another process.
package errdata

import (
	"encoding/json"
	"errors"
	"reflect"
	"slices"
	"strings"
)

// Data is an error as plain data.
type Data struct {
	// Code is the kind of error. If it is empty, or unknown to the reader, only the text and the
	// causes are kept.
	Code string `json:"code,omitempty"`
	// Text is the error's message, including those of its causes. If Code is set, a long message is
	// truncated, because the error can normally be rebuilt without it.
	Text   string          `json:"text,omitempty"`
	Fields json.RawMessage `json:"fields,omitempty"`
	// Causes are the errors that it wraps.
	Causes []*Data `json:"causes,omitempty"`
}

// Codec converts one kind of error.
type Codec struct {
	Code string
	// Encode reports whether err is of this codec's kind, and returns its fields, which may be nil.
	Encode func(err error) (fields any, ok bool)
	// Decode restores the error.
	Decode func(fields json.RawMessage, causes []error) (error, error)
}

// Codecs convert errors.
type Codecs struct {
	// Known are tried in order.
	Known []Codec
	// Unknown builds an error from the text and causes in a [Data], if no codec in Known can decode
	// it.
	Unknown func(text string, causes []error) error
}

// ErrMalformed means that a value does not fit its kind: there is a bug in this program, or the
// input is bad.
var ErrMalformed = errors.New("malformed error data")

// maxText limits the length of [Data].Text for an error that has a code. The text matters little
// then: a decoder that knows the code rebuilds the error from its fields, and only other decoders
// fall back on the text.
const maxText = 1 << 10

// Encode converts err to plain data. It returns nil if err is nil.
func (c *Codecs) Encode(err error) *Data {
	if err == nil {
		return nil
	}
	data := &Data{Text: err.Error()}
	for _, codec := range c.Known {
		fields, ok := codec.Encode(err)
		if !ok {
			continue
		}
		if fields != nil {
			raw, failed := json.Marshal(fields)
			if failed != nil {
				return data
			}
			data.Fields = raw
		}
		data.Code = codec.Code
		if len(data.Text) > maxText {
			data.Text = strings.ToValidUTF8(data.Text[:maxText], "") + "…"
		}
		break
	}
	for _, cause := range Causes(err) {
		data.Causes = append(data.Causes, c.Encode(cause))
	}
	return data
}

// Decode restores an error from plain data. If no codec can decode it, Decode calls c.Unknown to
// build a generic error with the same text and causes.
func (c *Codecs) Decode(data *Data) error {
	if data == nil {
		return nil
	}
	causes := make([]error, len(data.Causes))
	for i, cause := range data.Causes {
		causes[i] = c.Decode(cause)
	}
	for _, codec := range c.Known {
		if codec.Code != data.Code {
			continue
		}
		if err, failed := codec.Decode(data.Fields, causes); failed == nil {
			return err
		}
	}
	return c.Unknown(data.Text, causes)
}

// Causes returns the errors that err wraps directly.
func Causes(err error) []error {
	if cause := errors.Unwrap(err); cause != nil {
		return []error{cause}
	}
	if several, ok := err.(interface{ Unwrap() []error }); ok {
		return several.Unwrap()
	}
	return nil
}

// Sentinel returns a codec for an error that is compared by identity and has no cause.
func Sentinel(code string, value error) Codec {
	return Codec{
		Code:   code,
		Encode: func(err error) (any, bool) { return nil, err == value }, //nolint:errorlint // the layer itself
		Decode: func(json.RawMessage, []error) (error, error) { return value, nil },
	}
}

// Plain returns a codec for an error type that is fully described by its exported fields.
func Plain[E error](code string) Codec {
	return Codec{
		Code: code,
		Encode: func(err error) (any, bool) {
			e, ok := err.(E) //nolint:errorlint // the layer itself
			return e, ok
		},
		Decode: func(fields json.RawMessage, _ []error) (error, error) {
			var e E
			if string(fields) == "null" { // would be a nil pointer
				return nil, ErrMalformed
			}
			if err := json.Unmarshal(fields, &e); err != nil {
				return nil, err
			}
			return e, nil
		},
	}
}

// Layer returns a codec for an error type that wraps one cause, in its only field of type error.
// The codec keeps the cause and the named fields, and drops all other fields. If only one field is
// named, it is stored without its name.
func Layer[E error](code string, fields ...string) Codec { return layer[E](code, 1, fields) }

// MaybeLayer is like [Layer], but for an error type whose cause may be nil.
func MaybeLayer[E error](code string, fields ...string) Codec { return layer[E](code, 0, fields) }

func layer[E error](code string, leastCauses int, fields []string) Codec {
	kind := reflect.TypeFor[E]().Elem()
	kept := make([]reflect.StructField, len(fields))
	for i, name := range fields {
		field, _ := kind.FieldByName(name)
		kept[i] = reflect.StructField{Name: name, Type: field.Type}
	}
	form := reflect.StructOf(kept)
	cause := slices.IndexFunc(reflect.VisibleFields(kind), func(f reflect.StructField) bool { return f.Type == reflect.TypeFor[error]() })
	// The argument of this function is a struct with the error's fields that are to be encoded. The
	// result points to the value to use for JSON: the whole struct, or its field if it has only
	// one.
	stored := func(all reflect.Value) any {
		if len(fields) == 1 {
			return all.Field(0).Addr().Interface()
		}
		return all.Addr().Interface()
	}
	return Codec{
		Code: code,
		Encode: func(err error) (any, bool) {
			e, ok := err.(E) //nolint:errorlint // the layer itself
			if !ok {
				return nil, false
			}
			all := reflect.New(form).Elem()
			for i, name := range fields {
				all.Field(i).Set(reflect.ValueOf(e).Elem().FieldByName(name))
			}
			return stored(all), true
		},
		Decode: func(data json.RawMessage, causes []error) (error, error) {
			all := reflect.New(form).Elem()
			if err := json.Unmarshal(data, stored(all)); err != nil {
				return nil, err
			}
			if len(causes) < leastCauses || len(causes) > 1 {
				return nil, ErrMalformed
			}
			e := reflect.New(kind)
			for i, name := range fields {
				e.Elem().FieldByName(name).Set(all.Field(i))
			}
			if len(causes) == 1 && causes[0] != nil {
				e.Elem().Field(cause).Set(reflect.ValueOf(causes[0]))
			}
			return e.Interface().(E), nil
		},
	}
}
