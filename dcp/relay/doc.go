// Package relay is the data path of a replication: it moves frames between the sockets to the
// consumer's and the producer's KV nodes, and hands a few control frames to a [Decider].
//
// A replication is two byte streams, one per direction. For each, a goroutine reads into a buffer,
// walks the frame headers, and passes on whole runs of frames with one write; no frame is decoded,
// copied or allocated on the way. A [Table], indexed by magic and opcode, says which frames pass,
// which are dropped, and which a [Decider] is asked about. When the decider is called, everything
// read before the frame has been written, and the frame itself is written only after the decider
// has returned: so the bookkeeping for a frame is done before anyone can observe its effect.
//
// Guarantees:
//
//   - Frames of one direction keep their order. [Relay.Inject] adds frames at frame boundaries
//     only, in the order of the calls, whether the direction is idle or busy.
//   - Back-pressure is TCP's: a direction that cannot write does not read. Each direction has one
//     buffer, which is small while idle and grows up to [MaxBuffer]. Only a few directions in a
//     process can have a buffer of that size at a time. Frames larger than the buffer are streamed
//     through it. Between two TCP sockets on Linux, long frames do not enter the buffer at all:
//     their headers are peeked at, and the kernel moves them. With [UnderTLS], a direction also
//     borrows buffers for encrypted records while it is busy.
//   - The relay owns both sockets. It closes them at the first failure of either direction, or when
//     the context ends, whatever the peers are doing. [Relay.Run] returns that first failure once
//     all its goroutines have ended.
package relay
