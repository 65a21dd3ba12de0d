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

// A manager polls an agent, and often gets the same large reply again. This file avoids encoding
// and sending such a reply twice. The agent adds a digest to the reply, the manager includes that
// digest in its next request, and the agent leaves out the value if it still matches.

// minDigested is the size, in bytes, from which the agent adds a digest to its reply to any
// read-only request. If the manager quotes the digest in its next request, the agent leaves out an
// unchanged value.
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

// of returns the state of a bucket's copies, encoded by [wire.Pack]. If the state hasn't changed
// since the last call, the result comes from the cache. Whenever it updates the cache, it also
// removes the entries of buckets that are no longer running.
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
