// Package verify finds out whether replicas are equal to their actives while clients keep writing.
// It compares the answers and the DCP streams that its callers have got from the nodes.
//
// What it finds blocks handovers and rebalances, so it needs proof. The tests that are cited for
// the behaviour of engines are in test/engine.
//
// # What one reading shows
//
// A reading asks a copy for its high seqno, and waits until that is persisted. If the copy is a
// replica in the middle of a snapshot, it waits for the rest of that too. It then requests a
// disk-only stream, which can't harm the engine: see package vbstream. An ephemeral bucket counts
// its memory as persisted, and streams that. We assume:
//
//  1. For each key, the stream ends with the version that was current at that seqno, or a later
//     one, or has none if that is a purged tombstone (TestADiskOnlyStreamGoesBeyondItsEnd,
//     TestAReadingHasTheLatestVersionOfEachKey).
//  2. The CAS, flags, expiry and value of a version only change when its key gets a new seqno
//     (TestOnlyANewSeqnoChangesWhatAReadingShows). The exceptions are listed below.
//
// 1 needs the wait. Without it, a stream would lack what is only in memory, and still end as if it
// were complete (TestADiskOnlyStreamOnlyHasWhatIsPersisted). So a reading also fails unless its
// snapshot marker reaches that seqno.
//
// By the time of the stream, a replica may be inside a later snapshot. A persistent one first waits
// for its end (TestAReplicaStreamsFromDiskOnlyOnceItsOpenSnapshotIsPersisted), and an ephemeral one
// sends the part that it has (TestAnEphemeralReplicaStreamsHalfASnapshot). Either way 1 holds: a
// part of a snapshot only replaces versions with later ones.
//
// One reading proves nothing. The copies are read at different moments, so one may lack a version
// that it has already replaced. And a stream is no snapshot: a touch, an expiry and a replicated
// deletion modify the old version before they replace it, and a running backfill of an ephemeral
// bucket sends the result under the old seqno (TestATouchChangesTheVersionThatABackfillSends).
// Counts of documents prove even less, because no count is taken at the moment of the stream.
//
// # Why a difference is real
//
// After a reading, the caller waits until the replica has everything that the active has by then,
// and reads both again. [Compare] only keeps a key that differed before, and has no later version
// now. Suppose that the copies are healthy. Then the first difference had one of the causes above,
// so the key had a later version before the wait. Both copies have received that, and by 1, neither
// stream ends with the old version. So the key is not kept.
//
// The last reading may be disturbed too, so it must agree with the one before on which copy expires
// the document first, and when. Damage doesn't depend on the moment, so every reading shows it
// until a client replaces the document, which also repairs it
// (TestTwoReadingsFindExactlyTheDamageWhileClientsWrite).
//
// Seqnos only name versions within one history. So the caller gives up if a copy is flushed, rolled
// back or replaced meanwhile, which changes its UUID or lowers its seqno
// (TestARecreatedCopyHasAnotherUUID). The copies are then "not compared", as they are if the
// replica doesn't catch up, if a disk is full or hangs, or if too many documents change to keep
// track of them.
//
// # What is ignored
//
// In engines 7.6 and 8.0, these change a copy without a new seqno for the key, or at different
// times in two copies:
//
//   - A purge removes tombstones (TestTombstonesArePurgedOnRequest). A tombstone only counts
//     against a document in the other copy, and its time is not read.
//   - The documents of a dropped collection vanish from a copy's streams once that copy has
//     stored the drop (TestADroppedCollectionLeavesNoTombstones). See [Documents.In].
//   - Each engine applies the maximum TTL by its own clock
//     (TestAReplicaAppliesItsOwnMaximumTTLWhenADocumentArrives). See [Expiries].
//   - The active empties an expired document, and may then find that a pending durable write keeps
//     it from deleting it (TestAnExpiredDocumentWithAPendingWriteLosesOnlyItsValue). So the values
//     of expired documents are not compared.
//   - A durable delete raises the active's revision, even if it is aborted
//     (TestAnAbortedDurableDeleteChangesOnlyTheRevision). Revisions are not compared.
//   - Each engine compresses values when it likes. They are read uncompressed, without datatypes
//     (TestCompressionDoesNotShowInAReading).
//
// Locks, evictions and pending durable writes don't show in a reading. The test of 2 covers them.
//
// # Why a copy is unreadable
//
// An engine ends a stream with an error if it can't read a value. Before 7.6.4 it leaves the
// document out instead, but still lists it in a stream of keys
// (TestOnlyAStreamOfKeysHasADocumentWithADamagedValue). Those two streams are read at different
// moments too, so [CheckKeys] applies the same rule: the same version must be missing in every
// reading, and be the latest of its key. A tombstone that was purged between the two streams is in
// neither the next time (TestTwoReadingsFindExactlyTheSkippedDocuments).
//
// A copy that is built from such a stream lacks the document, and so seems equal to its source.
// Their streams of keys still differ, and are compared by the same rule.
//
// All that proves that the copy can't be read now, but not that the cause will last. Package scrub
// reads it again later.
package verify
