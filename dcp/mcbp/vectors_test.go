package mcbp

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"
	"unicode"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestFrames decodes the frames in testdata/frames, and encodes them again. Each begins with the
// header: magic, opcode, length of the key, length of the extras, datatype, vbucket or status,
// length of the body, opaque, CAS. In magic 08 the length of the key has a byte less, and that of
// the framing extras comes before it.
func TestFrames(t *testing.T) {
	datadriven.RunTest(t, "testdata/frames", func(t *testing.T, d *datadriven.TestData) string {
		digits := d.Cmd
		for _, arg := range d.CmdArgs {
			digits += arg.Key
		}
		f := frameOf(t, digits+strings.ReplaceAll(d.Input, "\n", ""))
		require.Equal(t, f, packetOf(f).Frame())
		m, known, err := decode(f)
		if !known {
			m = packetOf(f)
		}
		require.NoError(t, err)
		assert.Equal(t, "before"+string(f), string(m.Append([]byte("before"))), "Append adds, it does not replace")
		return describe(m) + "\n"
	})
}

// describe names a message and its fields, without those that are zero.
func describe(m message) string {
	v := reflect.ValueOf(m).Elem()
	var fields []string
	for i := range v.NumField() {
		field, format := v.Field(i), "%s %#x"
		switch value := field.Interface().(type) {
		case fmt.Stringer, bool:
			format = "%s %v"
		case []byte:
			if !bytes.ContainsFunc(value, unicode.IsControl) {
				format = "%s %q"
			}
		case string:
			format = "%s %q"
		}
		if !field.IsZero() {
			fields = append(fields, fmt.Sprintf(format, v.Type().Field(i).Name, field.Interface()))
		}
	}
	return v.Type().Name() + ": " + strings.Join(fields, ", ")
}

func frameOf(t testing.TB, spaced string) Frame {
	t.Helper()
	raw, err := hex.DecodeString(strings.ReplaceAll(spaced, " ", ""))
	require.NoError(t, err)
	f, rest, err := Parse(raw, DefaultMaxBody)
	require.NoError(t, err)
	require.Empty(t, rest)
	return f
}

func unhex(t testing.TB, digits string) []byte {
	t.Helper()
	b, err := hex.DecodeString(strings.ReplaceAll(digits, " ", ""))
	require.NoError(t, err)
	return b
}

func TestOurOpenFrameMatchesRecordedManagers(t *testing.T) {
	f := Frame(Open{Name: "n", Flags: OpenFlagsReplicaConsumer, ConsumerName: `a"b`}.Append(nil))
	assert.True(t, bytes.HasSuffix(f, []byte(`n{"consumer_name": "a\"b"}`)), "%q", f.Value())
	assert.Equal(t, DatatypeJSON, f.Datatype())
	m, err := ParseOpen(f)
	require.NoError(t, err)
	assert.Equal(t, `a"b`, m.ConsumerName)
}

func TestPackedSystemEvents(t *testing.T) {
	for name, v := range map[string]struct {
		event   EventID
		version uint8
		hex     string
		want    PackedEvent
	}{
		"collection begins": {
			EventCollectionBegin, EventPackedV0, "00000000000000aa 00000008 00000009", PackedEvent{Manifest: 0xaa, Scope: 8, Collection: 9},
		},
		"collection begins, with a time to live": {
			EventCollectionBegin, EventPackedV1, "00000000000000aa 00000008 00000009 0000000f",
			PackedEvent{Manifest: 0xaa, Scope: 8, Collection: 9, MaxTTL: 15},
		},
		"collection ends": {
			EventCollectionEnd, EventPackedV0, "00000000000000aa 00000008 00000009", PackedEvent{Manifest: 0xaa, Scope: 8, Collection: 9},
		},
		"scope created": {EventScopeCreate, EventPackedV0, "00000000000000aa 00000008", PackedEvent{Manifest: 0xaa, Scope: 8}},
		"scope dropped": {EventScopeDrop, EventPackedV0, "00000000000000aa 00000008", PackedEvent{Manifest: 0xaa, Scope: 8}},
	} {
		value := v.want.AppendPacked([]byte("x"), v.event, v.version)
		assert.Equal(t, "x"+string(unhex(t, v.hex)), string(value), name)
		m := SystemEvent{Event: v.event, Version: v.version, Value: value[1:]}
		if v.event == EventCollectionBegin || v.event == EventScopeCreate {
			m.Key = []byte("name")
		}
		again, err := ParseSystemEvent(m.Append(nil))
		require.NoError(t, err, name)
		packed, ok := again.Packed()
		assert.True(t, ok, name)
		assert.Equal(t, v.want, packed, name)
	}
	_, ok := (&SystemEvent{Version: EventFlatBuffers}).Packed()
	assert.False(t, ok)
	assert.Panics(t, func() { PackedEvent{}.AppendPacked(nil, EventCollectionModify, EventPackedV0) })
	assert.Panics(t, func() { PackedEvent{}.AppendPacked(nil, EventScopeDrop, EventPackedV1) })
	assert.Panics(t, func() { PackedEvent{}.AppendPacked(nil, EventScopeDrop, EventFlatBuffers) })
	assert.Equal(t, "collection ends", EventCollectionEnd.String())
	assert.Equal(t, "event 2", EventID(2).String())
}

func TestCacheRecords(t *testing.T) {
	first, rest, err := NextCacheRecord(cacheRecords())
	require.NoError(t, err)
	assert.Equal(t, CacheRecord{
		CAS: 1, BySeqno: 2, RevSeqno: 3, Flags: 4, Expiration: 5,
		Datatype: DatatypeJSON, Hint: 6, Key: []byte("\x08k"), Value: []byte("{}"),
	}, first)
	second, rest, err := NextCacheRecord(rest)
	require.NoError(t, err)
	assert.Equal(t, CacheRecord{CAS: 7, BySeqno: 1, RevSeqno: 8, Key: []byte("\x00key"), Value: []byte{}}, second)
	assert.Empty(t, rest)
	_, _, err = NextCacheRecord(rest)
	assert.ErrorContains(t, err, "truncated record")
}

// A client's durable write: the requirement is a frame info, before everything else.
func TestDurableSetTestVector(t *testing.T) {
	f := frameOf(t, "08 01 04 05 08 00 0005 00000013 00000007 0000000000000000 13 02 01f4 0000000000000000 6b65793031 7677")
	info, rest, err := NextFrameInfo(f.FramingExtras())
	require.NoError(t, err)
	assert.Empty(t, rest)
	assert.Equal(t, FrameInfoDurability, info.ID)
	d, err := ParseDurability(info.Data)
	require.NoError(t, err)
	assert.Equal(t, Durability{Level: DurabilityMajorityAndPersist, Timeout: 500 * time.Millisecond}, d)
	p := packetOf(f)
	p.FramingExtras = d.AppendInfo(nil)
	assert.Equal(t, []byte(f), []byte(p.Frame()))
	known, err := CheckLayout(f)
	assert.False(t, known, "a client's command")
	assert.NoError(t, err)
}

func TestFramingExtrasShiftOffsetsOfLaterFields(t *testing.T) {
	f := frameOf(t, "08 57 03 05 1f 00 0005 00000029 01000000 0000000000000000 220001"+strings.Repeat("00", 31)+"6b65793031 7677")
	assert.Equal(t, []byte{0x22, 0, 1}, f.FramingExtras())
	assert.Equal(t, 31, f.ExtrasLen())
	assert.Equal(t, "key01", string(f.Key()))
	assert.Equal(t, "vw", string(f.Value()))
	m, err := ParseMutation(f)
	require.NoError(t, err)
	assert.Equal(t, "key01", string(m.Key))
}
