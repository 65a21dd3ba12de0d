package kv_test

import (
	"encoding/binary"
	"net"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// grants answers HELLO with these features, whatever was requested.
func grants(features ...mcbp.Feature) reply {
	var list []byte
	for _, f := range features {
		list = binary.BigEndian.AppendUint16(list, uint16(f))
	}
	return value(list)
}

// Any missing feature except Snappy is an error, and the error names all of them.
func TestAllRefusedFeaturesAreListed(t *testing.T) {
	for _, c := range []struct {
		granted []mcbp.Feature
		missing []mcbp.Feature
		text    string
	}{
		{nil, []mcbp.Feature{
			mcbp.FeatureXattr, mcbp.FeatureCollections, mcbp.FeatureJSON,
		}, "features refused: xattr (0x06), collections (0x12), json (0x0b)"},
		{[]mcbp.Feature{mcbp.FeatureSnappy}, []mcbp.Feature{
			mcbp.FeatureXattr, mcbp.FeatureCollections, mcbp.FeatureJSON,
		}, "xattr (0x06), collections (0x12), json (0x0b)"},
		{
			[]mcbp.Feature{mcbp.FeatureJSON, mcbp.FeatureSnappy},
			[]mcbp.Feature{mcbp.FeatureXattr, mcbp.FeatureCollections},
			"xattr (0x06), collections (0x12)",
		},
		{[]mcbp.Feature{mcbp.FeatureJSON, mcbp.FeatureXattr}, []mcbp.Feature{mcbp.FeatureCollections}, "collections (0x12)"},
		{[]mcbp.Feature{0x0600, 0x1200, 0x0b00}, []mcbp.Feature{mcbp.FeatureXattr, mcbp.FeatureCollections, mcbp.FeatureJSON}, "xattr"},
	} {
		s := newServer(t)
		s.on(mcbp.OpHello, grants(c.granted...))
		_, err := kv.OpenDCP(t.Context(), s.endpoint(), consumerOpen)
		assert.Equal(t, kv.StepHello, step(t, err))
		var refused *kv.FeatureError
		require.ErrorAs(t, err, &refused)
		assert.Equal(t, c.missing, refused.Missing)
		assert.ErrorContains(t, err, c.text)
		assert.Equal(t, mcbp.OpHello, s.last().Opcode(), "it is not opened")
	}
}

// Engines return features in their own order. Extra or repeated ones change nothing.
func TestFeaturesAreComparedAsSets(t *testing.T) {
	for _, granted := range [][]mcbp.Feature{
		{mcbp.FeatureXattr, mcbp.FeatureSnappy, mcbp.FeatureJSON, mcbp.FeatureCollections},
		{mcbp.FeatureCollections, mcbp.FeatureJSON, mcbp.FeatureXattr},
		{mcbp.FeatureCollections, mcbp.FeatureDuplex, mcbp.FeatureJSON, mcbp.FeatureXattr, 0xffff},
		{mcbp.FeatureJSON, mcbp.FeatureJSON, mcbp.FeatureXattr, mcbp.FeatureCollections, mcbp.FeatureXattr},
	} {
		s := newServer(t)
		s.on(mcbp.OpHello, grants(granted...))
		conn, err := kv.OpenDCP(t.Context(), s.endpoint(), consumerOpen)
		require.NoError(t, err)
		require.NoError(t, conn.Close())
	}
}

func TestAFeatureListOfOddLengthIsAProtocolError(t *testing.T) {
	for _, list := range [][]byte{{0}, {0, 6, 0, 0x12, 0, 0x0b, 0}} {
		s := newServer(t)
		s.on(mcbp.OpHello, value(list))
		_, err := kv.OpenDCP(t.Context(), s.endpoint(), consumerOpen)
		assert.Equal(t, kv.StepHello, step(t, err))
		isProtocol(t, err)
	}
}

// Commands only need JSON; older engines support less than we ask for.
func TestCommandConnectionRequiresOnlyJSONFeature(t *testing.T) {
	s := newServer(t)
	s.on(mcbp.OpHello, grants(mcbp.FeatureJSON))
	s.connect()
	s.on(mcbp.OpHello, grants(mcbp.FeatureMutationSeqno, mcbp.FeatureXerror, mcbp.FeatureSelectBucket))
	_, err := kv.Connect(t.Context(), s.endpoint(), "orders")
	var refused *kv.FeatureError
	require.ErrorAs(t, err, &refused)
	assert.Equal(t, []mcbp.Feature{mcbp.FeatureJSON}, refused.Missing)
}

// Both ends of a replication must use the same features: the caller is told what was granted, and
// can ask for less.
func TestNegotiateDCPRequestsOnlyAllowedFeaturesAndReturnsTheGrantedOnes(t *testing.T) {
	for _, c := range []struct {
		without bool
		granted []mcbp.Feature
		snappy  bool
	}{
		{false, []mcbp.Feature{mcbp.FeatureXattr, mcbp.FeatureSnappy, mcbp.FeatureJSON, mcbp.FeatureCollections}, true},
		{false, []mcbp.Feature{mcbp.FeatureXattr, mcbp.FeatureJSON, mcbp.FeatureCollections}, false},
		{true, []mcbp.Feature{mcbp.FeatureXattr, mcbp.FeatureJSON, mcbp.FeatureCollections}, false},
		{true, []mcbp.Feature{mcbp.FeatureXattr, mcbp.FeatureSnappy, mcbp.FeatureJSON, mcbp.FeatureCollections}, false},
	} {
		s := newServer(t)
		var asked []string
		s.on(mcbp.OpHello, func(conn net.Conn, request mcbp.Frame) [][]byte {
			asked = features(request)
			return grants(c.granted...)(conn, request)
		})
		open := producerOpen
		open.WithoutSnappy = c.without
		conn, granted, err := kv.NegotiateDCP(t.Context(), s.endpoint(), open)
		require.NoError(t, err)
		require.NoError(t, conn.Close())
		assert.Equal(t, c.snappy, granted.Snappy)
		want := []string{"0007", "0006", "0012", "000a", "000b"}
		if c.without {
			want = []string{"0007", "0006", "0012", "000b"}
		}
		assert.Equal(t, want, asked)
	}
}

// Granted features change how a connection works, so they must not be probed on the
// connection in use.
func TestSessionProbesFeaturesOnSeparateConnection(t *testing.T) {
	s := newServer(t)
	session := kv.NewSession(s.endpoint(), "orders", nil)
	client, err := session.Client(t.Context())
	require.NoError(t, err)
	s.on(mcbp.OpHello, grants(mcbp.FeatureJSON, mcbp.FeatureReplaceBody, mcbp.FeatureDuplex))
	agreed, err := session.Features(t.Context(), []mcbp.Feature{mcbp.FeatureReplaceBody, mcbp.FeatureAccessDeleted})
	require.NoError(t, err)
	assert.Equal(t, []mcbp.Feature{mcbp.FeatureReplaceBody}, agreed)
	assert.Len(t, s.all(), 2)
	assert.NoError(t, client.Err())
	require.NoError(t, session.Close())
}
