package kv

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestLargeBatchesShareSendBuffers(t *testing.T) {
	const batches = 100
	distinct := map[*byte]bool{}
	for range batches {
		buffer := sendBuffer(sendChunk)
		assert.Empty(t, buffer)
		buffer = append(buffer, 1)
		distinct[&buffer[0]] = true
		releaseSendBuffer(buffer)
	}
	assert.Less(t, len(distinct), batches*3/4, "a pool may drop some, and the race detector makes it drop a quarter")
}
