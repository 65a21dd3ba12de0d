package faults

import (
	"context"
	"fmt"
	"regexp"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/store"
)

// surroundings are what the programs of a cluster get from their machines.
type surroundings struct {
	// clock is how far the manager's clock is ahead, in nanoseconds.
	clock atomic.Int64
}

// surround carries out the steps that change the surroundings.
//
//	clock DURATION              how far the clock of this manager and the next ones is ahead; a running manager's clock jumps
func (w *world) surround(words []string) {
	switch words[0] {
	case "clock":
		ahead, err := time.ParseDuration(words[1])
		require.NoError(w.t, err)
		w.around.clock.Store(int64(ahead))
	default:
		require.Fail(w.t, "no such step", "%q", words)
	}
}

// surroundedStore is the store as a manager with a wrong clock sees it. A simulation has only one clock, so the times in the store are shifted
// instead: forward when they are written, and back when they are read. Times in memory stay as they are, like readings of a monotonic clock.
type surroundedStore struct {
	store.Store
	*surroundings
}

var (
	storedTime = regexp.MustCompile(`"(199\d|20\d\d)-\d\d-\d\dT[^"\\]+"`) // neither zero nor 1970, which stand for unknown times
	timeInKey  = regexp.MustCompile(`\d{20}`)
)

func shiftValue(value []byte, by int64) []byte {
	if by == 0 {
		return value
	}
	return storedTime.ReplaceAllFunc(value, func(text []byte) []byte {
		var at time.Time
		if at.UnmarshalJSON(text) != nil {
			return text
		}
		return strconv.AppendQuote(nil, at.Add(time.Duration(by)).Format(time.RFC3339Nano))
	})
}

func shiftKey(key string, by int64) string {
	return timeInKey.ReplaceAllStringFunc(key, func(digits string) string {
		at, err := strconv.ParseInt(digits, 10, 64)
		if err != nil {
			return digits
		}
		return fmt.Sprintf("%020d", at+by)
	})
}

func (s surroundedStore) Get(ctx context.Context, key string) (value []byte, revision uint64, err error) {
	ahead := s.clock.Load()
	value, revision, err = s.Store.Get(ctx, shiftKey(key, ahead))
	return shiftValue(value, -ahead), revision, err
}

func (s surroundedStore) List(ctx context.Context, prefix string) ([]store.Entry, error) {
	ahead := s.clock.Load()
	entries, err := s.Store.List(ctx, prefix)
	for i, e := range entries {
		entries[i].Key, entries[i].Value = shiftKey(e.Key, -ahead), shiftValue(e.Value, -ahead)
	}
	return entries, err
}

func (s surroundedStore) CompareAndSet(ctx context.Context, key string, value []byte, expected uint64) (uint64, error) {
	ahead := s.clock.Load()
	return s.Store.CompareAndSet(ctx, shiftKey(key, ahead), shiftValue(value, ahead), expected)
}

func (s surroundedStore) Delete(ctx context.Context, key string, expected uint64) error {
	return s.Store.Delete(ctx, shiftKey(key, s.clock.Load()), expected)
}
