package engine

import (
	"bufio"
	"encoding/binary"
	"io"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// peer is a hand-written end of a DCP connection.
type peer struct {
	t    *testing.T
	conn net.Conn
	in   *bufio.Reader
}

func (b *bucket) dcp(name string, role kv.Role) *peer {
	return b.openDCP(kv.DCPOpen{Name: name, Role: role, ConsumerName: consumerName(role, b.node)})
}

func (b *bucket) openDCP(open kv.DCPOpen) *peer {
	open.Bucket = b.name
	conn, err := kv.OpenDCP(b.t.Context(), b.node.endpoint, open)
	require.NoError(b.t, err)
	b.t.Cleanup(func() { _ = conn.Close() })
	require.NoError(b.t, conn.SetDeadline(time.Now().Add(testTimeout)))
	p := &peer{b.t, conn, bufio.NewReader(conn)}
	if open.Role == kv.Producer {
		p.send(mcbp.Control{Key: "enable_noop", Value: "true"}.Append(nil))
		require.Equal(b.t, mcbp.StatusSuccess, p.until(mcbp.OpDCPControl, true).Status())
	}
	return p
}

func consumerName(role kv.Role, n *node) string {
	if role == kv.Consumer {
		return n.name
	}
	return ""
}

func (p *peer) send(frames ...[]byte) {
	for _, f := range frames {
		_, err := p.conn.Write(f)
		require.NoError(p.t, err)
	}
}

// next returns the next frame that matters: it accepts settings and answers NOOPs itself.
func (p *peer) next() mcbp.Frame {
	for {
		f, err := p.read()
		require.NoError(p.t, err)
		switch {
		case f.IsResponse():
		case f.Opcode() == mcbp.OpDCPControl, f.Opcode() == mcbp.OpDCPNoop, f.Opcode() == mcbp.OpGetErrorMap:
			p.send(mcbp.Response(f, mcbp.StatusSuccess).Frame())
			continue
		case f.Opcode() == mcbp.OpDCPBufferAck:
			continue
		case f.Opcode() == mcbp.OpDCPSnapshotMarker:
			// A takeover continues when the consumer has acknowledged the snapshot.
			if marker, err := mcbp.ParseSnapshotMarker(f); err == nil && marker.Flags&mcbp.SnapshotAck != 0 {
				p.send(mcbp.Response(f, mcbp.StatusSuccess).Frame())
			}
		}
		return f
	}
}

func (p *peer) read() (mcbp.Frame, error) {
	header := make([]byte, mcbp.HeaderLen)
	if _, err := io.ReadFull(p.in, header); err != nil {
		return nil, err
	}
	frame := make(mcbp.Frame, mcbp.HeaderLen+int(binary.BigEndian.Uint32(header[8:])))
	copy(frame, header)
	_, err := io.ReadFull(p.in, frame[mcbp.HeaderLen:])
	return frame, err
}

// until skips frames up to the first request or response with an opcode.
func (p *peer) until(opcode mcbp.Opcode, answer bool) mcbp.Frame {
	for {
		if f := p.next(); f.Opcode() == opcode && f.IsResponse() == answer {
			return f
		}
	}
}

// feed waits for the node's consumer to request a vbucket, accepts with a failover log of one
// entry, and returns the request.
func (p *peer) feed(vb uint16, flags uint32) mcbp.StreamRequest {
	p.send(mcbp.AddStream{VBucket: vb, Opaque: mcbp.Opaque{0xff, 0, 1, 0xff}, Flags: flags}.Append(nil))
	f := p.until(mcbp.OpDCPStreamReq, false)
	request, err := mcbp.ParseStreamRequest(f)
	require.NoError(p.t, err)
	accepted := mcbp.Response(f, mcbp.StatusSuccess)
	accepted.Value = mcbp.AppendFailoverLog(nil, []mcbp.FailoverEntry{{UUID: 0xfeed, Seqno: 0}})
	p.send(accepted.Frame())
	require.Equal(p.t, mcbp.StatusSuccess, p.until(mcbp.OpDCPAddStream, true).Status())
	return request
}

// snapshot begins a snapshot on the stream and sends the documents k<from> to k<to>, with their
// numbers as seqnos.
func (p *peer) snapshot(request mcbp.StreamRequest, marker mcbp.SnapshotMarker, from, to uint64) {
	marker.VBucket, marker.Opaque, marker.Version = request.VBucket, request.Opaque, mcbp.MarkerV20
	p.send(marker.Append(nil))
	p.mutations(request, from, to)
}

// mutations continues a [peer.snapshot].
func (p *peer) mutations(request mcbp.StreamRequest, from, to uint64) {
	var out []byte
	for seqno := from; seqno <= to; seqno++ {
		document := mcbp.Mutation{
			VBucket: request.VBucket, Opaque: request.Opaque, BySeqno: seqno, RevSeqno: 1, CAS: seqno << 16,
			Key: append(mcbp.AppendCollectionID(nil, 0), key(seqno)...), Value: []byte("1"), Datatype: mcbp.DatatypeJSON,
		}
		out = document.Append(out)
	}
	p.send(out)
}
