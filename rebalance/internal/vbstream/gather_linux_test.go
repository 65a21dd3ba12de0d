package vbstream

import (
	"net"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Each frame is only sent once the one before it has been read.
func TestGatheringHoldsBackNoFrame(t *testing.T) {
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()
	ours, err := new(net.Dialer).DialContext(t.Context(), "tcp", listener.Addr().String())
	require.NoError(t, err)
	defer ours.Close()
	theirs, err := listener.Accept()
	require.NoError(t, err)
	defer theirs.Close()
	send := func(frame []byte) {
		_, err := theirs.Write(frame)
		require.NoError(t, err)
	}

	reader := NewReader(ours)
	for range 2 {
		frames := 0
		send(mcbp.SnapshotMarker{}.Append(nil))
		for _, err := range reader.Stream(mcbp.StreamRequest{}) {
			require.NoError(t, err)
			frames++
			assert.Equal(t, frames > gatherAfter, reader.gathering.isOn, "frame %d", frames)
			if frames < 2*gatherAfter {
				send(mcbp.SnapshotMarker{}.Append(nil))
			} else {
				send(mcbp.StreamEnd{}.Append(nil))
			}
		}
		assert.Equal(t, 2*gatherAfter, frames)
	}
}
