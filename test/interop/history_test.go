package interop

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/stretchr/testify/assert"
)

// Porcupine judges whether each key has behaved like a single variable, on which every request took
// effect at one moment between its call and its return. So it finds stale reads as well as lost
// writes.

type verb string

const (
	verbGet       verb = "get" // also with a touch, which leaves the value as it is
	verbUpsert    verb = "upsert"
	verbInsert    verb = "insert"
	verbReplace   verb = "replace"
	verbRemove    verb = "remove"
	verbIncrement verb = "increment"
)

// absent is the value of a document that doesn't exist.
const absent int64 = 0

type request struct {
	verb  verb
	value int64
	// seen is the value that came with the CAS of a replace.
	seen int64
}

type result string

const (
	succeeded result = "ok"
	notFound  result = "not found"
	// exists is also the result of a wrong CAS. A touch changes the CAS, so that says nothing about
	// the value.
	exists result = "exists"
	// unknown means that the change may be made at any later time, or never.
	unknown result = "unknown"
)

type response struct {
	result result
	// value is what a get or an increment has returned.
	value int64
}

// apply returns the value after a request, and the response if all goes well.
func (r request) apply(value int64) (int64, response) {
	switch {
	case r.verb == verbUpsert, r.verb == verbInsert && value == absent:
		return r.value, response{result: succeeded}
	case value == absent:
		return value, response{result: notFound}
	case r.verb == verbGet:
		return value, response{succeeded, value}
	case r.verb == verbIncrement:
		return value + 1, response{succeeded, value + 1}
	case r.verb == verbRemove:
		return absent, response{result: succeeded}
	case r.verb == verbReplace && value == r.seen:
		return r.value, response{result: succeeded}
	}
	return value, response{result: exists}
}

var documentModel = porcupine.Model{
	Init: func() any { return absent },
	Step: func(state, input, output any) (bool, any) {
		before, asked, got := state.(int64), input.(request), output.(response)
		if asked.verb == verbReplace && got.result == exists {
			return before != absent, before
		}
		after, want := asked.apply(before)
		return got == want || got.result == unknown, after
	},
}

// history has the requests for each key. Their times count from began.
type history struct {
	began time.Time
	mu    sync.Mutex
	of    map[string][]porcupine.Operation
}

func newHistory() *history {
	return &history{began: time.Now(), of: map[string][]porcupine.Operation{}}
}

// add records a request that has just returned.
func (h *history) add(key string, called time.Time, asked request, got response) {
	returned := int64(time.Since(h.began))
	if got.result == unknown {
		returned = math.MaxInt64
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.of[key] = append(h.of[key], porcupine.Operation{Input: asked, Output: got, Call: int64(called.Sub(h.began)), Return: returned})
}

// judge fails the test unless the requests for each key are linearizable.
func (h *history) judge(t testing.TB) {
	t.Helper()
	var wrong []string
	requests := 0
	for _, key := range slices.Sorted(maps.Keys(h.of)) {
		requests += len(h.of[key])
		if verdict := porcupine.CheckOperationsTimeout(documentModel, h.of[key], testTimeout); verdict != porcupine.Ok {
			if wrong = append(wrong, key); len(wrong) <= 3 {
				t.Errorf("%s is %s:\n%s", key, verdict, h.describe(key))
			}
		}
	}
	t.Logf("Porcupine: %d requests for %d keys, %d keys not linearizable", requests, len(h.of), len(wrong))
}

func (h *history) describe(key string) string {
	clock := func(at int64) string {
		if at == math.MaxInt64 {
			return "never"
		}
		return h.began.Add(time.Duration(at)).Format("15:04:05.000")
	}
	var lines strings.Builder
	for _, o := range slices.SortedFunc(slices.Values(h.of[key]), func(a, b porcupine.Operation) int {
		return cmp.Compare(a.Call, b.Call)
	}) {
		fmt.Fprintf(&lines, "%s to %s: %+v %+v\n", clock(o.Call), clock(o.Return), o.Input, o.Output)
	}
	return lines.String()
}

func TestTheModelOfADocument(t *testing.T) {
	type step struct {
		request
		response
	}
	ok := response{result: succeeded}
	write := func(value int64) step { return step{request{verb: verbUpsert, value: value}, ok} }
	read := func(value int64) step { return step{request{verb: verbGet}, response{succeeded, value}} }
	replace := func(seen, value int64) step { return step{request{verbReplace, value, seen}, ok} }
	count := func(to int64) step { return step{request{verb: verbIncrement}, response{succeeded, to}} }
	remove, maybe := step{request{verb: verbRemove}, ok}, step{request{verb: verbUpsert, value: 20}, response{result: unknown}}
	for name, c := range map[string]struct {
		legal bool
		steps []step
	}{
		"all goes well":            {true, []step{write(10), count(11), replace(11, 20), read(20), remove}},
		"an unknown write is late": {true, []step{write(10), maybe, read(10), read(20)}},
		"or is never made":         {true, []step{write(10), maybe, read(10)}},
		"or is undone":             {false, []step{write(10), maybe, read(20), read(10)}},
		"a write is lost":          {false, []step{write(10), write(20), read(10)}},
		"a deletion is lost":       {false, []step{write(10), remove, read(10)}},
		"an increment is lost":     {false, []step{write(10), count(11), count(11)}},
		"a CAS is used twice":      {false, []step{write(10), replace(10, 20), replace(10, 30)}},
	} {
		var operations []porcupine.Operation
		for i, s := range c.steps {
			operations = append(operations, porcupine.Operation{
				Input: s.request, Output: s.response, Call: int64(2 * i), Return: int64(2*i + 1),
			})
			if s.result == unknown {
				operations[i].Return = math.MaxInt64
			}
		}
		assert.Equal(t, c.legal, porcupine.CheckOperations(documentModel, operations), name)
	}
}
