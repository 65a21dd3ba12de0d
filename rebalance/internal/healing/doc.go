// Package healing fails over nodes that stay down, and hands over nodes that are about to stop. It
// also takes the steps that make the cluster whole again, or that bring it closer to its wanted
// nodes. It records what happened as incidents.
//
// The package's process takes a snapshot of the cluster, the [facts], once a second, whenever a
// node changes, and for each call of [Service.Reconcile]. Pure code then makes the decisions:
//
//   - Automatic failover has three parts. [machine] decides which nodes have been down for long
//     enough. [facts.refusal] decides whether they may be failed over, and [facts.plan] decides in
//     which buckets. Package failover then checks their copies.
//   - [decide] chooses every other step, in the order of [priorities]. [memory] has the backoff of
//     failed steps. [facts.mayHaveWrites] keeps steps from discarding copies that may contain
//     writes that the cluster has lost.
//
// Preparing a step takes time, so the step's rules are checked again just before it changes the
// cluster.
//
// # Clean stops
//
// If an engine simply stops, its actives are offline until it is back or failed over. A failover
// then loses the last writes that hadn't reached a replica. If two machines reboot at once, a
// vbucket may have no copy left that is up. So whoever is about to stop an engine first asks the
// leader, and waits. The leader lets one node at a time hand its work over to the others.
//
// These terms are used throughout the package:
//
//   - The caller is the program that is about to stop the engine, and its call is one request to
//     the leader. Package handover has the caller's side.
//   - A node's mark is that request as it appears in the reports of the node's agent. The mark has
//     a deadline, at which the caller stops waiting. By default, the caller puts it off while the
//     leader's interim answers show that actives are moving.
//   - A stop is of one of three kinds: see [handover.Kind]. A certain stop happens whatever the
//     answer is. A call for permission obeys the answer. An advisory stop hands over like a certain
//     stop, but its answer also says whether the cluster can spare the machine.
//   - A verdict is the leader's judgement on whether the cluster can spare the machine, and an
//     objection is a reason why it can't. Advisory stops and calls for permission need a verdict.
//   - Nodes stop in turn. The node that has the turn may hand over, and the other stops wait.
//   - A stored stop is a record in the store that a node is stopping: a [catalog.CleanStop]. For
//     [restartTime] after it was last written, the node is in its restart window.
//   - A release is the leader's final answer to a call. A stop is declined if it is released while
//     the node is still in some buckets. A call for permission is refused instead.
//
// # One reboot, from start to end
//
//  1. The caller makes its request, and the node's mark appears in [facts.Marked]. From now on, the
//     leader sends an interim answer every second, with the reason for any wait.
//  2. The stop waits for its turn. Of several waiting stops, the one with the earliest deadline
//     goes first.
//  3. In the [handoverStep], the leader stores the stop, and a failback that lists the node's
//     actives. Each active then swaps roles with one of its replicas. A failover alone would lose
//     the changes that the engine accepts meanwhile.
//  4. If the stop needs a verdict, the [persistStep] waits until the other nodes have written all
//     acknowledged changes to disk.
//  5. In the [leaveStep], the node is failed over in each bucket in which it has no active left,
//     and gets a pending return. If it stayed in the chains as a silent replica, durable writes
//     would hang, and would hold up all other requests on their connections.
//  6. Clients get [mapPollTime] to fetch the map without the node. The leader then renews the
//     stored stop, and releases the node. The caller stops the engine.
//  7. The engine restarts, and its agent stops reporting the mark. The leader deletes the stored
//     stop, and the pending return gives the node its vbuckets back without the usual delay. If
//     step 5 never happened, the failback undoes step 3 instead.
//
// # What holds for all stops
//
//   - Only one step of a handover runs at a time, and no other automatic step runs at that time.
//   - A node has the turn from its first step until its engine has restarted. If the restart takes
//     long, the turn ends with the node's restart window. The stored stop records the turn. So the
//     turn outlasts the leader, and the node's next call inherits it.
//   - No active moves before the stop and the failback are stored. So the node gets its actives
//     back even if the leader or the caller dies halfway.
//   - A node is never failed over in a bucket in which it still has an active.
//   - While its caller waits, a node isn't released until the moves of its handover have ended. A
//     stop during a takeover would leave the vbucket without an active.
//   - If a handover fails before it has moved anything, the node gives up its turn, and gets no
//     extra time before an automatic failover. The exception is a stop through systemd.
//
// # How long a certain stop waits
//
// These rules also apply to advisory stops. The stop can't be prevented, so the leader makes the
// best of the time until the deadline. What it does depends on the obstacle:
//
//   - The stop is declined at once if a move fails, or if the obstacle is unlikely to pass, such as
//     a maintenance window. See [facts.handoverRefusal].
//   - The stop waits for an earlier stop, for keep-copy, for a rebalance that it may not interrupt,
//     for a held bucket, and for a majority of the nodes to be up. If such an obstacle is still
//     there 8 s before the deadline, the stop is declined. See [decision.blockage].
//   - The stop also waits while the cluster is recovering: another node is down, returning or in a
//     rolling restart, or replicas that the handover needs are being restored. But this wait is
//     optional. It ends when half of the stop's time has passed and at most 2 min are left. The
//     node then hands over the buckets that it can. See [decision.recovery].
//   - As part of that optional wait, the machine that rebooted before gets up to 15 min to come
//     back, as long as more than 2 min are left.
//
// On its own side, a caller gives up if no leader answers within 10 s. But once a leader has given
// it a reason to wait, it waits until its deadline, because the manager's machine may be the one
// that is rebooting.
//
// # Permission
//
// A caller that asks for permission obeys the answer, so it gets all or nothing:
//
//   - The call waits while there is any [decision.objection], and is refused 8 s before its
//     deadline. A waiting call delays nothing else: its mark is hidden from all other rules, and
//     from the status.
//   - When there is no objection, the node takes the turn, and goes through steps 3 to 6.
//   - Each of these steps, and the final answer, needs fresh proof that there is still no
//     objection: see [facts.isConfirmed]. If an objection comes up, the call is refused and gives
//     up its turn, so that the node gets back whatever has moved.
//   - Permission is only given once the node has left all its buckets, and its stop has been
//     stored.
//
// Problems of the caller's own machine are no objection, because a reboot may be their cure. A
// manager or a member of etcd counts as being on that machine if it has the same host as the node's
// engine or agent.
//
// # Where the rules for stops are
//
//   - decision_turns.go decides when a handover may begin.
//   - decision_phases.go tracks how far each stop has come.
//   - decision_handover.go chooses the next step of a stop, or releases the node.
//   - decision_handover_copies.go decides which copies the node can give up.
//   - decision_permission.go has the objections, and the next step of a call for permission.
//   - handover.go carries out the steps, and sends the answers.
//   - decision_histories_test.go checks the rules for permission in all short histories.
//
// # Rebuilds and returns
//
// A rebuild fills the empty replica slots after an automatic failover, or after a repair that has
// emptied a slot. It only puts replicas on nodes that already serve the bucket. If two buckets are
// equally urgent, the smaller is rebuilt first.
//
// A return adds a node back that was failed over automatically, and gives it its vbuckets again. If
// the node still has its data, the return is faster than a rebuild, and interrupts it. That happens
// at most once for each failover. If the return then fails, the rebuild continues.
//
// A node returns bucket by bucket. It stays out of a bucket while another of the bucket's nodes is
// down, while vbuckets are lost or in conflict, or if the node's diverged changes can't be saved.
// It also stays out if it may have writes that the bucket has lost, until an operator acknowledges
// that loss. Such a loss includes documents that expired too early on an active while the node was
// failed over: see package findings.
//
// An operator's command about a node cancels the node's return. The exception is an edit of the
// node while a bucket is waiting for it.
//
// An operator's rebalance or graceful failover may fail while it is taking nodes out. Those nodes
// don't return automatically. A rebuild only gives them the replicas that no other node can take.
// The return of another node moves a bucket off them, provided that all the nodes that are to
// remain already serve that bucket.
package healing
