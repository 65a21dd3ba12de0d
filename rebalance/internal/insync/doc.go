// Package insync knows which copies of a bucket's vbuckets may lack acknowledged changes, and so
// what a failover would lose. It does no I/O: package repair polls the nodes, passes their answers
// to a [Tracker], and stores the tracker's record.
//
// # The problem
//
// When a node is lost, a failover makes replicas on other nodes active. That is only safe if those
// replicas have the changes that clients were told had succeeded. But by then it is too late to
// find out. The lost node can't be asked, and comparing the remaining copies proves nothing,
// because all of them may have missed the same change.
//
// So the manager collects the evidence in advance. For each vbucket it keeps track of two things:
// which copies are up to date, and which copies the active may have relied on when it acknowledged
// a durable write. These facts are stored, because the manager may be lost together with the node.
//
// # Terms
//
// An active acknowledges a write when it tells the client that the write has succeeded. A replica
// confirms a durable write when it tells the active that it has the write. The active acknowledges
// a plain write at once, and a durable write only when enough copies have confirmed it.
//
// A vbucket's chain is its entry in the stored map. It has N slots, each of which is empty or names
// a node, and the first slot is the active's. The nodes that a chain names are its members. A
// majority of a chain is ⌊N/2⌋+1 copies, however many slots are empty.
//
// A vbucket's topology is what the manager has last told the active's engine about the copies. It
// is one chain, or two chains during a move. The engine acknowledges a durable write once a
// majority of each of these chains has the write.
//
// The map and the topology are changed one after the other, and anything can fail in between. So
// the map doesn't show which copies the engine counts towards a majority. This package calls those
// copies voters, and tracks them by one rule:
//
//	A copy is a voter from the moment that a topology with its name may have been sent.
//	It stays a voter until it is provably out of the topology, and the other voters have
//	every write that it has confirmed.
//
// So a member of the chain is a voter unless it is excluded. An excluded replica has been proved to
// be out of the topology, although the map still names it. To reinstate such a replica is to make
// it a voter again. Conversely, a copy that has left the chain is a departed voter until it too is
// proved to be out of the topology.
//
// A copy is in sync if it has every acknowledged change, except those of the last few seconds. A
// copy that is not known to be in sync has a [Gap]. A copy has forgotten if it may even lack
// durable writes that it has confirmed, for example because its engine has crashed.
//
// The survivors of a failover are the members of a chain that are not failed over. The changes of
// the last few seconds may include durable writes. So it isn't enough that a survivor is in sync: a
// failover also needs enough surviving voters.
//
// An incarnation is one lifetime of a bucket in an engine, from the moment that the engine loads
// the bucket until the engine stops or unloads it. Each incarnation has an ID. An incarnation is
// admitted once the manager has told it to let clients in. Before that it refuses writes, but it
// serves reads, deletes and touches, and lets documents expire.
//
// A branch is an entry in a copy's failover log: a UUID, and the seqno at which that part of the
// copy's history begins. An engine begins a new branch when a failover promotes a copy, and in each
// active after a crash.
//
// # Why a failover loses no durable write
//
// The argument has nine steps. Steps 1 to 4 maintain two invariants:
//
//   - An active needs ⌊N/2⌋+1 voters to acknowledge a durable write.
//   - Every acknowledged durable write has reached either ⌊N/2⌋+1 voters, or every voter that is in
//     sync. The second case arises when a voter leaves, or forgets writes that it has confirmed.
//
// Step 5 deals with voters that forget. Steps 6 to 8 are the failover itself, and step 9 covers the
// loss of the manager.
//
// # Step 1: a copy is a voter before it can confirm anything
//
// A topology only names members of a stored chain. If a topology names an excluded replica, that
// replica is reinstated in the store before the topology is sent. [Tracker.Reinstate] does that for
// a repair, and [Tracker.BeforeMoves] for a rebalance.
//
// The new copies of a move needn't be counted as voters yet, because during the move every write
// still needs a majority of the old chain.
//
// # Step 2: a copy that leaves its chain stays a voter
//
// [Tracker.Rechained] records the departure before the map changes.
//
// # Step 3: a copy stops being a voter only by proof
//
// The proof has two parts. First, an active that is in sync reports a topology without the copy.
// After that, the other voters reach the seqno that the active had in that report, so they have
// every write that the copy can have confirmed. See [Tracker.prove].
//
// While an active is being failed over, it can report nothing. If one of its replicas doesn't
// answer either, [Tracker.Dismiss] relies on that replica's agent instead. The agent ends the
// replica's streams, and knows how much the replica has confirmed.
//
// # Step 4: a move supplies that proof itself
//
// A rebalance only begins once a repair has given each active the topology of its chain. A move
// then adds the new chain to the topology, and waits until the new copies have all earlier writes.
// From then on, every write has a majority in both chains, so the map may name either chain.
// [Tracker.Moved] records that the map names the new one. An aborted move never changes the map.
//
// The move has already waited once before it changes the topology. That wait is enough if the
// active reports the same durable seqnos after the change as before the wait: it has then
// acknowledged no durable write in between, and a write that is still pending needs both chains.
// Plain writes don't move those seqnos. So the first report only counts for 10 s, and a move that
// takes longer waits for the seqno of a newer one. When a move drops a copy, or a failover follows,
// the new copies thus have all plain writes on disk that are 10 s older than the new topology.
//
// Two kinds of move don't change the topology first, and so need no second report:
//
//   - A move that keeps the active, if the old chain has no majority. Such a chain acknowledges no
//     durable write during the move.
//   - A move that swaps the only two copies of a chain. A majority of either chain is both copies.
//
// A takeover makes the new active serve clients before the map names it. Its replicas only get
// their streams once the map does, so until then no replica can confirm its writes. But a new
// active whose chain has no replica slots acknowledges writes on its own. [TakenOver] reports the
// possible loss of those writes if that node is failed over, and [poll.successorForgot] does so if
// it crashes.
//
// A move may have to queue between its last wait and its takeover. Meanwhile, durable writes still
// need both chains, in memory or on disk as their durability level demands. One level only requires
// the active to persist the write. Such a write reaches the new active's disk with that node's next
// flush, however long the move has queued. Until then the write is in the memory of a majority. It
// is also on the old active's disk, so neither the move nor a repair deletes that copy before the
// flush, and a repair after a power failure promotes it.
//
// In a handover, a move may wait for less. If its vbucket has had no durable write since the
// handover began, the move only waits for the writes from before that time. This only applies while
// the disks of the new copies are seen to work.
//
// # Step 5: a voter that may have lost writes counts as having forgotten
//
// A voter may lose writes that it has confirmed, in a crash or in a rollback.
// [Tracker.detectRestart] notices crashes, and [Tracker.MayRollBack] is called before a rollback.
// In both cases the copy has [Gap].Forgot set until it has caught up.
//
// No restart goes unnoticed, because every answer from a node has the ID of its incarnation. A new
// or unknown ID counts as a crash, unless the stop is proved to have been clean. Even after a clean
// stop, the engine may have been given older files. If that is possible, its copies count as having
// forgotten until the other copies show that they have no later changes: see unchanged.go. An
// active that its agent had fenced needs no clean stop: see [fenced].
//
// Only a repair admits an incarnation, and only after it has compared the incarnation's copies and
// stored its ID. Until then the incarnation has no streams and takes no part in a move, so it can
// acknowledge no durable write that needs a replica. A repair's commands name the incarnation that
// they rely on, so they fail if the engine has restarted again. The same goes for the command with
// which a failover lets clients write to a node again.
//
// A restarted active changes even before it is admitted, so it is compared by what its file
// contained at startup: see unadmitted.go. If it has both lost changes and made new ones, a replica
// replaces it, under the rules of steps 6 to 8. A replica that has everything from that file may
// replace it even if step 6 isn't satisfied, but the possible loss is then reported. A second crash
// may bring the replaced copy back: see deleted.go.
//
// An active that is still in sync after its restart has lost nothing, so no other copy can have a
// write that it lacks: see [Tracker.IsIntact]. A repair admits it once it has been compared with
// one replica. The silent replicas stay voters, as if they had gone silent while it served.
//
// An incarnation that permanently refuses to be admitted has acknowledged nothing, so it may be
// ended as if it had crashed: see refused.go.
//
// # Step 6: a failover needs enough voters, and a survivor that is in sync
//
// A failover is refused if the voters that are lost or have forgotten are a majority, or if no
// survivor is in sync: see [Tracker.Lacks]. Otherwise, by the second invariant, each acknowledged
// durable write is on one of the survivors.
//
// # Step 7: the new active has everything that the survivors have
//
// The survivors' streams from the old active end before their copies are compared, so the old
// active can't acknowledge another durable write. The new active must have all that the other
// survivors have, or else the vbucket is left alone. Package repair does both, in Failover and
// DecideFailover.
//
// # Step 8: the new active commits the writes that it inherits
//
// The new active inherits the durable writes that it has received, but has never seen committed.
// The old active may have acknowledged them. The new active commits them, unless its topology loses
// the majority first.
//
// So [Tracker.Endangered] refuses a further failover that would take that majority away, and
// [Tracker.NextTopology] never excludes a replica that a majority needs. If such a replica is on a
// node that refuses admission, the new active starts without the replica: see [WithoutRefusing].
//
// # Step 9: the facts outlive the manager
//
// Each of these facts is stored before the action that depends on it. If a write to the store
// fails, it is repeated before any further action.
//
// An old record lacks the departures, and doesn't account for the bucket's epoch. In that case
// [Tracker.CheckEpoch] assumes that there are unknown voters, until step 3 has ruled them out.
//
// # Assumptions and limits
//
// The argument makes three assumptions:
//
//   - Only the manager sets topologies, and only the manager admits clients after a restart.
//   - Once a node is prepared for a new epoch, no command of an earlier epoch takes effect there.
//   - The store neither loses a write, nor applies a write after reporting that it failed.
//
// The argument doesn't cover a failover that is allowed to lose data. Nor does it cover an engine
// whose files are replaced with older ones, unless the manager or a replica has seen a later seqno.
// After a clean stop, that must be one of the replicas that answer.
//
// An operator's promotion of a copy needs no step in the argument. It makes all other copies dead
// before it changes the chain, and the operator accepts the loss of their data.
//
// A copy of an ephemeral bucket is missing after any restart. Such a restart never counts as a
// clean stop, and the copy counts as having forgotten everything until it has been rebuilt. Since
// the copy can't lose only some of its changes, its worker may report all of them as persisted.
//
// An incarnation has no ID if it began under an agent that assigned none. It can outlast that
// agent, because an upgrade restarts no engine. While such an incarnation admits clients, the
// tracker assumes that the engine hasn't restarted. Each poll that finds it refusing clients counts
// as a new incarnation. The rules in unadmitted.go don't apply to its copies.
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
//   - Only an active without replicas acknowledges a durable write on its own:
//     TestAnActiveWithoutReplicasAcknowledgesAloneUnlessItsChainHasEmptySlots,
//     TestAnActiveWithoutATopologyRefusesDurableWrites and
//     TestAnActiveWithoutStreamsAcknowledgesNoDurableWrite.
//   - An incarnation keeps the ID that it was given: TestEachIncarnationHasTheUUIDItWasCreatedWith.
//   - An incarnation refuses writes until it is admitted, but its copies still change:
//     TestARestartedNodeReloadsItsActivesAndRefusesWrites, TestEveryCommandInEveryState and
//     TestDocumentsExpireBeforeAdmission.
//   - An incarnation that can't write to its disk during warm-up can never be admitted:
//     TestABucketLoadedOnAFullDiskIsNeverAdmitted.
//   - A crash gives each active a new branch, and a clean stop doesn't:
//     TestACrashOnlyAddsBranchesToActives and TestACleanStopAddsNoBranch. Nor does a takeover:
//     TestATakeoverAddsNoBranch.
//   - A copy that is loaded as dead has all the changes from before it became dead:
//     TestACopyThatIsLoadedAsDeadHasAllItsChanges.
//   - A stop leaves nothing of an ephemeral bucket: TestAnEphemeralBucketIsEmptyAfterARestart.
//   - After a restart, an active's first checkpoint shows which seqno the copy had in its file:
//     TestFirstCheckpointStartsAtLoadedSeqnoOfActive. If the copy was promoted in the middle of a
//     snapshot, the checkpoint shows a lower seqno. The persisted seqno is then the right one,
//     until the next write: TestActiveLoadedMidSnapshotBranchesAtLastCompleteSnapshot.
//   - New collections can displace that first checkpoint. If the warm-up creates the collections,
//     the newest branch shows which seqno the file had:
//     TestCollectionsCreatedAgainAtWarmupDisplaceTheFirstCheckpoint. If a later manifest creates
//     them, the checkpoint has to be read before that manifest is sent:
//     TestAManifestAfterTheWarmupBeginsNoBranch.
//   - A new active commits the writes that it inherits, as long as it has a majority:
//     TestAPromotedCopyCommitsTheWritesThatItInherits and
//     TestAnInheritedWriteIsLostIfTheTopologyLosesItsMajority.
//   - The streams of an earlier epoch can be ended: TestReusingConnectionNameClosesOlderConnection
//     and TestClosingTheConnectionStopsATakeover.
//
// # Plain writes
//
// No replica confirms a plain write, so the guarantee is weaker: a failover may lose the plain
// writes of the last 5 s. gaps.go has the rules for being in sync, and lag.go explains how a
// replica proves that it keeps up.
package insync
