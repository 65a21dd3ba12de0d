package engine

import (
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// publish gives the node a map of the bucket that is at least size bytes long.
func (b *bucket) publish(size int) []byte {
	config := fmt.Sprintf(`{"rev":7,"revEpoch":3,"name":%q,"filler":%q}`, b.name, strings.Repeat("x", size))
	require.NoError(b.t, b.SetClusterConfig(b.t.Context(), b.name, 3, 7, []byte(config)))
	return []byte(config)
}

// "Not my vbucket" always comes with the whole map, however large.
func TestNotMyVBucketCarriesTheMap(t *testing.T) {
	b := createBucket(t)
	b.admit()
	config := b.publish(300 << 10)
	reader := connect(t, b.node.endpoint, b.name)
	defer func() { _ = reader.Close() }()
	answer, err := reader.Do(t.Context(), &mcbp.Packet{Opcode: mcbp.OpGet, VBucket: 5, Key: []byte("k")})
	require.NoError(t, err)
	assert.Equal(t, mcbp.StatusNotMyVBucket, answer.Status())
	assert.Len(t, answer.Value(), len(config))

	consumer := b.dcp("replication:c", kv.Consumer)
	consumer.send(mcbp.AddStream{VBucket: 5, Opaque: mcbp.Opaque{0xff, 0, 1, 0xff}}.Append(nil))
	refused := consumer.until(mcbp.OpDCPAddStream, true)
	assert.Equal(t, mcbp.StatusNotMyVBucket, refused.Status())
	assert.Len(t, refused.Value(), len(config))

	producer := b.dcp("replication:p", kv.Producer)
	producer.send(mcbp.StreamRequest{VBucket: 5, Opaque: mcbp.Opaque{1}, End: mcbp.EndSeqnoForever}.Append(nil))
	refused = producer.until(mcbp.OpDCPStreamReq, true)
	assert.Equal(t, mcbp.StatusNotMyVBucket, refused.Status())
	assert.Len(t, refused.Value(), len(config))
}

// writes reports each write to a connection once it is done.
type writes struct {
	net.Conn
	done chan struct{}
}

func (w writes) Write(b []byte) (int, error) {
	n, err := w.Conn.Write(b)
	w.done <- struct{}{}
	return n, err
}

// A wait for persistence blocks later requests on the same connection.
func TestPersistenceWaitBlocksLaterRequestsOnConnection(t *testing.T) {
	b := createServing(t)
	sent := make(chan struct{}, 100)
	endpoint := b.node.endpoint
	endpoint.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := (&net.Dialer{}).DialContext(ctx, network, addr)
		return writes{conn, sent}, err
	}
	waiting := connect(t, endpoint, b.name)
	defer func() { _ = waiting.Close() }()
	for len(sent) > 0 {
		<-sent
	}
	order := make(chan string, 2)
	ask := func(what string, p *mcbp.Packet) {
		go func() {
			_, _ = waiting.Do(t.Context(), p)
			order <- what
		}()
		<-sent
	}
	ask("persisted", &mcbp.Packet{Opcode: mcbp.OpSeqnoPersistence, VBucket: 3, Extras: binary.BigEndian.AppendUint64(nil, 1)})
	ask("answered", &mcbp.Packet{Opcode: mcbp.OpNoop})
	select {
	case first := <-order:
		require.FailNow(t, first+", but nothing was written yet")
	case <-time.After(50 * time.Millisecond): // an engine that answers later goes unnoticed
	}
	b.fill(3, 1)
	assert.ElementsMatch(t, []string{"persisted", "answered"}, []string{<-order, <-order})
}

// A dead vbucket does not report its seqnos, but does report its state and what it has.
func TestADeadVBucketReportsNoSeqno(t *testing.T) {
	b := createServing(t)
	b.fill(3, 4)
	b.become(3, mcbp.VBucketDead)
	_, err := b.VBucketSeqno(t.Context(), 3)
	assert.ErrorIs(t, err, mcbp.StatusNotMyVBucket)
	info, err := b.VBucketDetails(t.Context(), 3)
	require.NoError(t, err)
	assert.Equal(t, mcbp.VBucketDead, info.State)
	assert.EqualValues(t, 4, info.HighSeqno)
}

// Without a connection name, a takeover estimate is what a new connection would have to send.
func TestTheEstimateOfATakeoverWithoutAConnection(t *testing.T) {
	b := createServing(t)
	b.fill(3, 12)
	estimate := func(vb int) string { return b.stat(fmt.Sprintf("dcp-vbtakeover %d none", vb), "estimate") }
	assert.Equal(t, "12", estimate(3))
	b.become(3, mcbp.VBucketDead)
	assert.Equal(t, "12", estimate(3), "whatever its state")
}

// With a connection name, the estimate is 0 if the stream does not exist, which does not mean that
// everything has been sent. A name is read up to its first space, so a connection with a space in
// its name cannot be queried.
func TestTheEstimateOfAConnectionWithoutAStreamIsZero(t *testing.T) {
	b := createServing(t)
	b.fill(3, 12)
	for _, name := range []string{"replication:idle", "replication:with blank"} {
		consumer := b.dcp(name, kv.Producer)
		estimate, err := b.TakeoverEstimate(t.Context(), 3, name)
		if strings.Contains(name, " ") {
			consumer.send(mcbp.StreamRequest{VBucket: 3, Opaque: mcbp.Opaque{1}, End: mcbp.EndSeqnoForever}.Append(nil))
			require.Equal(t, mcbp.StatusSuccess, consumer.until(mcbp.OpDCPStreamReq, true).Status())
			estimate, err = b.TakeoverEstimate(t.Context(), 3, name)
			assert.True(t, err != nil || estimate.Status == "connection_does_not_exist", "%v", estimate)
			continue
		}
		require.NoError(t, err)
		assert.Equal(t, kv.Estimate{Status: "stream_does_not_exist"}, estimate)
	}
}

// An ADD_STREAM that arrives before the connection's settings are negotiated is refused, at once or
// afterwards: the newest engines delay the answer, and put four zero bytes into it.
func TestAddStreamBeforeNegotiationIsRefused(t *testing.T) {
	b := createBucket(t)
	consumer := b.dcp("replication:early", kv.Consumer)
	consumer.send(mcbp.AddStream{VBucket: 5, Opaque: mcbp.Opaque{1}}.Append(nil))
	refused := consumer.until(mcbp.OpDCPAddStream, true)
	assert.Equal(t, mcbp.StatusNotMyVBucket, refused.Status())
	assert.Equal(t, mcbp.Opaque{1}, refused.Opaque())
	assert.Contains(t, []string{"", "\x00\x00\x00\x00"}, string(refused.Extras()))
}

// Opening a second connection with the same name ends the older one and its streams.
func TestReusingConnectionNameClosesOlderConnection(t *testing.T) {
	b := createBucket(t)
	older := b.dcp("replication:same", kv.Consumer)
	b.dcp("replication:same", kv.Consumer)
	for {
		if _, err := older.read(); err != nil {
			break
		}
	}
	eventually(t, "one is left", func() bool {
		connections, err := b.DCPConnections(t.Context())
		require.NoError(t, err)
		return len(connections) == 1
	})
}
