// Package maxttl knows which maximum TTL applies to a collection, and which changes of a maximum
// TTL are safe.
//
// # The problem
//
// A maximum TTL, called a limit here, caps how long documents live. An engine applies the limit to
// every document that it receives: if the document has no expiry, or too late an expiry, the engine
// gives it an earlier one. The engine does that to replicated documents too, and it uses the limit
// that its own copy of the vbucket has at that moment.
//
// So if a replica has a lower limit than its active, even briefly, the documents that arrive
// meanwhile expire too early in that replica. Clients notice nothing at first. But once the replica
// becomes the active, it deletes those documents from all copies. Too high a limit is harmless in a
// replica, because the active has already applied the right limit.
//
// # Terms
//
//   - The bucket's limit is a setting of each engine.
//   - A collection's own limit is part of the collections manifest. A collection that has no own
//     limit inherits the bucket's limit.
//   - A collection's effective limit is the limit that applies to its documents: its own limit if
//     it has one, and otherwise the bucket's.
//   - A modification is a change of a collection's own limit. A raise is a change that lets
//     documents live longer, which includes removing a limit.
//
// A replica learns a collection's own limit from events in its vbucket's stream: one event for the
// creation of the collection, and one for each modification. A backfill contains only the creation
// and the last modification, and none of the modifications in between.
//
// # The rules
//
// There are six ways in which a copy could get too low a limit. Each has its own defence.
//
//  1. A node misses a raise of the bucket's limit. So such a raise only succeeds once all nodes of
//     the bucket have the new limit (TestRaiseOfMaxTTLFailsUntilAllServersHaveIt).
//  2. During its backfill, a new copy applies the limit that the collection was created with, until
//     the last modification arrives. So if the limit has changed since the creation, package dcp
//     rewrites the creation event to say "no limit". The last modification then restores the real
//     limit (TestNewCopiesDoNotApplyACollectionsOldLimit).
//  3. A collection had a higher limit for a while, and has returned to the limit that it was
//     created with. Package dcp can't tell that from a limit that has never changed, because no
//     engine shows whether a modification will follow in the stream. Nor can it rewrite the
//     creation event just in case: if no modification followed, the copy would have no limit for
//     ever. So [History.Check] refuses the edit that returns to the original limit
//     (TestACollectionCannotReturnToTheLimitOfItsCreation).
//  4. The default collection has no creation event that could be rewritten, so a new copy starts by
//     applying the bucket's limit to it. So History.Check doesn't let the default collection have a
//     higher limit than the bucket (TestDefaultCollectionCannotBeMadeToOutliveTheBucketsLimit).
//  5. A copy never receives a raise, because the next modification replaces the raise in the
//     stream. So the next modification has to wait until all copies have the raise on disk: see
//     [History.MustWait] (TestNoCopyMissesTwoEditsOfALimit).
//  6. A copy was outside its chain during a raise, so it still has the old limit. Such a copy is
//     rebuilt instead of being reused (TestCopiesThatMayHaveReplicatedUnderAnOldLimitAreRebuilt).
//
// One danger has no defence. A new copy applies the bucket's current limit to all the documents
// that it receives, including those that were written before that limit was set. So lowering the
// bucket's limit needs the operator's consent. Raising it gets a warning, because a raise doesn't
// undo the expiries that the old limit has caused.
package maxttl
