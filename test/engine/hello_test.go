package engine

import (
	"bufio"
	"bytes"
	"maps"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// bare returns an authenticated connection without a HELLO.
func bare(t *testing.T, ep kv.Endpoint) *peer {
	conn, err := (&net.Dialer{Timeout: testTimeout}).DialContext(t.Context(), "tcp", ep.Addr)
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	require.NoError(t, conn.SetDeadline(time.Now().Add(testTimeout)))
	p := &peer{t, conn, bufio.NewReader(conn)}
	if ep.Credentials.User != "" {
		p.login(ep.Credentials)
	}
	return p
}

func (p *peer) ask(request *mcbp.Packet) mcbp.Status {
	p.send(request.Frame())
	return p.until(request.Opcode, true).Status()
}

// greeted returns a connection to the bucket with these features.
func greeted(b *bucket, features ...mcbp.Feature) *peer {
	p := bare(b.t, b.node.endpoint)
	require.Equal(b.t, mcbp.StatusSuccess, p.ask(hello(features...)))
	require.Equal(b.t, mcbp.StatusSuccess, p.ask(&mcbp.Packet{Opcode: mcbp.OpSelectBucket, Key: []byte(b.name)}))
	return p
}

func hello(features ...mcbp.Feature) *mcbp.Packet {
	return &mcbp.Packet{Opcode: mcbp.OpHello, Key: []byte("rules"), Value: mcbp.AppendFeatures(nil, features)}
}

// Without extended errors, some refusals just close the connection.
func TestARefusalBeforeHelloEndsTheConnection(t *testing.T) {
	on := theNode(t)
	on.mustBeOurs(t)
	b := createOn(t, on)
	open := mcbp.Open{Name: "c"}
	weak := on.lacking(t, "DcpConsumer", b.name)
	choose := &mcbp.Packet{Opcode: mcbp.OpSelectBucket, Key: []byte(b.name)}

	silent := bare(t, weak)
	require.Equal(t, mcbp.StatusSuccess, silent.ask(choose))
	silent.send(open.Append(nil))
	f, err := silent.read()
	assert.Error(t, err, "%v", f)

	reported := bare(t, weak)
	require.Equal(t, mcbp.StatusSuccess, reported.ask(hello(mcbp.FeatureXerror)))
	require.Equal(t, mcbp.StatusSuccess, reported.ask(choose))
	reported.send(open.Append(nil))
	assert.Equal(t, mcbp.StatusNoAccess, reported.until(mcbp.OpDCPOpen, true).Status())
}

// A node has the features that it grants in HELLO: the capabilities in the published map are
// derived from them.
func TestANodeSupportsTheFeaturesThatItGrants(t *testing.T) {
	b := createBucket(t)
	commands := map[mcbp.Feature][]mcbp.Opcode{
		mcbp.FeatureCollections:       {mcbp.OpGetCollectionID},
		mcbp.FeatureReplaceBody:       {opSubdocMutations},
		mcbp.FeatureSubdocReplicaRead: {opSubdocLookups, mcbp.OpRangeScanCreate}, // scans have no feature of their own
	}
	features := slices.Collect(maps.Keys(commands))
	p := bare(t, b.node.endpoint)
	p.send(hello(features...).Frame())
	granted := p.until(mcbp.OpHello, true).Value()
	for feature, opcodes := range commands {
		has := true
		for _, opcode := range opcodes {
			answer, err := b.Do(t.Context(), &mcbp.Packet{Opcode: opcode})
			require.NoError(t, err)
			has = has && answer.Status() != mcbp.StatusUnknownCommand
		}
		t.Logf("%v: %v", feature, has)
		assert.Equal(t, has, bytes.Contains(granted, mcbp.AppendFeatures(nil, []mcbp.Feature{feature})), "%v", feature)
	}
}

const (
	opSubdocLookups   mcbp.Opcode = 0xd0
	opSubdocMutations mcbp.Opcode = 0xd1
)

// Clients with collections get the vbucket's seqno. Others get that of the default collection.
func TestLegacyClientsGetTheSeqnosOfTheDefaultCollection(t *testing.T) {
	b := createServing(t)
	b.fill(3, 5)
	require.NoError(t, b.SetManifest(t.Context(), manifest(2, "orders:8")))
	seqnos := func(features ...mcbp.Feature) []byte {
		p := greeted(b, features...)
		p.send((&mcbp.Packet{Opcode: mcbp.OpGetAllVBSeqnos}).Frame())
		return p.until(mcbp.OpGetAllVBSeqnos, true).Value()
	}
	assert.Equal(t, []byte{0, 3, 0, 0, 0, 0, 0, 0, 0, 5}, seqnos())
	assert.Equal(t, []byte{0, 3, 0, 0, 0, 0, 0, 0, 0, 6}, seqnos(mcbp.FeatureCollections), "the creation of a collection counts")
}
