package config

import (
	"bytes"
	"encoding"
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/goccy/go-yaml"
	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/parser"
	"github.com/goccy/go-yaml/token"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/textfile"
)

// decoder fills a Config, or an Agent, from the syntax tree of a file. It converts nothing: a value
// of the wrong type is a validation error. It collects all errors, and the position of each field
// for the checks that follow.
//
// Its messages never quote a value, which may be a password.
type decoder struct {
	file   string
	at     map[string]*token.Position
	errors Errors
}

// read decodes the content of a configuration file into a struct, which must be passed by pointer.
// It returns false if the content isn't a usable YAML document at all. Errors in individual fields
// are recorded, but only make it return false if there are more than [maxFieldErrors].
func (d *decoder) read(data []byte, to any) bool {
	text, err := textfile.Decode(data)
	if at, ok := errors.AsType[*textfile.Error](err); ok {
		d.errors = Errors{{File: d.file, Line: at.Line, Column: at.Column, Why: at.Why}}
		return false
	}
	into := reflect.ValueOf(to).Elem()
	tokens, wrong := tokenise(d.file, normaliseSpaces(text))
	if wrong != nil {
		d.errors = wrong
		return false
	}
	file, err := parser.Parse(tokens, 0)
	if err != nil {
		d.syntaxError(err, allKeys(into.Type()))
		return false
	}
	var bodies []ast.Node
	for _, doc := range file.Docs {
		if doc.Body != nil {
			bodies = append(bodies, doc.Body)
		}
	}
	switch len(bodies) {
	case 0:
		d.fail("", nil, "is empty")
		return false
	case 1:
		d.value("", bodies[0], into)
		isUnusable := slices.ContainsFunc(d.errors, func(e *Error) bool { return e.Field == "" })
		return !isUnusable && len(d.errors) <= maxFieldErrors
	default:
		d.fail("", bodies[1], "must be a single document; this is the second")
		return false
	}
}

var quoted = regexp.MustCompile(`"[^"]*"|'[^']{2,}'`)

// syntaxError records an error from the YAML parser as a validation error.
//
// The parser's message may quote a piece of the file, which could be a password. So syntaxError
// replaces each quotation with "…", unless it is one of the given configuration keys, or a single
// character in single quotes.
func (d *decoder) syntaxError(err error, keys []string) {
	e := &Error{File: d.file, Why: "is not YAML"}
	if at, ok := errors.AsType[yaml.Error](err); ok {
		if tk := at.GetToken(); tk != nil && tk.Position != nil {
			e.Line, e.Column = tk.Position.Line, tk.Position.Column
		}
		if strings.Contains(at.GetMessage(), "'\t'") {
			e.Why += ": it has a tab; YAML is indented with spaces"
			d.errors = append(d.errors, e)
			return
		}
		message := quoted.ReplaceAllStringFunc(at.GetMessage(), func(q string) string {
			if slices.Contains(keys, strings.Trim(q, `"'`)) {
				return q
			}
			return "…"
		})
		e.Why += ": " + message
	}
	d.errors = append(d.errors, e)
}

// fail records a validation error at a node of the tree, which may be nil.
func (d *decoder) fail(field string, n ast.Node, why string) {
	e := &Error{File: d.file, Field: field, Why: why}
	if at := position(n); at != nil {
		e.Line, e.Column = at.Line, at.Column
	}
	d.errors = append(d.errors, e)
}

func position(n ast.Node) *token.Position {
	switch n := n.(type) {
	case nil:
		return nil
	case *ast.MappingNode:
		if len(n.Values) > 0 { // a mapping's own token is its first colon
			return position(n.Values[0])
		}
	case *ast.MappingValueNode:
		return position(n.Key)
	}
	if tk := n.GetToken(); tk != nil {
		return tk.Position
	}
	return nil
}

// value decodes the syntax node n into one field.
func (d *decoder) value(field string, n ast.Node, to reflect.Value) {
	d.at[field] = position(n)
	if to.Kind() == reflect.Pointer {
		to.Set(reflect.New(to.Type().Elem()))
		to = to.Elem()
	}
	switch n.(type) {
	case *ast.NullNode:
		d.fail(field, n, "has no value")
		return
	case *ast.AnchorNode, *ast.AliasNode, *ast.TagNode:
		d.fail(field, n, "must not use anchors, aliases or tags")
		return
	}
	if own, ok := to.Addr().Interface().(encoding.TextUnmarshaler); ok {
		d.unmarshalText(field, n, own)
		return
	}
	switch to.Kind() {
	case reflect.Struct:
		d.mapping(field, n, to)
	case reflect.Slice:
		d.sequence(field, n, to)
	case reflect.String:
		text, ok := textOf(n)
		isLiteral := n.Type() == ast.IntegerType || n.Type() == ast.FloatType || n.Type() == ast.BoolType
		if isLiteral && slices.Contains(restrictedKeys, field[strings.LastIndex(field, ".")+1:]) {
			text = n.GetToken().Value
		} else if !ok {
			d.fail(field, n, "must be text; put numbers and words like true in quotes")
		}
		to.SetString(text)
	case reflect.Bool:
		b, ok := n.(*ast.BoolNode)
		if !ok {
			d.fail(field, n, "must be true or false")
			return
		}
		to.SetBool(b.Value)
	case reflect.Int:
		v, ok := numberOf(n)
		if !ok {
			d.fail(field, n, "must be a whole number, without quotes")
		}
		to.SetInt(v)
	case reflect.Uint64:
		v, ok := numberOf(n)
		if !ok || v < 0 {
			d.fail(field, n, "must be a whole number, 0 or more, without quotes")
			return
		}
		to.SetUint(uint64(v))
	default:
		panic(fmt.Sprintf("config: %s is a %v", field, to.Type()))
	}
}

// restrictedKeys are the string-valued keys that only accept certain words or formats.
//
// When a string-valued key is given a number or a boolean, the decoder normally reports an error
// and suggests quoting the value. That advice would be wrong for these keys: "eviction: 5" is just
// as invalid with quotes. So the decoder passes their values on as strings, and the later check of
// each key says which values are allowed.
var restrictedKeys = []string{
	"backend", "compression", "conflict_resolution", "copy", "eviction", "format", "kind", "max_ttl", "min_durability", "mode",
	"tombstone_age", "verify",
}

// unmarshalText fills a field that parses its own text.
func (d *decoder) unmarshalText(field string, n ast.Node, to encoding.TextUnmarshaler) {
	text, ok := textOf(n)
	if number, isNumber := n.(*ast.IntegerNode); isNumber {
		text, ok = number.GetToken().Value, true
	}
	if !ok {
		d.fail(field, n, "must be text")
		return
	}
	if err := to.UnmarshalText([]byte(text)); err != nil {
		d.fail(field, n, err.Error())
	}
}

func textOf(n ast.Node) (string, bool) {
	switch n := n.(type) {
	case *ast.StringNode:
		return n.Value, true
	case *ast.LiteralNode:
		return n.Value.Value, true
	}
	return "", false
}

func numberOf(n ast.Node) (int64, bool) {
	i, ok := n.(*ast.IntegerNode)
	if !ok {
		return 0, false
	}
	v, err := strconv.ParseInt(fmt.Sprint(i.Value), 10, 64)
	return v, err == nil
}

func (d *decoder) mapping(field string, n ast.Node, to reflect.Value) {
	var pairs []*ast.MappingValueNode
	switch n := n.(type) {
	case *ast.MappingNode:
		pairs = n.Values
	case *ast.MappingValueNode:
		pairs = []*ast.MappingValueNode{n}
	default:
		d.fail(field, n, "must have keys: "+strings.Join(keysOf(to.Type()), ", "))
		return
	}
	for _, pair := range pairs {
		key := pair.Key.GetToken().Value
		i := slices.IndexFunc(reflect.VisibleFields(to.Type()), func(f reflect.StructField) bool { return f.Tag.Get("yaml") == key })
		if i < 0 || key == "-" {
			d.fail(join(field, key), pair, "unknown key; valid keys are "+strings.Join(keysOf(to.Type()), ", "))
			continue
		}
		d.value(join(field, key), pair.Value, to.Field(i))
	}
}

func (d *decoder) sequence(field string, n ast.Node, to reflect.Value) {
	s, ok := n.(*ast.SequenceNode)
	if !ok {
		d.fail(field, n, "must be a list")
		return
	}
	to.Set(reflect.MakeSlice(to.Type(), len(s.Values), len(s.Values)))
	for i, v := range s.Values {
		d.value(fmt.Sprintf("%s[%d]", field, i), v, to.Index(i))
	}
}

func join(field, key string) string {
	if field == "" {
		return key
	}
	return field + "." + key
}

// keysOf lists the keys of a struct in order.
func keysOf(t reflect.Type) (keys []string) {
	for _, f := range reflect.VisibleFields(t) {
		if key := f.Tag.Get("yaml"); key != "-" && key != "" {
			keys = append(keys, key)
		}
	}
	return keys
}

// allKeys lists the keys of a type and of everything in it.
func allKeys(t reflect.Type) []string {
	for t.Kind() == reflect.Pointer || t.Kind() == reflect.Slice {
		t = t.Elem()
	}
	if t.Kind() != reflect.Struct {
		return nil
	}
	keys := keysOf(t)
	for _, f := range reflect.VisibleFields(t) {
		keys = append(keys, allKeys(f.Type)...)
	}
	return keys
}

// normaliseSpaces replaces no-break and other unusual spaces with ordinary ones where YAML expects
// a space: between the parts of a line. Such spaces come with text copied from a web page or a
// chat. Spaces inside a value or quotes are left unchanged.
func normaliseSpaces(text []byte) []byte {
	lines := bytes.SplitAfter(text, []byte("\n"))
	for i, line := range lines {
		if bytes.ContainsFunc(line, isUnusualSpace) {
			lines[i] = normaliseLine([]rune(string(line)))
		}
	}
	return bytes.Join(lines, nil)
}

// isUnusualSpace reports whether r looks like a space, but is not one in YAML.
func isUnusualSpace(r rune) bool { return r != ' ' && unicode.Is(unicode.Zs, r) }

// normaliseValue replaces unusual spaces with ordinary ones, so that names can be compared.
func normaliseValue(value string) string {
	return strings.Map(func(r rune) rune {
		if isUnusualSpace(r) {
			return ' '
		}
		return r
	}, value)
}

func normaliseLine(line []rune) []byte {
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
		case isUnusualSpace(r) && (between || unicode.IsSpace(after) || after == '#'):
			line[i] = ' '
		}
	}
	return []byte(string(line))
}
