package kvnode_test

import (
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Extended attributes as they are encoded in a value: _s and u, both with the value 1.
const (
	systemXattr = "\x00\x00\x00\x05_s\x001\x00"
	bothXattrs  = "\x00\x00\x00\x11" + systemXattr + "\x00\x00\x00\x04u\x001\x00"
	onlySystem  = "\x00\x00\x00\x09" + systemXattr
)

// withXattrs adds a document with both attributes. With [mcbp.SubdocCreateAsDeleted] it
// has nothing else.
func withXattrs(c *client, vb uint16, key string, expiry byte, flags mcbp.SubdocFlags) {
	path := func(name string, flags mcbp.SubdocPathFlags) []byte {
		return append([]byte{byte(mcbp.OpSubdocDictUpsert), byte(flags), 0, byte(len(name)), 0, 0, 0, 1}, name+"1"...)
	}
	value := slices.Concat(path("_s", mcbp.SubdocXattr), path("u", mcbp.SubdocXattr))
	want := mcbp.StatusSubdocSuccessDeleted
	if flags == 0 {
		value, want = append(value, path("a", 0)...), mcbp.StatusSuccess
	}
	f := c.do(&mcbp.Packet{
		Opcode: mcbp.OpSubdocMultiMutation, VBucket: vb, Key: []byte(key),
		Extras: []byte{0, 0, 0, expiry, byte(mcbp.SubdocAdd | flags)}, Value: value,
	})
	require.Equal(c.t, want, f.Status())
}

// A consumer gets extended attributes only if it asked for them, and those of users in deletions
// only if it asked for these too.
func TestConsumersGetTheExtendedAttributesThatTheyAskFor(t *testing.T) {
	began := time.Now()
	var later atomic.Int64
	n := startNode(t, "n0", func(o *kvnode.Options) {
		o.Now = func() time.Time { return began.Add(time.Duration(later.Load())) }
	})
	c := login(t, n, mcbp.FeatureXattr, mcbp.FeatureJSON)
	c.setVBucket(7, mcbp.VBucketActive)
	withXattrs(c, 7, "live", 0, 0)
	withXattrs(c, 7, "staged", 0, mcbp.SubdocCreateAsDeleted)
	withXattrs(c, 7, "deleted", 0, 0)
	withXattrs(c, 7, "expired", 10, 0)
	c.del(7, "deleted")
	later.Store(int64(time.Minute))
	assert.Equal(t, mcbp.StatusKeyNotFound, c.get(7, "expired").Status())

	type value struct {
		text     string
		datatype mcbp.Datatype
	}
	body := value{`{"a":1}`, mcbp.DatatypeJSON}
	all := value{bothXattrs + body.text, mcbp.DatatypeJSON | mcbp.DatatypeXattr}
	system := value{onlySystem, mcbp.DatatypeXattr}
	for flags, want := range map[uint32][]value{
		0:                   {body, {}, {}, {}},
		mcbp.OpenFlagXattrs: {all, system, system, system},
		mcbp.OpenFlagXattrs | mcbp.OpenFlagDeletedUserXattrs: {all, {bothXattrs, mcbp.DatatypeXattr}, system, system},
	} {
		reader := login(t, n, mcbp.FeatureXattr, mcbp.FeatureJSON)
		reader.write(mcbp.Open{Name: "reader", Flags: mcbp.OpenFlagProducer | flags}.Append(nil))
		require.Equal(t, mcbp.StatusSuccess, reader.read().Status())
		reader.stream(mcbp.StreamRequest{VBucket: 7, End: mcbp.EndSeqnoForever})
		require.Equal(t, mcbp.OpDCPSnapshotMarker, reader.read().Opcode())
		var got []value
		for range want {
			f := reader.read()
			got = append(got, value{string(f.Value()), f.Datatype()})
		}
		assert.Equal(t, want, got, "%#x", flags)
	}
}
