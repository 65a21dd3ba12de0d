package serve

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/internal/util/strictjson"
)

func TestABodyIsReadByTheRulesOfEncodingJSON(t *testing.T) {
	for body, want := range map[string][]string{
		``:                               nil,
		`null`:                           nil,
		`{"KEEP": ["a"]}`:                {"a"},
		`{"keep": ["a"], "keep": ["b"]}`: {"b"},
		"{\"keep\": [\"\xff\"]}":         {"\uFFFD"},
	} {
		request, err := read[rebalance.Request](httptest.NewRequest(http.MethodPost, "/", strings.NewReader(body)))
		require.NoError(t, err, body)
		assert.Equal(t, want, request.Keep, body)
	}
}

// Version 2 of encoding/json refuses some types that version 1 decodes, and names that match two
// fields.
func TestEveryFieldOfEveryRequestCanBeDecoded(t *testing.T) {
	seen := map[reflect.Type]bool{}
	var check func(reflect.Type)
	check = func(typ reflect.Type) {
		if seen[typ] {
			return
		}
		seen[typ] = true
		switch typ.Kind() {
		case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
			check(typ.Elem())
		case reflect.Struct:
			for _, field := range reflect.VisibleFields(typ) {
				name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
				body := `{"` + strings.ToUpper(name) + `": null}`
				old := json.NewDecoder(strings.NewReader(body))
				old.DisallowUnknownFields()
				if old.Decode(reflect.New(typ).Interface()) == nil {
					assert.NoError(t, strictjson.Decode(strings.NewReader(body), reflect.New(typ).Interface()), "%v: %s", typ, body)
					check(field.Type)
				}
			}
		}
	}
	for _, r := range (&Manager{registry: prometheus.NewRegistry()}).routes() {
		if r.json.in != nil {
			check(r.json.in)
		}
	}
	assert.Contains(t, seen, reflect.TypeFor[rebalance.Plan]())
}
