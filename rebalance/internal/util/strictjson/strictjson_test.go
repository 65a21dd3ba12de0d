package strictjson

import (
	"encoding/json"
	"errors"
	"io"
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type request struct {
	Name    string           `json:"name"`
	MaxTTL  *int             `json:"max_ttl"`
	Timeout time.Duration    `json:"timeout"`
	At      time.Time        `json:"at"`
	Addr    netip.Addr       `json:"addr"`
	Pair    [2]uint16        `json:"pair"`
	Key     []byte           `json:"key"`
	Limits  map[uint32]int64 `json:"limits"`
	Raw     json.RawMessage  `json:"raw"`
	Inner   *request         `json:"inner"`
}

// lenient are valid for encoding/json. Most of them are not by the defaults of its version 2.
var lenient = []string{
	`{"NAME": "a", "Max_TTL": 1}`,
	`{"name": "a", "name": "b", "Name": "c"}`,
	`{"inner": {"name": "a"}, "inner": {"max_ttl": 1}}`,
	`{"name": "a", "name": null, "max_ttl": null}`,
	"{\"name\": \"a\xff\\ud800\"}",
	"{\"raw\": {\"a\": \"\xff\", \"a\": 2}}",
	`{"limits": {"8": 1, "8": 2}}`,
	`{"timeout": 1000000000}`,
	`{"at": "2027-01-02T3:04:05,6Z"}`,
	`{"pair": [1]}`,
	`{"pair": [1, 2, 3]}`,
	`{"key": "YW\nJj"}`,
	`{"key": [1, 2]}`,
	" null\n",
}

// decodeWithVersion1 decodes a body as releases up to 1.4 do.
func decodeWithVersion1(body string) (r request, ok bool) {
	in := json.NewDecoder(strings.NewReader(body))
	in.DisallowUnknownFields()
	if in.Decode(&r) != nil {
		return r, false
	}
	_, err := in.Token()
	return r, errors.Is(err, io.EOF)
}

func FuzzTheSameRequestsAreValidAsWithVersion1(f *testing.F) {
	for _, body := range lenient {
		_, ok := decodeWithVersion1(body)
		require.True(f, ok, body)
		f.Add(body)
	}
	for _, body := range []string{``, `{`, `{"maxttl": 1}`, `{"max-ttl": 1}`, `{"max_ttl": "1"}`, `{"max_ttl": 1.0}`, `{},`, `{} 1`} {
		f.Add(body)
	}
	f.Fuzz(func(t *testing.T, body string) {
		var got request
		err := Decode(strings.NewReader(body), &got)
		want, ok := decodeWithVersion1(body)
		require.Equal(t, ok, err == nil, "%q: %v", body, err)
		if ok {
			assert.Equal(t, want, got, body)
		}
	})
}

func TestErrorsSayWhatIsWrong(t *testing.T) {
	for body, want := range map[string]error{
		" ":                        io.EOF,
		`{} {}`:                    ErrMoreData,
		`{}]`:                      ErrMoreData,
		`{"inner": {"size": "a"}}`: &UnknownFieldError{Field: "inner.size"},
		`[]`:                       &TypeError{Value: "array", Type: reflect.TypeFor[request]()},
		`{"name": 1234}`:           &TypeError{Field: "name", Value: "number", Type: reflect.TypeFor[string]()},
		`{"max_ttl": "secret"}`:    &TypeError{Field: "max_ttl", Value: "string", Type: reflect.TypeFor[int]()},
		`{"pair": [1, 70000]}`:     &TypeError{Field: "pair.1", Value: "number 70000", Type: reflect.TypeFor[uint16]()},
	} {
		assert.Equal(t, want, Decode(strings.NewReader(body), new(request)), body)
	}
	assert.ErrorContains(t, Decode(strings.NewReader(`{"addr": "x"}`), new(request)), "addr: ParseAddr")
	assert.ErrorIs(t, Decode(strings.NewReader(`{"name": `), new(request)), io.ErrUnexpectedEOF)
}

// The control API recognises a body that is too large by the reader's error.
func TestTheReadersErrorIsKept(t *testing.T) {
	broken := io.MultiReader(strings.NewReader(`{"name": "a`), iotest.ErrReader(assert.AnError))
	assert.ErrorIs(t, Decode(broken, new(request)), assert.AnError)
}
