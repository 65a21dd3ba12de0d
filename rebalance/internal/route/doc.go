// Package route sends requests to the nodes that have a bucket's vbuckets. It follows the map that
// the nodes publish, so it needs no manager. Package kvclient and backups are built on it.
//
// # The order of writes
//
// A call holds its keys on a node from before it sends until the node has answered, even if it has
// returned by then. In that case they are in doubt. Another call to such a key either follows on
// the same connection, or waits. If the connection ends first, the keys are free again.
//
// To see why that is enough, take two calls that write one key. If they overlap, they need no
// order, because a caller can't tell which was sent first. Now let A return before B begins:
//
//   - If A was never sent, it has no effect.
//   - If A was answered, the node has executed or refused it. A durable write with an ambiguous
//     answer may still be committed, but until that is decided, the active refuses B.
//   - If A is unanswered and B goes to the same node, B waits for A's answer, or is behind A. We
//     never negotiate unordered execution, so the node executes a connection's requests in order.
//   - If A is unanswered and another node executes B, then A's node is not the active. Either it
//     has executed A before it gave up the vbucket, or it refuses A, or it was failed over and its
//     copy no longer counts.
//
// That leaves two exceptions, in which only a CAS protects B:
//
//   - A's connection has ended. Not even a reset proves that A is gone: a proxy still delivers it,
//     and a frozen engine executes what it has received, as does 7.6 behind a request that waits.
//     So we only give up a connection with unanswered writes after [doubtTimeout] of silence.
//   - The vbucket comes to A's node after B, while A is still on its way. Ruling that out would
//     make every new active wait for the node that it replaces.
//
// # Durable writes
//
// Nothing is sent behind a durable write until it is answered. With a dead replica, an engine would
// work through such a backlog at one write in 30 s, long after the callers have returned, and
// overwrite what other clients have written since.
//
// While a durable write waits, the node refuses other connections' writes to its key. A batch
// retries nothing, so it waits until no call that may be durable holds the key.
//
// key_locks.go decides who gets a key, and lanes.go who gets a connection. A wrong guess about
// durability can stall a connection, but can't reorder the client's writes.
package route
