package engine

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// A client that negotiated extended errors is told which privilege is missing.
func TestAMissingPrivilegeIsNamed(t *testing.T) {
	on := theNode(t)
	on.mustBeOurs(t)
	b := createOn(t, on)
	b.become(3, mcbp.VBucketActive)
	for privilege, try := range map[string]func(ctx context.Context, ep kv.Endpoint, bucket string) error{
		"DcpConsumer": func(ctx context.Context, ep kv.Endpoint, bucket string) error {
			_, err := kv.OpenDCP(ctx, ep, kv.DCPOpen{Bucket: bucket, Name: "c", Role: kv.Consumer, ConsumerName: "n0"})
			return err
		},
		"DcpProducer": func(ctx context.Context, ep kv.Endpoint, bucket string) error {
			_, err := kv.OpenDCP(ctx, ep, kv.DCPOpen{Bucket: bucket, Name: "p", Role: kv.Producer})
			return err
		},
		"NodeSupervisor": func(ctx context.Context, ep kv.Endpoint, bucket string) error {
			client, err := kv.Connect(ctx, ep, bucket)
			require.NoError(t, err)
			defer func() { _ = client.Close() }()
			return client.SetVBucket(ctx, 4, mcbp.VBucketReplica, nil)
		},
		"SimpleStats": func(ctx context.Context, ep kv.Endpoint, bucket string) error {
			client, err := kv.Connect(ctx, ep, bucket)
			require.NoError(t, err)
			defer func() { _ = client.Close() }()
			_, err = client.VBucketDetails(ctx, 3)
			return err
		},
	} {
		err := try(t.Context(), on.lacking(t, privilege, b.name), b.name)
		if assert.ErrorIs(t, err, mcbp.StatusNoAccess, privilege) {
			assert.ErrorContains(t, err, privilege)
		}
	}
}

// For streams, engines only say that a privilege is missing, not which.
func TestStreamsNeedAPrivilege(t *testing.T) {
	on := theNode(t)
	on.mustBeOurs(t)
	b := createOn(t, on)
	b.become(3, mcbp.VBucketActive)
	weak := *b
	weak.node = &node{name: on.name, endpoint: on.lacking(t, "DcpStream", b.name)}
	consumer := weak.dcp("replication:weak", kv.Producer)
	consumer.send(mcbp.StreamRequest{VBucket: 3, Opaque: mcbp.Opaque{1}, End: mcbp.EndSeqnoForever}.Append(nil))
	assert.Equal(t, mcbp.StatusNoAccess, consumer.until(mcbp.OpDCPStreamReq, true).Status())
}

// Without that privilege, engines would leave the scope _system out of every stream.
func TestAReplicationNeedsThePrivilegeForSystemCollections(t *testing.T) {
	on := realEngine(t, "privilege for system collections")
	on.mustBeOurs(t)
	b := createOn(t, on)
	require.NoError(t, b.EnableTraffic(t.Context()))
	open := func(ep kv.Endpoint) error {
		conn, err := kv.OpenDCP(t.Context(), ep, kv.DCPOpen{Bucket: b.name, Name: "p", Role: kv.Producer, RequireTraffic: true})
		if err == nil {
			kv.Abort(conn)
		}
		return err
	}
	weak := on.lacking(t, "SystemCollectionLookup", b.name)
	require.NoError(t, open(weak), "nothing can be left out yet")

	client, err := kv.Connect(t.Context(), weak, b.name)
	require.NoError(t, err)
	defer func() { _ = client.Close() }()
	assert.ErrorContains(t, client.SetManifest(t.Context(), kv.Manifest{UID: 1, Text: []byte(`{"uid": "1", "scopes": [
		{"name": "_default", "uid": "0", "collections": [{"name": "_default", "uid": "0"}]},
		{"name": "_system", "uid": "8", "collections": [{"name": "_query", "uid": "8"}]}]}`)}), "SystemCollectionLookup")
	assert.ErrorContains(t, open(weak), "SystemCollectionLookup")
	assert.NoError(t, open(on.endpoint))
}
