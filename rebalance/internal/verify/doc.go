// Package verify finds out whether replicas are equal to their actives while clients keep writing.
// It compares the answers and the DCP streams that its callers have got from the nodes.
//
// A difference that this package reports blocks handovers and rebalances, so it must never report
// one by mistake. The rest of this comment explains why it doesn't. The explanation relies on how
// engines behave, and names the tests in test/engine that check that behaviour.
//
// # What one reading shows
//
// A reading of a copy has three steps. It asks the copy for its high seqno. It waits until the copy
// has persisted that seqno, and also the rest of the current snapshot if the copy is a replica in
// the middle of one. It then requests a disk-only stream, which can't harm the engine: see package
// vbstream. An ephemeral bucket counts its memory as persisted, and streams that. We make two
// assumptions about the result:
//
//  1. For each key, the last version in the stream is the one that was current at that high seqno,
//     or a later one. The only exception is a tombstone that has been purged, which leaves the key
//     out of the stream (TestADiskOnlyStreamGoesBeyondItsEnd,
//     TestAReadingHasTheLatestVersionOfEachKey).
//  2. The CAS, flags, expiry and value of a version only change when its key gets a new seqno
//     (TestOnlyANewSeqnoChangesWhatAReadingShows). The exceptions are listed below.
//
// Assumption 1 only holds because of the wait. Without it, a stream would lack the changes that are
// only in memory, and still end as if it were complete (TestADiskOnlyStreamOnlyHasWhatIsPersisted).
// As a further check, a reading fails unless the stream's snapshot marker reaches the high seqno.
//
// By the time the stream is requested, a replica may be in the middle of a later snapshot. In a
// persistent bucket, the engine then waits for the end of that snapshot
// (TestAReplicaStreamsFromDiskOnlyOnceItsOpenSnapshotIsPersisted). In an ephemeral bucket, it sends
// the part that it has (TestAnEphemeralReplicaStreamsHalfASnapshot). Assumption 1 holds either way,
// because a part of a snapshot only replaces versions with later ones.
//
// One reading of each copy proves nothing, because healthy copies can seem to differ for two
// reasons. First, the copies are read at different moments, so one stream may have a version that
// the other copy has already replaced. Second, a version can change while it is being streamed. A
// touch, an expiry and a replicated deletion modify the old version before they replace it, and a
// running backfill of an ephemeral bucket sends the modified version under the old seqno
// (TestATouchChangesTheVersionThatABackfillSends). The engines' counts of documents prove even
// less, because no count is taken at the moment of the stream.
//
// # Why a difference is real
//
// If a reading shows differences, the caller waits until the replica has everything that the active
// has by then, and reads both copies again. [Compare] only reports a key that differed the first
// time, and that still has no later version in the second reading.
//
// To see why that is enough, suppose that the copies are healthy. Then the first difference had one
// of the two causes above, and in both of them the key got a later version before the wait. After
// the wait, both copies have that later version. By assumption 1, neither stream then ends with the
// old version. So the key is not reported.
//
// The second reading may be disturbed by a client too. So the two readings must also agree on which
// copy expires the document first, and when. Real damage passes all these tests, because it doesn't
// depend on the moment. Every reading shows it until a client replaces the document, which also
// repairs it (TestTwoReadingsFindExactlyTheDamageWhileClientsWrite).
//
// A seqno only identifies a version within one history of a copy. So the caller gives up if a copy
// is flushed, rolled back or replaced meanwhile, which changes its UUID or lowers its seqno
// (TestARecreatedCopyHasAnotherUUID). The result is then "not compared". That is also the result if
// the replica doesn't catch up, if a disk is full or hangs, or if too many documents change to keep
// track of them.
//
// # What is ignored
//
// In engines 7.6 and 8.0, the following events change a copy without giving the key a new seqno, or
// happen at different times in two copies. So the comparison allows for them:
//
//   - A purge removes tombstones (TestTombstonesArePurgedOnRequest). So a tombstone only counts as
//     a difference if the other copy has a live document instead, and the time of a deletion is not
//     compared.
//   - The documents of a dropped collection vanish from a copy's streams once that copy has
//     stored the drop (TestADroppedCollectionLeavesNoTombstones). See [Documents.In].
//   - Each engine applies the maximum TTL by its own clock
//     (TestAReplicaAppliesItsOwnMaximumTTLWhenADocumentArrives). See [Expiries].
//   - When a document expires, the active first empties its value. A pending durable write may then
//     keep the active from deleting the document
//     (TestAnExpiredDocumentWithAPendingWriteLosesOnlyItsValue). So the values of expired documents
//     are not compared.
//   - A durable delete raises the active's revision, even if it is aborted
//     (TestAnAbortedDurableDeleteChangesOnlyTheRevision). Revisions are not compared.
//   - Each engine decides for itself when to compress a value. So values are read uncompressed, and
//     without their datatypes (TestCompressionDoesNotShowInAReading).
//
// Locks, evictions and pending durable writes don't show in a reading. The test of assumption 2
// checks that too.
//
// # Why a copy is unreadable
//
// An engine ends a stream with an error if it can't read a value. An engine before 7.6.4 leaves the
// document out instead, but still lists it in a stream that has only keys
// (TestOnlyAStreamOfKeysHasADocumentWithADamagedValue). So [CheckKeys] compares a copy's stream of
// documents with its stream of keys. These two streams are read at different moments too, so the
// same rule applies as for differences: the same version must be missing in every reading, and must
// be the latest version of its key. A tombstone that was purged between the two streams causes no
// false alarm, because neither stream has it the next time
// (TestTwoReadingsFindExactlyTheSkippedDocuments).
//
// If a new copy is built from a stream that skips a document, it lacks that document, and so its
// stream of documents equals that of its source. But their streams of keys still differ, so those
// are compared too, by the same rule.
//
// These checks prove that a copy can't be read now, but not that the cause will last. So package
// scrub reads the copy again later.
package verify
