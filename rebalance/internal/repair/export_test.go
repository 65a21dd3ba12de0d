package repair

import (
	"encoding/binary"
	"hash/maphash"
	"reflect"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/insync"
)

// Memory is what a manager knows about the bucket "b" beyond the store. It is nil for a manager
// that has just started.
type Memory = *insync.Tracker

// Remembering returns a repairer with a clock that stands still, and with its own copy of a memory.
func Remembering(e Env, memory Memory, now time.Time) *Repairer {
	r := New(e)
	r.now = func() time.Time { return now }
	if memory != nil {
		record := r.record("b")
		record.uuid, record.tracker = "u", memory.Clone()
	}
	return r
}

// MemoryOf returns the memory of a repairer that is no longer used.
func MemoryOf(r *Repairer) Memory { return r.record("b").tracker }

// Fingerprint hashes all that a value contains or points to.
func Fingerprint(seed maphash.Seed, value any) uint64 {
	return fingerprint(seed, reflect.ValueOf(value))
}

func fingerprint(seed maphash.Seed, v reflect.Value) (sum uint64) {
	mix := func(a, b uint64) uint64 {
		var both [16]byte
		binary.LittleEndian.PutUint64(both[:], a)
		binary.LittleEndian.PutUint64(both[8:], b)
		return maphash.Bytes(seed, both[:])
	}
	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		if !v.IsNil() {
			sum = fingerprint(seed, v.Elem())
		}
	case reflect.Struct:
		for _, field := range v.Fields() {
			sum = mix(sum, fingerprint(seed, field))
		}
	case reflect.Slice, reflect.Array:
		for i := range v.Len() {
			sum = mix(sum, fingerprint(seed, v.Index(i)))
		}
	case reflect.Map:
		for entry := v.MapRange(); entry.Next(); { // a sum doesn't depend on the order
			sum += mix(fingerprint(seed, entry.Key()), fingerprint(seed, entry.Value()))
		}
	case reflect.String:
		sum = maphash.String(seed, v.String())
	case reflect.Bool:
		sum = maphash.Comparable(seed, v.Bool())
	case reflect.Int, reflect.Int64:
		sum = uint64(v.Int())
	default:
		sum = v.Uint()
	}
	return sum
}
