package subdoc

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/shearpin/shearpin/dcp/mcbp"
	_ "github.com/shearpin/shearpin/test/seeds" // seeds rapid
)

// Mutate edits text. The model does the same to decoded values, where nothing can go
// wrong with commas.

// within returns doc with the container at a path replaced by the result of change, and false if
// something is missing.
func within(doc any, path []any, change func(container any) (any, bool)) (any, bool) {
	if len(path) == 0 {
		return change(doc)
	}
	child, ok := entry(doc, path[0])
	if !ok {
		return nil, false
	}
	if child, ok = within(child, path[1:], change); !ok {
		return nil, false
	}
	return with(doc, path[0], child), true
}

// entry returns the value that a path step selects.
func entry(container, step any) (any, bool) {
	switch c := container.(type) {
	case map[string]any:
		key, ok := step.(string)
		value, has := c[key]
		return value, ok && has
	case []any:
		if i, ok := step.(int); ok && i < len(c) && len(c) > 0 {
			return c[(i+len(c))%len(c)], true // -1 is the last one
		}
	}
	return nil, false
}

// with returns a container with a new value for an existing array element or any key.
func with(container, step, value any) any {
	if list, ok := container.([]any); ok {
		i := step.(int)
		list = slices.Clone(list)
		list[(i+len(list))%len(list)] = value
		return list
	}
	object := maps.Clone(container.(map[string]any))
	object[step.(string)] = value
	return object
}

// mutate is the model of [Mutate] without create.
func mutate(op mcbp.Opcode, doc any, path []any, value any) (any, bool) {
	if op >= mcbp.OpSubdocArrayPushLast && op <= mcbp.OpSubdocArrayAddUnique && op != mcbp.OpSubdocArrayInsert {
		return within(doc, path, func(container any) (any, bool) {
			list, ok := container.([]any)
			switch {
			case op == mcbp.OpSubdocArrayPushFirst:
				return append([]any{value}, list...), ok
			case op == mcbp.OpSubdocArrayAddUnique &&
				(isContainer(value) || slices.ContainsFunc(list, isContainer) || slices.Contains(list, value)):
				return nil, false
			}
			return append(slices.Clip(list), value), ok
		})
	}
	if len(path) == 0 {
		return nil, false
	}
	last := path[len(path)-1]
	return within(doc, path[:len(path)-1], func(container any) (any, bool) {
		old, exists := entry(container, last)
		list, isList := container.([]any)
		_, isKey := last.(string)
		i, _ := last.(int)
		_, isObject := container.(map[string]any)
		switch op {
		case mcbp.OpSubdocDictUpsert, mcbp.OpSubdocDictAdd:
			if !isObject || !isKey || (exists && op == mcbp.OpSubdocDictAdd) {
				return nil, false
			}
		case mcbp.OpSubdocReplace:
			if !exists {
				return nil, false
			}
		case mcbp.OpSubdocDelete:
			switch {
			case !exists:
				return nil, false
			case isList:
				at := (i + len(list)) % len(list)
				return slices.Delete(slices.Clone(list), at, at+1), true
			}
			object := maps.Clone(container.(map[string]any))
			delete(object, last.(string))
			return object, true
		case mcbp.OpSubdocArrayInsert:
			if !isList || isKey || i < 0 || i > len(list) {
				return nil, false
			}
			return slices.Insert(slices.Clone(list), i, value), true
		case mcbp.OpSubdocCounter:
			n, isNumber := old.(float64)
			delta, _ := value.(float64)
			if (exists && !isNumber) || (!exists && (!isObject || !isKey)) || delta == 0 {
				return nil, false
			}
			value = n + delta
		}
		return with(container, last, value), true
	})
}

func isContainer(v any) bool {
	switch v.(type) {
	case map[string]any, []any:
		return true
	}
	return false
}

// values draws JSON values as they are after decoding, containers draws objects and arrays.
func values(depth int) *rapid.Generator[any] {
	simple := rapid.SampledFrom([]any{nil, true, false, "", "x", `},"a":[`, `\"`, "ü", -3.0, 0.0, 1.0, 2.0})
	if depth == 0 {
		return simple
	}
	return rapid.OneOf(simple, containers(depth))
}

func containers(depth int) *rapid.Generator[any] {
	return rapid.Custom(func(t *rapid.T) any {
		if rapid.Bool().Draw(t, "array") {
			return append([]any{}, rapid.SliceOfN(values(depth-1), 0, 3).Draw(t, "elements")...)
		}
		return rapid.MapOfN(rapid.SampledFrom(keys), values(depth-1), 0, 3).Draw(t, "entries")
	})
}

var keys = []string{"a", "b", "c.d"}

// paths draws a path, as text and as steps.
func paths(t *rapid.T) (text string, steps []any) {
	for range rapid.IntRange(0, 3).Draw(t, "steps") {
		if rapid.Bool().Draw(t, "in an array") {
			i := rapid.IntRange(lastIndex, 3).Draw(t, "index")
			text, steps = fmt.Sprintf("%s[%d]", text, i), append(steps, i)
			continue
		}
		key := rapid.SampledFrom(keys).Draw(t, "key")
		text, steps = strings.TrimPrefix(text+".`"+key+"`", "."), append(steps, key)
	}
	return text, steps
}

func TestMutationsMatchAModelOnDecodedValues(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		model := containers(3).Draw(t, "document")
		doc, err := json.MarshalIndent(model, "", rapid.SampledFrom([]string{"", " ", "\t"}).Draw(t, "indent"))
		require.NoError(t, err)
		for range rapid.IntRange(1, 8).Draw(t, "mutations") {
			op := mcbp.Opcode(rapid.IntRange(int(mcbp.OpSubdocDictAdd), int(mcbp.OpSubdocCounter)).Draw(t, "command"))
			path, steps := paths(t)
			value := values(1).Draw(t, "value")
			encoded, err := json.Marshal(value)
			require.NoError(t, err)

			want, ok := mutate(op, model, steps, value)
			changed, _, status := Mutate(op, doc, path, encoded, false)
			what := fmt.Sprintf("%v %s %s of %s: %s", op, path, encoded, doc, changed)
			require.Equal(t, ok, status == mcbp.StatusSuccess, what)
			if !ok {
				continue
			}
			var got any
			require.NoError(t, json.Unmarshal(changed, &got), what)
			require.Equal(t, want, got, what)
			model, doc = want, changed
		}
	})
}

// Invalid JSON from a peer does no harm.
func TestInvalidJSONDocumentsAreHandledSafely(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		text := rapid.StringOfN(rapid.RuneFrom([]rune("{}[],:\"\\ a1")), 0, 20, -1)
		doc, path, value := text.Draw(t, "document"), text.Draw(t, "path"), text.Draw(t, "value")
		for op := mcbp.OpSubdocGet; op <= mcbp.OpSubdocGetCount; op++ {
			_, _ = Lookup(op, []byte(doc), path)
			changed, _, status := Mutate(op, []byte(doc), path, []byte(value), true)
			if status == mcbp.StatusSuccess && json.Valid([]byte(doc)) {
				assert.Truef(t, json.Valid(changed), "%v %q %q of %q: %q", op, path, value, doc, changed)
			}
		}
		section := XattrObject([]byte(doc))
		_, _ = XattrSection(section)
		SystemXattrs([]byte(doc))
	})
}
