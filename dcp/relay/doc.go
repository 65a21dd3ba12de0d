// Package relay is the data path of a replication: it forwards frames between a socket to the
// consumer's KV node and a socket to the producer's, and shows a few control frames to a [Decider].
//
// Each of the two directions has a goroutine that reads into a buffer, scans the frame headers, and
// forwards many frames with one write. No frame is decoded, copied or allocated on the way. A
// [Table] says, for each magic and opcode, whether to forward the frame, drop it, or ask the
// [Decider].
//
// The decider is called after all earlier frames have been written, and the frame in question is
// only written once the decider has returned. The decider can thus update its state before any node
// sees the frame.
//
// Guarantees:
//
//   - Frames keep their order within each direction. [Relay.Inject] adds the caller's own frames
//     between them, in the order of the calls, whether the direction is idle or busy.
//   - TCP provides the back-pressure: a direction that cannot write stops reading.
//   - Memory is bounded. Each direction has one buffer, which is small while idle and grows up to
//     [MaxBuffer]. Only a few buffers in a process can have that size at a time. Frames larger than
//     the buffer pass through it in pieces. With [UnderTLS], a busy direction also borrows buffers
//     for encrypted records.
//   - Between two TCP sockets on Linux, long frames bypass the buffer: the relay only peeks at
//     their headers, and the kernel moves the bytes.
//   - The relay owns both sockets. It closes them at the first failure of either direction, or when
//     the context ends, whatever the peers are doing. [Relay.Run] returns that first failure once
//     all its goroutines have ended.
package relay
