package kv

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

func TestCallThatCannotBeQueuedLeaksNoState(t *testing.T) {
	c := &Client{send: make(chan []byte), done: make(chan struct{}), calls: make(map[mcbp.Opaque]*call)} // nobody writes
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() {
		_, err := c.Do(ctx, &mcbp.Packet{Opcode: mcbp.OpNoop})
		ended <- err
	}()
	cancel()
	require.ErrorIs(t, <-ended, context.Canceled)
	assert.Empty(t, c.calls)
}

func TestOpaquesOfUnansweredCallsAreNotUsedAgain(t *testing.T) {
	c := &Client{calls: make(map[mcbp.Opaque]*call), next: 1<<32 - 2}
	taken := new(call)
	c.calls[mcbp.OpaqueFromUint32(0)] = taken
	for _, want := range []uint32{1<<32 - 1, 1, 2} {
		one := &call{open: 1}
		require.NoError(t, c.register(one))
		assert.Equal(t, want, one.first)
	}
	c.next = 1<<32 - 3
	three := &call{open: 3}
	require.NoError(t, c.register(three))
	assert.EqualValues(t, 3, three.first, "the first three free ones in a row")
	assert.Same(t, taken, c.calls[mcbp.OpaqueFromUint32(0)])
}

func TestFormattedHandshakeOmitsSecrets(t *testing.T) {
	h := &handshake{ep: &Endpoint{Node: "n1"}, secrets: secrets{[]byte("swordfish")}}
	for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%x"} {
		assert.Equal(t, fmt.Sprintf("handshake with %v", h.ep), fmt.Sprintf(verb, h))
	}
}
