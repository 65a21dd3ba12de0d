package mcbp

import (
	"bufio"
	"encoding/hex"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// recordedFrames are the frames of all recorded conversations with real engines.
func recordedFrames(t testing.TB) map[string][]Frame {
	t.Helper()
	frames := map[string][]Frame{}
	for name, lines := range recordedLines(t) {
		for _, l := range lines {
			frames[name] = append(frames[name], l.frame)
		}
	}
	return frames
}

// recordedLine is a frame and its direction, such as "M>C".
type recordedLine struct {
	way   string
	frame Frame
}

// recordedLines reads the recordings. Each line is a frame: milliseconds, sender and receiver, hex.
// Lines with "#" are comments.
func recordedLines(t testing.TB) map[string][]recordedLine {
	t.Helper()
	files, err := filepath.Glob("testdata/transcripts/*.txt")
	require.NoError(t, err)
	require.Len(t, files, 16)
	recorded := map[string][]recordedLine{}
	for _, name := range files {
		file, err := os.Open(name)
		require.NoError(t, err)
		for lines := bufio.NewScanner(file); lines.Scan(); {
			fields := strings.Fields(lines.Text())
			if len(fields) != 3 || strings.Contains(lines.Text(), "#") {
				continue
			}
			raw, err := hex.DecodeString(fields[2])
			require.NoError(t, err, name)
			recorded[filepath.Base(name)] = append(recorded[filepath.Base(name)], recordedLine{way: fields[1], frame: raw})
		}
		require.NoError(t, file.Close())
		require.NotEmpty(t, recorded[filepath.Base(name)], name)
	}
	return recorded
}

// packetOf reads all parts of a frame through its accessors.
func packetOf(f Frame) *Packet {
	p := &Packet{
		Magic: f.Magic(), Opcode: f.Opcode(), Datatype: f.Datatype(), Opaque: f.Opaque(), CAS: f.CAS(),
		FramingExtras: f.FramingExtras(), Extras: f.Extras(), Key: f.Key(), Value: f.Value(),
	}
	if f.IsResponse() {
		p.Status = f.Status()
	} else {
		p.VBucket = f.VBucket()
	}
	return p
}

// Every frame that real engines and their manager have sent fits a layout, including the opening
// and all answers.
func TestEveryRecordedFrameFitsItsLayout(t *testing.T) {
	covered := map[Opcode]bool{}
	for name, frames := range recordedFrames(t) {
		for i, raw := range frames {
			f, rest, err := Parse(raw, DefaultMaxBody)
			require.NoError(t, err, "%s frame %d", name, i)
			require.Empty(t, rest, "%s frame %d", name, i)
			assert.Equal(t, hex.EncodeToString(raw), hex.EncodeToString(packetOf(f).Frame()), "%s frame %d", name, i)
			known, err := CheckLayout(f)
			require.NoError(t, err, "%s frame %d", name, i)
			assert.True(t, known, "%s frame %d: %v", name, i, f)
			if again, ok, _ := reencode(f); ok {
				covered[f.Opcode()] = true
				assert.Equal(t, hex.EncodeToString(f), hex.EncodeToString(again), "%s frame %d", name, i)
			}
		}
	}
	for _, op := range []Opcode{
		OpDCPOpen, OpDCPAddStream, OpDCPCloseStream, OpDCPStreamReq, OpDCPStreamEnd, OpDCPSnapshotMarker, OpDCPMutation,
		OpDCPSetVBucketState, OpDCPNoop, OpDCPBufferAck, OpDCPControl,
	} {
		assert.True(t, covered[op], "no recorded %v", op)
	}
}

// A real consumer acknowledges exactly the bytes that we count. If a producer counted differently,
// it would eventually stall. The recording ends with an acknowledgement after five seconds of
// silence, so it covers everything.
func TestHistory_35_RealConsumersCountBytesAsWeDo(t *testing.T) {
	acks := 0
	for name, lines := range recordedLines(t) {
		var outstanding uint32
		for _, l := range lines {
			switch op := l.frame.Opcode(); {
			case l.way == "M>C" && op >= OpDCPStreamReq && op <= OpDCPCacheTransferEnd: // without the manager's own requests
				outstanding += FlowControlCost(l.frame)
			case l.way == "C>M" && op == OpDCPBufferAck:
				ack, err := ParseBufferAck(l.frame)
				require.NoError(t, err)
				assert.Equal(t, outstanding, ack.Bytes, name)
				outstanding = 0
				acks++
			}
		}
	}
	assert.Equal(t, 1, acks)
}
