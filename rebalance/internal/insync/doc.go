// Package insync tracks which copies of a bucket's vbuckets may have confirmed a durable write, and
// which have every acknowledged change. From these facts it derives what a failover would lose. It
// does no I/O: package repair feeds a [Tracker] with the nodes' answers, and stores the tracker's
// record.
//
// # Terms
//
// A vbucket's chain is its entry in the stored map: N slots, each empty or naming a node, the
// active first. Its topology is what the active's engine was last given: one chain, or two during a
// move. The engine acknowledges a durable write once a majority of each of these chains has
// confirmed it. A majority is ⌊N/2⌋+1 copies, however many slots are empty.
//
// The map and the topology are changed one after the other, and anything can fail in between. So
// the map doesn't show which copies the engine counts towards a majority. This package calls those
// copies voters, and tracks them by one rule:
//
//	A copy is a voter from the moment that a topology with its name may have been sent, until it is provably out of that topology and
//	the other voters have all that it confirmed.
//
// So a member of the chain is a voter unless it is excluded, that is, proved to be out of the
// topology although the map still names it. A copy that has left the chain stays a voter until it
// too is proved to be out of the topology.
//
// An incarnation is one lifetime of a bucket in an engine, and has an ID. An incarnation is
// admitted once it has been told to admit clients. Before that it refuses writes, but serves reads,
// deletes and touches, and lets documents expire.
//
// A copy is in sync if it has every acknowledged change, except those of the last few seconds.
// These recent changes may include durable writes, so a failover needs both a surviving copy that
// is in sync and enough surviving voters.
//
// # Why a failover loses no durable write
//
// Steps 1 to 4 maintain two invariants. First, an active needs ⌊N/2⌋+1 voters to acknowledge a
// durable write. Second, every acknowledged durable write has reached either ⌊N/2⌋+1 voters, or
// every voter that is in sync. The latter case arises when a voter leaves, or forgets writes that
// it has confirmed.
//
//  1. A copy is a voter before it can confirm anything. Topologies only name members of a stored
//     chain, and an excluded replica is reinstated in the store first: [Tracker.Reinstate], and
//     [Tracker.BeforeMoves] for a rebalance. A move's new copies needn't be counted yet, because
//     every write still needs a majority of the old chain.
//  2. A copy that leaves its chain stays a voter. [Tracker.Rechained] records that
//     before the map changes.
//  3. A copy stops being a voter only by proof: an active that is in sync reports a topology
//     without it, and after that the other voters reach the seqno that the active had. See
//     [Tracker.prove]. During the failover of an active, [Tracker.Dismiss] relies on a silent
//     replica's agent instead, which ends the replica's streams and knows how much it has
//     confirmed.
//  4. A move supplies that proof itself. It adds the new chain to the topology and waits until the
//     new copies have all earlier writes. From then on every write has a majority in both chains,
//     so the map may name either: [Tracker.Moved]. An aborted move never changes the map. A
//     rebalance only begins once a repair has given each active the topology of its chain. If that
//     chain has no majority, there are no later durable writes, so a move that keeps the active
//     only waits once, and changes no topology first. So does a move that swaps a chain's only
//     two copies, because a majority of either chain is both of them. A new active only gets its
//     streams once the map names it, so until then no replica can confirm its writes. But one
//     without replicas acknowledges writes alone. [TakenOver] reports those in its failover, and
//     [poll.successorForgot] after its crash. A move may queue between its last wait and its
//     takeover. Writes still need both chains meanwhile, in memory or on disk as their level
//     demands. One that only its active had to persist reaches the new active's disk with its next
//     flush, however long the move has queued. Until then it is in the memory of a majority, and
//     on the old active's disk unless the move deletes that copy. In a handover, a vbucket that has
//     had no durable write since it began only waits for the writes from before that, as long as
//     the new copies' disks are seen to work.
//  5. A voter may lose writes that it has confirmed, in a crash or a rollback.
//     [Tracker.detectRestart] and [Tracker.MayRollBack] then set [Gap].Forgot until it has caught
//     up. Every answer has the ID of its incarnation, and a new or unknown ID counts as a crash
//     unless a clean stop is proved. Only a repair admits an incarnation, after comparing its
//     copies and storing its ID. Until then the incarnation has no streams and takes no part in a
//     move, so it can acknowledge no durable write that needs a replica. A repair's commands name
//     the incarnation that they rely on, and so does the end of a failover's write block. A
//     restarted active is compared by the content of its file at startup: see unadmitted.go. If it
//     has both lost changes and made new ones, a replica replaces it under steps 6 to 8. So does
//     one that has its whole file, but the possible loss is then reported. A copy whose files may
//     have been put back counts as having forgotten until the others show that they have no more:
//     see unchanged.go. An incarnation that refuses admission permanently has acknowledged nothing,
//     so it may be ended as in a crash: see refused.go.
//  6. A failover is refused if the voters that are lost or have forgotten are a majority, or if no
//     survivor is in sync: [Tracker.Lacks]. Otherwise each write is on one of the survivors.
//  7. The survivors' streams from the old active end before their copies are compared, so it can't
//     acknowledge another write. The new active has all that the other survivors have, or else the
//     vbucket is left alone. Package repair does both, in Failover and DecideFailover.
//  8. The new active inherits writes that it has prepared but never seen committed. It commits
//     them, unless its topology loses the majority first. [Tracker.Endangered] refuses such a
//     failover, and [Tracker.NextTopology] never excludes a replica that a majority needs. If
//     such a replica refuses admission, the new active starts without it: [WithoutRefusing].
//  9. All this outlives the manager, because each of these facts is stored before the step that
//     depends on it. A failed write is repeated before any further step. An older release doesn't
//     record departures, so after one has led, [Tracker.CheckEpoch] assumes unknown voters until
//     step 3 has ruled them out.
//
// An operator's promotion needs no step in this argument: it makes all other copies dead before it
// changes the chain, and the operator accepts losing their data.
//
// The argument makes three assumptions. Only the manager sets topologies, and admits clients after
// a restart. Once a node is prepared for a new epoch, no command of an earlier epoch takes effect
// there. And the store neither loses a write, nor applies one after reporting that it failed. The
// argument doesn't cover a failover that is allowed to lose data. Nor does it cover an engine whose
// files are replaced with older ones, unless the manager or a replica has seen a later seqno.
//
// A copy of an ephemeral bucket is missing after any restart. Such a restart never counts as a
// clean stop, and the copy counts as having forgotten everything until it has been rebuilt. Since
// the copy can't lose only some of its changes, its worker may report all of them as persisted.
//
// An incarnation has no ID if its agent runs release 0.6, or did when the incarnation began. Such
// an incarnation counts as unchanged while it admits clients, and as a new one at each poll that
// finds it refusing them. Its copies are never classed as unadmitted.
//
// # What engines do
//
// These tests in test/engine show on a real engine what the argument assumes:
//
//   - A durable write needs a majority of each chain: TestADurableWriteNeedsAMajorityOfEachChain.
//   - A replica confirms only what it has: TestReplicaConfirmsPrepareOnlyAfterCompleteSnapshot. But
//     it may have durable writes that it hasn't confirmed:
//     TestAReplicaConfirmsNothingUntilItsBackfillIsOnDisk.
//   - An active's seqnos show whether it has had a durable write:
//     TestOnlyDurableWritesMoveTheDurableSeqnos.
//   - Only an active without replicas acknowledges alone:
//     TestAnActiveWithoutReplicasAcknowledgesAloneUnlessItsChainHasEmptySlots,
//     TestAnActiveWithoutATopologyRefusesDurableWrites and
//     TestAnActiveWithoutStreamsAcknowledgesNoDurableWrite.
//   - An incarnation keeps the ID that it was given: TestEachIncarnationHasTheUUIDItWasCreatedWith.
//   - An incarnation refuses writes until it is admitted, but still changes:
//     TestARestartedNodeReloadsItsActivesAndRefusesWrites, TestEveryCommandInEveryState and
//     TestDocumentsExpireBeforeAdmission.
//   - A warm-up that can't write rules out admission: TestABucketLoadedOnAFullDiskIsNeverAdmitted.
//   - A crash gives each active a new branch, and a clean stop doesn't:
//     TestACrashOnlyAddsBranchesToActives and TestACleanStopAddsNoBranch. Nor does a takeover:
//     TestATakeoverAddsNoBranch.
//   - A stop leaves nothing of an ephemeral bucket: TestAnEphemeralBucketIsEmptyAfterARestart.
//   - The first checkpoint shows what an active had in its file:
//     TestFirstCheckpointStartsAtLoadedSeqnoOfActive. If the copy was promoted inside a
//     snapshot, it shows less, and the disk shows the rest until the next write:
//     TestActiveLoadedMidSnapshotBranchesAtLastCompleteSnapshot.
//   - New collections can displace that checkpoint. If the warm-up creates them, the newest branch
//     shows what the file had: TestCollectionsCreatedAgainAtWarmupDisplaceTheFirstCheckpoint. If a
//     later manifest does, the checkpoint has to be read first:
//     TestAManifestAfterTheWarmupBeginsNoBranch.
//   - A new active commits what it inherits while it has a majority:
//     TestAPromotedCopyCommitsTheWritesThatItInherits and
//     TestAnInheritedWriteIsLostIfTheTopologyLosesItsMajority.
//   - The streams of an earlier epoch can be ended: TestReusingConnectionNameClosesOlderConnection
//     and TestClosingTheConnectionStopsATakeover.
//
// # Plain writes
//
// No replica confirms a plain write, so the guarantee is weaker: a failover may lose those of the
// last 5 s. gaps.go has the rules for being in sync, and lag.go the proof that a replica keeps up.
package insync
