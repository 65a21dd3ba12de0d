// Package maxttl knows which maximum TTL applies to a collection, and which changes of it are safe.
//
// An engine caps the expiry of every document that it receives, also by replication, with the limit
// that its own copy has at that moment. So a copy with too low a limit shortens documents' lives,
// and all copies lose them once it is active. Too high a limit is harmless in a replica, because
// the active has already applied the right one.
//
// The bucket's limit is a setting of each engine. A collection's own limit travels in each
// vbucket's stream, but a backfill has only the collection's creation and its last modification.
// These are the ways in which a copy could get too low a limit:
//
//  1. A server has missed a raise of the bucket's limit. So a raise only succeeds once all servers
//     have it (TestRaiseOfMaxTTLFailsUntilAllServersHaveIt).
//  2. A new copy applies the limit of the creation until the last modification arrives. So package
//     dcp exempts the collection in its creation event if the limit has changed since
//     (TestNewCopiesDoNotApplyACollectionsOldLimit).
//  3. The limit was higher for a while, and is now that of the creation again. No engine shows that
//     a modification will follow, and an exemption without one would last for ever. So
//     [History.Check] refuses that edit (TestACollectionCannotReturnToTheLimitOfItsCreation).
//  4. The default collection has no creation event, so a new copy starts with the bucket's limit.
//     So History.Check doesn't let it outlive that limit
//     (TestDefaultCollectionCannotBeMadeToOutliveTheBucketsLimit).
//  5. A copy misses a raise, because the next modification replaces it in the stream. So that one
//     waits until all copies have the raise on disk: see [History.MustWait]
//     (TestNoCopyMissesTwoEditsOfALimit).
//  6. A copy was outside its chain during a raise. It is rebuilt instead of being reused
//     (TestCopiesThatMayHaveReplicatedUnderAnOldLimitAreRebuilt).
//
// Nothing keeps a new copy from applying the bucket's current limit to older documents. So lowering
// it needs consent, and a raise gets a warning.
package maxttl
