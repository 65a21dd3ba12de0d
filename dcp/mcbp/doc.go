// Package mcbp encodes and decodes the memcached binary protocol, limited to the parts that KV
// nodes and their replications use. It does no I/O and keeps no state.
//
// A [Frame] is a slice with exactly one frame, whose accessors read the bytes in place without
// copying. Code that moves frames, such as a relay, only needs [FrameLen] and the header accessors.
// To build a frame, fill a [Packet] and call its Append method, which can write into a reused
// buffer.
//
// Each DCP message has its own type with a Parse function and an Append method. Decoders are
// strict: any field that the type does not store must have its one valid value, so that a decoded
// message encodes to the same bytes again. Decoded messages alias the frame, and decoding allocates
// nothing for messages that consist of numbers, keys and values. [CheckLayout] checks frames of any
// known layout, including other commands.
//
// There are two kinds of errors. After a [MalformedError] the start of the next frame is unknown,
// so the connection must be closed. After a [LayoutError] the byte stream is still intact, and the
// receiver decides whether to continue.
//
// Stream opaques are compared as four raw bytes ([Opaque]): engines write them in the byte order of
// their host, so they have no meaning as integers.
package mcbp
