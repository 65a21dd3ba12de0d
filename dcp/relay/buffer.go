package relay

import "sync"

// MaxBuffer is the maximum size, in bytes, of the buffer for each direction of a relay. A larger
// buffer means larger writes, which TCP handles more efficiently, but only as long as the data fits
// in the CPU caches. A frame from [Relay.Inject] may have to wait until this many bytes have been
// written.
const MaxBuffer = 4 << 20

// maxAssembled is the size of the longest frame that the relay collects whole in its buffer before
// forwarding it. Longer frames are forwarded as their bytes arrive. A buffer can always grow to
// this size, whereas the number of larger buffers is limited.
const maxAssembled = 512 << 10

// bufferSizes lists the sizes that a buffer can have; an index into it is called a size class. The
// steps are large, so that a buffer reaches the maximum after five reads that fill it, and so that
// pooled buffers are likely to be reused.
var bufferSizes = [...]int{4 << 10, 16 << 10, 64 << 10, 256 << 10, maxAssembled, MaxBuffer}

const largest = len(bufferSizes) - 1

// largeBuffers is a semaphore that limits how many buffers of the largest class are in use, so that
// thousands of replications with slow consumers do not hold one each.
var largeBuffers = make(chan struct{}, 16)

// bufferPools share unused buffers among all relays of the process, one pool per length. Most
// replications are idle at any moment, so a busy one gets the memory of an idle one.
var bufferPools [len(bufferSizes)]sync.Pool

// buffer holds the bytes that a direction has read and not yet passed on: bytes[start:end].
type buffer struct {
	bytes      []byte
	start, end int
	class      int
	low        int // consecutive reads that would have fit into the next smaller class
}

// lowReads is how many small reads in a row make a buffer shrink by one class.
const lowReads = 32

func newBuffer() buffer {
	return buffer{bytes: takeBuffer(0)}
}

func takeBuffer(class int) []byte {
	if p, ok := bufferPools[class].Get().(*[]byte); ok {
		return *p
	}
	return make([]byte, bufferSizes[class])
}

func giveBuffer(class int, b []byte) { bufferPools[class].Put(&b) }

// free returns the buffer to its pool. It must not be used afterwards.
func (b *buffer) free() {
	if b.bytes != nil {
		giveBuffer(b.class, b.bytes)
	}
	b.forget()
}

// forget is like free, but doesn't return the memory to the pool. Use it when another goroutine may
// still be reading the bytes. Afterwards, free is the only method that may be called.
func (b *buffer) forget() {
	if b.class == largest {
		<-largeBuffers
	}
	*b = buffer{}
}

// pending returns the bytes that were read and not yet consumed.
func (b *buffer) pending() []byte { return b.bytes[b.start:b.end] }

// consume drops the first n pending bytes.
func (b *buffer) consume(n int) {
	b.start += n
	if b.start == b.end {
		b.start, b.end = 0, 0
	}
}

// room returns the free space for the next read, after moving the unconsumed bytes to the front. If
// necessary, it first grows the buffer to a total size of at least need bytes. The argument must
// not exceed maxAssembled.
func (b *buffer) room(need int) []byte {
	if class := classFor(max(need, b.end-b.start+1)); class > b.class {
		b.resize(class)
	} else if b.start > 0 {
		b.end = copy(b.bytes, b.pending())
		b.start = 0
	}
	return b.bytes[b.end:]
}

// recordRead records that n bytes were read into the space that room returned. The buffer grows
// after a read that fills it, and shrinks after many small ones in a row.
func (b *buffer) recordRead(n int) {
	b.end += n
	b.adapt(b.end)
}

// adapt resizes the buffer to suit the traffic, given how many of its bytes were in use after the
// last read. The buffer grows if it was full, and shrinks if it has been mostly empty for many
// reads in a row.
func (b *buffer) adapt(high int) {
	switch {
	case high == len(b.bytes):
		b.low = 0
		b.grow()
	case b.class > 0 && high <= bufferSizes[b.class-1]/2:
		b.low++
		if b.low >= lowReads {
			b.resize(b.class - 1)
		}
	default:
		b.low = 0
	}
}

// grow switches to the next larger size class, if there is one and a buffer of that class is
// available.
func (b *buffer) grow() {
	switch b.class {
	case largest:
		return
	case largest - 1:
		select {
		case largeBuffers <- struct{}{}:
		default:
			return
		}
	}
	b.resize(b.class + 1)
}

// shrink gives back the memory that the pending bytes do not need.
func (b *buffer) shrink() {
	if class := classFor(max(1, b.end-b.start)); class < b.class {
		b.resize(class)
	}
}

// isSmallest reports whether the buffer is as small as it gets.
func (b *buffer) isSmallest() bool { return b.class == 0 }

func (b *buffer) resize(class int) {
	bytes := takeBuffer(class)
	n := copy(bytes, b.pending())
	b.free()
	*b = buffer{bytes: bytes, end: n, class: class}
}

func classFor(n int) int {
	for class, size := range bufferSizes {
		if n <= size {
			return class
		}
	}
	return len(bufferSizes) - 1
}
