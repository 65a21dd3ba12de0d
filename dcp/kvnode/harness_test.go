package kvnode_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

const (
	testUser     = "@ns_server"
	testPassword = "asdasd"
	testBucket   = "default"
	// testTimeout limits the wait for an expected event.
	testTimeout = 10 * time.Second
)

func TestMain(m *testing.M) {
	if dir := os.Getenv(processDir); dir != "" {
		if err := beNode(dir); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	goleak.VerifyTestMain(m)
}

// startNode starts a node with a bucket of 1024 vbuckets, and closes it when the test ends.
func startNode(t testing.TB, name string, change ...func(*kvnode.Options)) *kvnode.Node {
	t.Helper()
	opts := kvnode.Options{Name: name, User: testUser, Password: testPassword}
	for _, f := range change {
		f(&opts)
	}
	n, err := kvnode.Start(opts)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, n.Close()) })
	require.NoError(t, n.CreateBucket(testBucket, 1024))
	return n
}

// client is a connection for raw frames.
type client struct {
	t      testing.TB
	socket net.Conn
	buf    []byte
	opaque uint32
}

// dial connects to a node that may be down.
func dial(t testing.TB, addr string) (*client, error) {
	socket, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", addr)
	return &client{t: t, socket: socket}, err
}

func connect(t testing.TB, n *kvnode.Node) *client {
	t.Helper()
	c, err := dial(t, n.Addr())
	require.NoError(t, err)
	t.Cleanup(func() { c.socket.Close() })
	return c
}

// enter connects and authenticates.
func enter(t testing.TB, n *kvnode.Node) *client {
	t.Helper()
	c := connect(t, n)
	c.enter()
	return c
}

func (c *client) enter() {
	c.t.Helper()
	c.ok(&mcbp.Packet{Opcode: mcbp.OpSASLAuth, Key: []byte("PLAIN"), Value: []byte("\x00" + testUser + "\x00" + testPassword)})
}

// choose selects a bucket.
func (c *client) choose(bucket string) {
	c.t.Helper()
	c.ok(&mcbp.Packet{Opcode: mcbp.OpSelectBucket, Key: []byte(bucket)})
}

// login also selects the bucket, and negotiates features and extended errors.
func login(t testing.TB, n *kvnode.Node, features ...mcbp.Feature) *client {
	t.Helper()
	c := enter(t, n)
	c.choose(testBucket)
	var list []byte
	for _, f := range append([]mcbp.Feature{mcbp.FeatureXerror}, features...) {
		list = binary.BigEndian.AppendUint16(list, uint16(f))
	}
	c.ok(&mcbp.Packet{Opcode: mcbp.OpHello, Key: []byte("test"), Value: list})
	return c
}

var replicationFeatures = []mcbp.Feature{
	mcbp.FeatureXattr, mcbp.FeatureCollections, mcbp.FeatureSnappy, mcbp.FeatureJSON,
}

// openDCP logs in and opens one end of a replication.
func openDCP(t testing.TB, n *kvnode.Node, role kvnode.Role, name, consumerName string) *client {
	t.Helper()
	c := login(t, n, replicationFeatures...)
	m := mcbp.Open{Opaque: mcbp.OpaqueFromUint32(0x1004), Name: name, Flags: mcbp.OpenFlagsReplicaConsumer, ConsumerName: consumerName}
	if role == kvnode.RoleProducer {
		m.Flags = mcbp.OpenFlagsReplicaProducer
	}
	c.write(m.Append(nil))
	require.Equal(t, mcbp.StatusSuccess, c.read().Status())
	return c
}

func (c *client) write(frame []byte) {
	c.t.Helper()
	require.NoError(c.t, c.socket.SetWriteDeadline(time.Now().Add(testTimeout)))
	_, err := c.socket.Write(frame)
	require.NoError(c.t, err)
}

// tryRead returns the next frame, or the error that ended the connection.
func (c *client) tryRead() (mcbp.Frame, error) {
	for {
		if f, rest, err := mcbp.Parse(c.buf, 64<<20); err == nil {
			c.buf = rest
			return append(mcbp.Frame(nil), f...), nil
		}
		if err := c.socket.SetReadDeadline(time.Now().Add(testTimeout)); err != nil {
			return nil, err
		}
		c.buf = slices.Grow(c.buf, 64<<10)
		n, err := c.socket.Read(c.buf[len(c.buf):cap(c.buf)])
		c.buf = c.buf[:len(c.buf)+n]
		if n == 0 && err != nil {
			return nil, err
		}
	}
}

func (c *client) read() mcbp.Frame {
	c.t.Helper()
	f, err := c.tryRead()
	require.NoError(c.t, err)
	return f
}

// parsed returns the decoded form of a valid frame, or of a part of one.
func parsed[F, M any](t testing.TB, parse func(F) (M, error), f F) M {
	t.Helper()
	m, err := parse(f)
	require.NoError(t, err, "%v", f)
	return m
}

// stream requests a stream from a producer, which must accept it.
func (c *client) stream(r mcbp.StreamRequest) {
	c.t.Helper()
	c.write(r.Append(nil))
	require.Equal(c.t, mcbp.StatusSuccess, c.read().Status())
}

// agreeUntil plays a producer that accepts all requests of the node's consumer until a frame with
// this opcode arrives. A consumer may renegotiate its buffer size at any time, because that depends
// on the number of consumers.
func (c *client) agreeUntil(opcode mcbp.Opcode) mcbp.Frame {
	c.t.Helper()
	for {
		f := c.read()
		switch f.Opcode() {
		case opcode:
			return f
		case mcbp.OpGetErrorMap, mcbp.OpDCPControl:
			c.write(mcbp.Response(f, mcbp.StatusSuccess).Frame())
		default:
			require.Fail(c.t, "another frame", "%v instead of %v", f, opcode)
		}
	}
}

// asks makes the node's consumer ask for vbucket 7. The test plays the producer.
func (c *client) asks(flags uint32) mcbp.StreamRequest {
	c.t.Helper()
	c.write(mcbp.AddStream{VBucket: 7, Opaque: mcbp.Opaque{0xff, 0, 1, 0xff}, Flags: flags}.Append(nil))
	return parsed(c.t, mcbp.ParseStreamRequest, c.agreeUntil(mcbp.OpDCPStreamReq))
}

// streams is asks, and grants the stream with this history.
func (c *client) streams(flags uint32, log ...mcbp.FailoverEntry) mcbp.StreamRequest {
	c.t.Helper()
	r := c.asks(flags)
	c.write(mcbp.StreamRequestAnswer{Opaque: r.Opaque, Log: log}.Append(nil))
	c.agreeUntil(mcbp.OpDCPAddStream)
	return r
}

// incoming grants a stream of vbucket 7, and starts a snapshot from 1 to end. Messages must have
// the returned opaque.
func (c *client) incoming(end uint64) mcbp.Opaque {
	c.t.Helper()
	opaque := c.streams(0, mcbp.FailoverEntry{UUID: 77}).Opaque
	c.write(mcbp.SnapshotMarker{VBucket: 7, Opaque: opaque, Start: 1, End: end, Flags: mcbp.SnapshotMemory}.Append(nil))
	return opaque
}

// do sends a request with a new opaque and returns the answer.
func (c *client) do(p *mcbp.Packet) mcbp.Frame {
	c.t.Helper()
	c.send(p)
	f := c.read()
	require.Equal(c.t, p.Opaque, f.Opaque(), "answer %v to %v", f, p.Opcode)
	require.Equal(c.t, p.Opcode, f.Opcode())
	require.True(c.t, f.IsResponse())
	return f
}

func (c *client) ok(p *mcbp.Packet) mcbp.Frame {
	c.t.Helper()
	f := c.do(p)
	require.Equal(c.t, mcbp.StatusSuccess, f.Status(), "%v", p.Opcode)
	return f
}

func (c *client) setVBucket(vb uint16, state mcbp.VBucketState) {
	c.t.Helper()
	c.ok(&mcbp.Packet{Opcode: mcbp.OpSetVBucket, VBucket: vb, Extras: []byte{byte(state)}})
}

func setPacket(vb uint16, key, value string) *mcbp.Packet {
	return &mcbp.Packet{Opcode: mcbp.OpSet, VBucket: vb, Key: []byte(key), Value: []byte(value), Extras: make([]byte, 8)}
}

func (c *client) set(vb uint16, key, value string) mcbp.Frame {
	c.t.Helper()
	return c.ok(setPacket(vb, key, value))
}

// trySet returns the status of a SET, which tells whether the bucket admits clients.
func (c *client) trySet(vb uint16) mcbp.Status {
	return c.do(&mcbp.Packet{Opcode: mcbp.OpSet, VBucket: vb, Key: []byte("probe"), Extras: make([]byte, 8)}).Status()
}

func (c *client) get(vb uint16, key string) mcbp.Frame {
	c.t.Helper()
	return c.do(&mcbp.Packet{Opcode: mcbp.OpGet, VBucket: vb, Key: []byte(key)})
}

func (c *client) del(vb uint16, key string) {
	c.t.Helper()
	c.ok(&mcbp.Packet{Opcode: mcbp.OpDelete, VBucket: vb, Key: []byte(key)})
}

// stats returns the entries of a group, or the status of a refusal.
func (c *client) stats(group string) (map[string]string, mcbp.Status) {
	c.t.Helper()
	c.send(&mcbp.Packet{Opcode: mcbp.OpStat, Key: []byte(group)})
	pairs := map[string]string{}
	for {
		f := c.read()
		require.Equal(c.t, mcbp.OpStat, f.Opcode())
		if f.KeyLen() == 0 {
			return pairs, f.Status()
		}
		pairs[string(f.Key())] = string(f.Value())
	}
}

// stat returns the entry of a group for a vbucket.
func (c *client) stat(group string, vb uint16, key string) string {
	c.t.Helper()
	pairs, status := c.stats(fmt.Sprintf("%s %d", group, vb))
	require.Equal(c.t, mcbp.StatusSuccess, status)
	full := "vb_" + strconv.Itoa(int(vb))
	if key != "" {
		full += ":" + key
	}
	require.Contains(c.t, pairs, full)
	return pairs[full]
}

func statUint(t testing.TB, c *client, group string, vb uint16, key string) uint64 {
	t.Helper()
	n, err := strconv.ParseUint(c.stat(group, vb, key), 10, 64)
	require.NoError(t, err)
	return n
}

func utoa(vb uint16) string { return strconv.Itoa(int(vb)) }

// eventually waits until a condition is true.
func eventually(t testing.TB, what string, condition func() bool) {
	t.Helper()
	require.Eventually(t, condition, testTimeout, 2*time.Millisecond, what)
}

// awaitClosed waits until the node closes the connection, and returns the frames before that.
func (c *client) awaitClosed() []mcbp.Frame {
	c.t.Helper()
	var frames []mcbp.Frame
	for {
		f, err := c.tryRead()
		if err != nil {
			var timeout net.Error
			require.False(c.t, errors.As(err, &timeout) && timeout.Timeout(), "the connection stayed open")
			return frames
		}
		frames = append(frames, f)
	}
}
