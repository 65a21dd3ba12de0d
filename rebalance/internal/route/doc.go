// Package route sends requests to the nodes that have a bucket's vbuckets. It follows the map that
// the nodes publish, so it needs no manager. Package kvclient and backups are built on it.
//
// # The order of writes
//
// A call that returns unanswered leaves its keys in doubt. Nothing more is written to them on that
// node until it has answered a NOOP behind that call. If the connection ends first, writes resume.
//
// To see why that is enough, take two calls that write one key. If they overlap, they need no
// order, because a caller can't tell which was sent first. So each call only has to look for doubts
// after it has begun, and record its own before it returns. Now let A return before B begins:
//
//   - If A was never sent, it has no effect.
//   - If A was answered, the node has executed or refused it. A durable write with an ambiguous
//     answer may still be committed, but until that is decided, the active refuses B.
//   - If A is unanswered and B goes to the same node, B waits for the NOOP. We never negotiate
//     unordered execution, so the node has finished A when it answers that.
//   - If A is unanswered and another node executes B, then A's node is not the active. Either it
//     has executed A before it gave up the vbucket, or it refuses A, or it was failed over and its
//     copy no longer counts.
//
// That leaves two exceptions, in which only a CAS protects B:
//
//   - A's connection has ended. Not even a reset proves that A is gone: a proxy still delivers it,
//     and a frozen engine executes what it has received, as does 7.6 behind a request that waits.
//     So we only give up a connection with unanswered writes after [doubtLimit] of silence.
//   - The vbucket comes to A's node after B, while A is still on its way. Ruling that out would
//     make every new active wait for the node that it replaces.
//
// The rule is in doubts.go. It doesn't depend on the connection that a write takes, so nothing in
// lanes.go or claims.go, such as a wrong guess about durability, can reorder writes.
package route
