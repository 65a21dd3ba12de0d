// Package kv is a client for one KV node: it connects, and sends the commands that a cluster
// manager needs.
//
// There are two kinds of connection. [OpenDCP] returns a socket with an open DCP connection, ready
// for a relay. [Connect] returns a [Client] for vbucket, statistics, bucket and document commands:
// pipelined, safe for concurrent use, every call bounded by its context. A [Session] keeps one
// client of a node and reconnects when it is lost.
//
// Both start with the same handshake: dial, TLS if configured, SASL, HELLO, SELECT_BUCKET. Each
// step has its own deadline, and a [ConnectError] names the step that failed. If a peer is
// unresponsive, trickles bytes or sends garbage, only that connection attempt fails. The client
// authenticates with SCRAM, or sends the plain password if the connection is safe from
// eavesdropping. The password never appears in errors, logs or formatted values. TLS certificates
// are loaded for each new connection: see [TLSFiles].
package kv
