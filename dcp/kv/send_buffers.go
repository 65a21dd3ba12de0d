package kv

import "sync"

// largeSendBuffers has buffers that large batches of requests no longer need. A new buffer for each
// batch would keep the garbage collector busy, and cost a page fault for every few documents.
var largeSendBuffers sync.Pool

// sendBuffer returns an empty buffer with room for size bytes.
func sendBuffer(size int) []byte {
	if size < sendChunk {
		return make([]byte, 0, size)
	}
	if used, ok := largeSendBuffers.Get().(*[]byte); ok && cap(*used) >= size {
		return (*used)[:0]
	}
	return make([]byte, 0, size+size/4) // the next batch may be a little larger
}

// releaseSendBuffer takes back a buffer from [sendBuffer] that nobody uses any more.
func releaseSendBuffer(buffer []byte) {
	if cap(buffer) >= sendChunk {
		largeSendBuffers.Put(new(buffer))
	}
}
