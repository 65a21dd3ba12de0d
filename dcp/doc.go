// Package dcp runs supervised vbucket replications between KV nodes over DCP.
//
// A replication from a producer node to a consumer node is a pair of sockets in the cluster
// manager, one to each node's KV engine. A relay passes every frame from one to the other. For a
// few kinds of frame, the relay asks a pure state machine what to do. The machine tracks which
// streams are live and which are being added, closed or taken over. When the two engines get out of
// step, the process that runs this machine crashes on purpose: its sockets close, the replicator
// tells every caller why, and the supervisor opens new connections.
//
// A [Manager] manages all replications of one bucket into one node. Start one with [Start], or
// place one under a supervisor with [Child]. Raise its epoch with Prepare, then say which vbuckets
// to stream from which node:
//
//	m, err := dcp.Start(ctx, dcp.Options{System: system, Bucket: "orders", Consumer: "n1", Endpoints: directory})
//	err = m.Prepare(ctx, 1)
//	err = m.Apply(ctx, 1, "", map[uint16]string{17: "n0"})
//
// Apply returns once the stream is live, or with the reason why it isn't; it never blocks forever.
// Later events of the replication are published on [Options].Events.
//
// # Setting up a stream
//
// If a vbucket changes state on the producer at the wrong moment, the producer ends the stream
// before the consumer has answered the ADD_STREAM. The consumer then often never answers, or
// answers "ok" although the stream is dead. Tests refer to these rules by number:
//
//  1. An ADD_STREAM ends in one of two ways: its answer arrives, or the connection breaks. A
//     deadline in [Limits] guarantees one of them. Each frame of the stream restarts that deadline.
//     But once the producer has accepted the stream, the answer is due within 20 times Limits.Add,
//     however many frames arrive.
//  2. Once the ADD_STREAM has been answered, a STREAM_END simply ends the stream, and [StreamEnded]
//     is published. If the call that opened the stream hasn't returned yet, it fails with
//     [StreamEndedError] instead.
//  3. A STREAM_END before that answer crashes the connection with [UnexpectedStreamEnd], and the
//     caller gets the error at once.
//  4. An answer with an opaque that no request has used also crashes the connection.
//
// The opaque shows which stream a STREAM_END belongs to, so the late end of a closed stream is
// counted but otherwise ignored. A stream is never closed while it is being added, because engines
// then never answer the ADD_STREAM. A takeover fails if its stream ends before the consumer's copy
// is active. A call that isn't answered within an hour fails, and its connection is closed.
//
// The relay changes three kinds of frame. It replaces a rollback with an error if the consumer's
// copy must keep its data. It sets the NOOP interval to a second, because the ten NOOPs a second
// that engines ask for would be most of the cost of an idle replication. And it lifts an outdated
// maximum TTL in the event that creates a collection, or the consumer would apply it to documents.
// For that it reads the current limits over a second connection to the producer.
//
// # After a crash
//
// [ReplicationCrashed] is published, calls in flight fail with the same reason, and both
// connections are reopened. After more than 3 crashes in 10 s, [ReplicationGaveUp] is published,
// and the next attempt follows after a delay that doubles from 1 s to 5 min. A node that is down or
// warming up is retried every second, and one that refuses permanently every 10 s; neither counts
// as a crash. The caller has to detect a frozen node, and call [Manager.Silent].
//
// A lost stream is restored automatically, unless:
//
//   - It belongs to a running operation, whose owner gets [StreamLost] and decides.
//   - Its producer has restarted and doesn't accept clients yet. Its actives would commit old
//     durable writes before they have been compared with the replicas.
//   - It would roll the replica back, which may have writes that the producer lost. Status.Held
//     lists it until the next Apply or Want.
//   - Its producer's copy is dead or missing. The manager checks every few seconds whether that
//     producer serves again.
//   - It crashed its connection. Status.KeptApart lists it, and it is retried separately, after a
//     delay that doubles from 1 s to 5 min.
//
// # Connection names and fences
//
// When a DCP connection opens, the engine first closes any older one with the same name, and ends
// its streams. The name thus works as a lock: if another manager keeps taking it, the replication
// fails with [NameInUseError]. It also works as a fence. A takeover can't be cancelled, and the
// frame that makes the consumer active may already be in a socket buffer. So [Manager.Fence] and
// [Manager.Prepare] open a new connection under the same name, after which it is safe to ask the
// nodes which copy is active.
//
// # Source
//
// Where to start reading, from the callers down to the sockets: manager.go is the handle, and
// manager_machine.go decides which streams to open and close. replicator.go runs one replication
// and its supervision tree, connection.go its two connections. connection_machine.go interprets the
// engines' control frames, especially STREAM_END.
package dcp
