package vbstream

import (
	"io"
	"net"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

func TestAReaderIsOnlyIdleIfNothingMoreCanArrive(t *testing.T) {
	answer := func(op mcbp.Opcode, status mcbp.Status) []byte {
		return (&mcbp.Packet{Magic: mcbp.MagicResponse, Opcode: op, Status: status}).Append(nil)
	}
	accepted := answer(mcbp.OpDCPStreamReq, mcbp.StatusSuccess)
	ended := func(reason mcbp.EndReason) []byte {
		return mcbp.StreamEnd{Reason: reason}.Append(slices.Clone(accepted))
	}
	for name, c := range map[string]struct {
		sent []byte
		err  string
		idle bool
	}{
		"read to its end":      {ended(mcbp.EndOK), "", true},
		"ended early":          {ended(mcbp.EndStateChanged), "the node ended the stream", true},
		"refused":              {answer(mcbp.OpDCPStreamReq, mcbp.StatusNoMemory), mcbp.StatusNoMemory.Error(), true},
		"a setting is refused": {answer(mcbp.OpDCPControl, mcbp.StatusBucketPaused), mcbp.StatusBucketPaused.Error(), false},
		"cut off":              {accepted, io.ErrUnexpectedEOF.Error(), false},
	} {
		t.Run(name, func(t *testing.T) {
			ours, theirs := net.Pipe()
			defer ours.Close()
			go func() {
				_, _ = theirs.Read(make([]byte, readSize)) // the settings and the request
				_, _ = theirs.Write(c.sent)
				_ = theirs.Close()
			}()
			reader := NewReader(noDeadlines{ours})
			var last error
			for _, err := range reader.Stream(mcbp.StreamRequest{}) {
				last = err
			}
			if c.err == "" {
				require.NoError(t, last)
			} else {
				require.ErrorContains(t, last, c.err)
			}
			assert.Equal(t, c.idle, reader.Idle())
		})
	}
}

func TestAStreamThatOnlyGetsNOOPsEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ours, theirs := net.Pipe()
		go func() { _, _ = io.Copy(io.Discard, theirs) }()
		var last error
		go func() {
			defer ours.Close()
			for _, err := range NewReader(ours).Stream(mcbp.StreamRequest{}) {
				last = err
			}
		}()
		noop := (&mcbp.Packet{Magic: mcbp.MagicRequest, Opcode: mcbp.OpDCPNoop}).Append(nil)
		for range 100 {
			<-time.After(7 * time.Second)
			_, _ = theirs.Write(noop) // it fails once the reader has given up
		}
		require.NoError(t, theirs.Close())
		synctest.Wait()
		require.ErrorContains(t, last, "gave up after 5m0s")
	})
}

// noDeadlines is needed because a pipe refuses deadlines once its other end is closed.
type noDeadlines struct{ net.Conn }

func (noDeadlines) SetReadDeadline(time.Time) error { return nil }

func TestASleepingProducerIsWoken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ours, theirs := net.Pipe()
		defer ours.Close()
		go func() {
			_, _ = theirs.Read(make([]byte, readSize)) // the settings and the request
			end := mcbp.StreamEnd{Reason: mcbp.EndOK}.Append(nil)
			for part := range slices.Chunk(end, 10) { // a timeout inside a frame must lose no bytes
				if f, err := ReadFrame(theirs, nil); err != nil || f.Opcode() != mcbp.OpDCPControl {
					return
				}
				_, _ = theirs.Write(part)
			}
		}()
		reader := NewReader(ours)
		for _, err := range reader.Stream(mcbp.StreamRequest{}) {
			require.NoError(t, err)
		}
		assert.True(t, reader.Idle())
	})
}

func TestASilentProducerTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ours, theirs := net.Pipe()
		defer ours.Close()
		go func() { _, _ = io.Copy(io.Discard, theirs) }()
		began := time.Now()
		for _, err := range NewReader(ours).Stream(mcbp.StreamRequest{}) {
			require.ErrorIs(t, err, os.ErrDeadlineExceeded)
		}
		assert.Equal(t, silenceTimeout, time.Since(began))
	})
}
