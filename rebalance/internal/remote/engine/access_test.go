package engine

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/mgmt"
	"github.com/shearpin/shearpin/rebalance/internal/verify"
)

func TestLoginsAreCheckedByTheEngine(t *testing.T) {
	b := start(t, kvnode.Options{})
	for name, access := range map[string]Access{"direct": Direct(b.endpoint(), false), "through the agent": Through(b.call, "n1")} {
		t.Run(name, func(t *testing.T) {
			require.NoError(t, access.Login(t.Context(), account, ""))
			require.NoError(t, access.Login(t.Context(), account, "orders"))
			require.ErrorIs(t, access.Login(t.Context(), account, "none"), mgmt.ErrNoAccess)
			require.ErrorIs(t, access.Login(t.Context(), kv.Credentials{User: account.User, Password: "wrong"}, ""), mgmt.ErrUnknownUser)
			require.ErrorIs(t, access.Login(t.Context(), kv.Credentials{}, ""), mgmt.ErrUnknownUser)
			require.NoError(t, access.MayChange(t.Context(), account, "orders"))
			require.Error(t, access.MayChange(t.Context(), kv.Credentials{User: "somebody", Password: "else"}, "orders"))
		})
	}
	open := Direct(kv.Endpoint{Addr: b.node.Addr()}, false)
	require.NoError(t, open.Login(t.Context(), kv.Credentials{}, ""), "an engine without users lets everybody in")
	require.NoError(t, open.MayChange(t.Context(), kv.Credentials{}, ""))
}

func TestAnAgentReportsWhichEngineIsAtAnAddress(t *testing.T) {
	b, other := start(t, kvnode.Options{}), start(t, kvnode.Options{})
	list, err := ListAt(t.Context(), b.call, "n1", other.node.Addr())
	require.NoError(t, err)
	assert.Empty(t, list)
	reported := []byte(`{"rev":1,"revEpoch":1,"engineUUID":"e"}`)
	require.NoError(t,
		enginecmd.Exec(t.Context(), Send(other.call), 0, "n1", "", enginecmd.Publish{Epoch: 1, Revision: 1, Config: reported}))
	list, err = ListAt(t.Context(), b.call, "n1", other.node.Addr())
	require.NoError(t, err)
	assert.Equal(t, reported, list)
	other.node.Kill()
	_, err = ListAt(t.Context(), b.call, "n1", other.node.Addr())
	require.Error(t, err)
}

func collected(t *testing.T, access Access, of Copy, kept *Producers) (docs []verify.Document) {
	t.Helper()
	all, done, err := access.Documents(t.Context(), of, kept)
	require.NoError(t, err)
	defer done()
	for d, err := range all {
		require.NoError(t, err)
		docs = append(docs, d)
	}
	return docs
}

func TestDocumentsCanBeReadThroughTheAgent(t *testing.T) {
	b := start(t, kvnode.Options{})
	require.NoError(t, b.direct(t, "orders").SetVBucket(t.Context(), 0, mcbp.VBucketActive, nil))
	client, err := kv.Connect(t.Context(), b.endpoint(), "orders")
	require.NoError(t, err)
	defer func() { require.NoError(t, client.Close()) }()
	require.NoError(t, client.EnableTraffic(t.Context()))
	const written = 2*pageSize + 5
	writes := make([]mcbp.Packet, written)
	for i := range writes {
		writes[i] = mcbp.Packet{Opcode: mcbp.OpSet, Key: fmt.Append(nil, "key ", i), Value: fmt.Append(nil, i), Extras: make([]byte, 8)}
	}
	_, err = client.DoAll(t.Context(), writes)
	require.NoError(t, err)
	for _, of := range []Copy{
		{Bucket: "orders", End: written, Values: true},
		{Bucket: "orders", End: written},
		{Bucket: "orders", End: 3},
		{Bucket: "orders"},
	} {
		direct := collected(t, Direct(b.endpoint(), false), of, producers(t))
		assert.Len(t, direct, written*min(1, int(of.End)), "an engine finishes the snapshot that has the end seqno")
		assert.Equal(t, direct, collected(t, Through(b.call, "n1"), of, nil))
	}

	for range maxReaders + 1 {
		_, done, err := Through(b.call, "n1").Documents(t.Context(), Copy{Bucket: "orders", End: written}, nil)
		require.NoError(t, err, "a reader that is abandoned makes room for the next")
		done()
	}

	// A lost answer is sent again.
	first, err := b.engine.documents(t.Context(), "orders", Question{Seqno: written})
	require.NoError(t, err)
	next := Question{Connection: first.(page).Reader, Page: 2}
	second, err := b.engine.documents(t.Context(), "orders", next)
	require.NoError(t, err)
	again, err := b.engine.documents(t.Context(), "orders", next)
	require.NoError(t, err)
	assert.Equal(t, second, again)
	_, err = b.engine.documents(t.Context(), "orders", Question{Connection: next.Connection, Page: 9})
	require.ErrorIs(t, err, errReader)

	_, _, err = Through(b.call, "n1").Documents(t.Context(), Copy{Bucket: "none", End: 1}, nil)
	require.Error(t, err)
}
