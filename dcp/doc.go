// Package dcp runs supervised vbucket replications between KV nodes over DCP.
//
// A replication from a producer node to a consumer node is a pair of sockets in the cluster manager, one to each node's KV
// engine. A relay passes every frame from one to the other. For a few kinds of frame, the relay asks a pure state machine
// what to do. The machine tracks which streams are live and which are being added, closed or taken over. When the two
// engines get out of step, the process that runs this machine crashes on purpose: its sockets close, the replicator tells
// every caller why, and the supervisor opens new connections.
//
// A [Manager] manages all replications of one bucket into one node. Start one with [Start], or place one under a
// supervisor with [Child]. Raise its epoch with Prepare, then say which vbuckets to stream from which node:
//
//	m, err := dcp.Start(ctx, dcp.Options{System: system, Bucket: "orders", Consumer: "n1", Endpoints: directory})
//	err = m.Prepare(ctx, 1)
//	err = m.Apply(ctx, 1, "", map[uint16]string{17: "n0"})
//
// Apply returns once the stream is live, or with the reason why it isn't; it never blocks forever. Later events of the
// replication are published on [Options].Events.
//
// Where to start reading, from the callers down to the sockets: manager.go is the handle, and manager_machine.go decides which streams
// to open and close. replicator.go runs one replication and its supervision tree, connection.go its two connections.
// connection_machine.go interprets the engines' control frames, especially STREAM_END.
package dcp
