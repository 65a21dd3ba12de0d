package nodeagent

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"maps"
	"slices"
	"sync"

	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// This file avoids encoding and sending a value that the manager already has.

// minDigested is the size in bytes from which the value in an answer gets a digest. The answer to a
// query for copies always gets one if it is in the form of [wire.Pack], however small it is.
const minDigested = 4 << 10

func digest(value []byte) string {
	hash := sha256.Sum256(value)
	return base64.RawStdEncoding.EncodeToString(hash[:])
}

// shorten removes the value from answer if the manager already has that value, or if it is larger
// than the manager accepts.
func shorten(answer *wire.Answer, r *wire.Request) {
	tooLarge := r.MaxValue > 0 && len(answer.Value) > r.MaxValue
	if answer.Digest == "" && (tooLarge || len(answer.Value) >= minDigested) {
		answer.Digest = digest(answer.Value)
	}
	if answer.Unchanged = r.Known != "" && answer.Digest == r.Known; answer.Unchanged || tooLarge {
		answer.Value = nil
	}
}

// encodedAnswer is an answer to a query, with its JSON and digest.
type encodedAnswer struct {
	copies workercmd.Copies
	value  json.RawMessage
	digest string
}

// encodings caches the last encoded answer for each bucket. It is safe for concurrent use, and the
// zero value is empty.
type encodings struct {
	mu   sync.Mutex
	last map[string]encodedAnswer
}

// of returns copies in packed form, from the cache if they are unchanged. If they have changed, it
// also evicts the buckets that are no longer running.
func (e *encodings) of(bucket string, copies workercmd.Copies, running func() []string) (encodedAnswer, error) {
	e.mu.Lock()
	last, known := e.last[bucket]
	e.mu.Unlock()
	if known && copies.Repeats(last.copies) {
		return last, nil
	}
	value, err := json.Marshal(wire.Pack(copies))
	if err != nil {
		return encodedAnswer{}, err
	}
	next, buckets := encodedAnswer{copies, value, digest(value)}, running()
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.last == nil {
		e.last = map[string]encodedAnswer{}
	}
	e.last[bucket] = next
	maps.DeleteFunc(e.last, func(name string, _ encodedAnswer) bool { return !slices.Contains(buckets, name) })
	return next, nil
}
