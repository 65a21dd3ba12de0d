package kv_test

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

func TestHoldBackSendsNothingBehindAWaitingRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServer(t)
		c := s.connect()
		before := len(s.receivedRequests())
		s.on(mcbp.OpNoop, silence)
		c.HoldBack(func([]mcbp.Packet) int { return 0 })
		batch := []mcbp.Packet{{Opcode: mcbp.OpNoop, Key: []byte("a")}, {Opcode: mcbp.OpNoop, Key: []byte("b")}}
		for range 2 {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			_, err := c.DoAll(ctx, batch)
			cancel()
			require.ErrorIs(t, err, context.DeadlineExceeded)
			require.Len(t, s.receivedRequests(), before+1)
		}

		s.on(mcbp.OpNoop, func(_ net.Conn, request mcbp.Frame) [][]byte {
			return answer(request, mcbp.Packet{Value: request.Key()})
		})
		_, err := s.all()[0].Write(answer(s.last(), mcbp.Packet{})[0])
		require.NoError(t, err)
		answers, err := c.DoAll(t.Context(), batch)
		require.NoError(t, err)
		assert.Equal(t, "ab", string(answers[0].Value())+string(answers[1].Value()))
	})
}
