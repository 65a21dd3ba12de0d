package dcp

import (
	"context"
	"io"
	"net"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/dcp/relay"
)

// runRelay returns a running relay, and a function that sends a frame from the producer.
func runRelay(t *testing.T) (r *relay.Relay, send func(vb uint16) (bytes uint64)) {
	consumer, atConsumer := net.Pipe()
	producer, atProducer := net.Pipe()
	r = relay.New(relay.Config{Consumer: consumer, Producer: producer})
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- r.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		_, _ = atConsumer.Close(), atProducer.Close()
		assert.Error(t, <-ended)
	})
	return r, func(vb uint16) uint64 {
		frame := (&mcbp.Packet{Opcode: mcbp.OpDCPMutation, VBucket: vb, Extras: make([]byte, 31), Key: []byte("key")}).Frame()
		go func() { _, _ = atProducer.Write(frame) }()
		_, err := io.ReadFull(atConsumer, make([]byte, len(frame)))
		require.NoError(t, err)
		return uint64(len(frame))
	}
}

// Counts survive restarts, and even the replications.
func TestTrafficCountersNeverDecrease(t *testing.T) {
	all := newTraffic()
	a, b := replicationKey{"n0", 0}, replicationKey{"n1", 0}
	first, send := runRelay(t)
	all.replication(a).follow(first)
	read := send(7)
	assert.Zero(t, all.trackedBytes(), "nobody has asked")
	all.track([]uint16{7, 9})
	total := send(7) + send(9)
	read += total + send(8)
	assert.Equal(t, total, all.trackedBytes())
	before := all.stats(a)
	assert.Equal(t, read, before.FromProducer.Bytes)

	second, send := runRelay(t)
	all.replication(a).follow(second)
	assert.Equal(t, total, all.trackedBytes(), "the replication was restarted")
	assert.Equal(t, before, all.stats(a))
	total += send(9)
	other, sendOther := runRelay(t)
	all.replication(b).follow(other)
	total += sendOther(7)
	assert.Equal(t, total, all.trackedBytes())
	assert.EqualValues(t, 5, all.stats(a).FromProducer.Frames)
	assert.False(t, all.stats(a).FromProducer.Last.Before(before.FromProducer.Last))

	all.forget(func(key replicationKey) bool { return key == a })
	assert.Equal(t, total, all.trackedBytes(), "the replication is no more")
	assert.Zero(t, all.stats(a))
	all.track(nil)
	sendOther(7)
	assert.Equal(t, total, all.trackedBytes())
}
