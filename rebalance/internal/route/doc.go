// Package route sends each request to the node that has the request's vbucket. It finds that node
// in the map that the nodes themselves publish, so it needs no manager. Package kvclient and
// backups are built on it.
//
// # Terms
//
//   - A call is one attempt to send requests to one node. An operation that is retried makes
//     several calls.
//   - A write is in doubt if its call has returned, for example after a timeout, but the node has
//     yet to answer it. The node may still execute it.
//   - A lane is a connection for writes. All reads to a node share one other connection.
//   - A callback is a caller's function that gets a connection and may send anything on it.
//
// # The order of writes
//
// If one call returns before another begins, their writes to a key take effect in that order, even
// if the first write is in doubt.
//
// To ensure that, a call locks its keys on a node before it sends anything. It keeps the lock until
// the node has answered, even if the call has returned by then. Another call to a locked key either
// shares the lock, and so follows on the same connection, or it waits. If the connection ends
// before the answer arrives, the lock is released.
//
// To see why that is enough, take two calls A and B that write the same key. If they overlap in
// time, they need no order, because their callers can't tell which was sent first. So suppose that
// A returns before B begins. There are four cases:
//
//   - A was never sent. Then it has no effect.
//   - A was answered. Then the node has executed or refused it. A durable write whose answer was
//     "ambiguous" may still be committed, but the active refuses B until that is decided.
//   - A is in doubt, and B goes to the same node. Then B either waits for A's answer, or follows A
//     on its connection. The client never negotiates unordered execution, so the node executes the
//     requests of a connection in order.
//   - A is in doubt, and another node executes B. Then A's node is no longer the active. Either it
//     executed A before it handed the vbucket over, or it will refuse A, or it was failed over and
//     its copy no longer counts.
//
// That leaves two exceptions. In both, A can overwrite B unless A has a CAS:
//
//   - A's connection has ended. Not even a TCP reset proves that A is gone. A proxy may still
//     deliver it, and a frozen engine executes what it has received when it wakes up. Engine 7.6
//     also executes requests that were queued behind one that waited. So the client only closes a
//     connection with writes in doubt after [doubtTimeout] of silence.
//   - The vbucket moves to A's node after B was executed, while A is still on its way there. To
//     rule that out, writes to every new active would have to wait for the node that it has
//     replaced.
//
// # Durable writes
//
// Nothing is sent behind a durable write on its connection until that write is answered. If a
// replica is dead, each durable write waits for 30 s inside the engine. The engine would work
// through a backlog of them long after their callers have returned, and overwrite what other
// clients have written since.
//
// While a durable write waits, the node refuses writes to its key from other connections. A single
// write is then retried, but a batch retries nothing. So a batch waits until no call that may be
// durable holds the key.
//
// The client can misjudge whether a write is durable, because it learns of a bucket's minimum
// durability only with the next map. That can stall a connection, but it can't reorder the client's
// own writes.
//
// key_locks.go decides when a call may write a key, and lanes.go which connection it uses.
package route
