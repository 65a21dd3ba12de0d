// Package findings remembers which copies of a vbucket differ or can't be read, and decides what
// may happen to those copies until the doubt is resolved.
//
// # The problem
//
// The manager normally judges copies by their histories and seqnos, and assumes that two copies
// which agree on both have the same documents. That assumption fails if a file is damaged, or if a
// replica has applied the wrong maximum TTL. Only reading the documents reveals such a fault. If
// the manager forgot what a reading had shown, a later rebalance could make the bad copy active and
// delete the only intact one, and no other check would object.
//
// So the manager stores a [Finding] for each affected vbucket, and consults it before it changes
// that vbucket's chain.
//
// # Terms
//
//   - A variant is a group of copies that aren't known to differ from each other.
//   - A copy is right if it has the documents as they should be. It is often unknown which variant
//     is right.
//   - A copy is good if it is readable, and if either all copies are of one variant or its variant
//     is known to be right.
//   - A copy is protected if the active isn't good, and this copy may be better than the active.
//   - A finding is open while it lists copies that differ or are unreadable.
//   - A voluntary step is a change of a chain that could be put off, such as a move in a rebalance
//     or a handover.
//
// # The rule
//
// While a vbucket has an open finding, no voluntary step may:
//
//   - make a copy active unless that copy is good;
//   - drop or overwrite a copy that may be the right one, unless the active is good;
//   - build a copy from an unreadable active, because engines before 7.6.4 would silently leave the
//     unreadable documents out.
//
// [Finding.Allows] implements that rule.
//
// # Steps that can't wait
//
// A hard failover isn't bound by the rule, but it prefers to promote a good copy. If all surviving
// copies are known to be damaged and the active isn't, it leaves the vbucket to wait for its
// active: see [Finding.IsDamaged]. If the failover takes a protected copy out of its chain, that
// copy is neither deleted nor reused as a replica. As a replica it could be rolled back, or it
// could receive the deletions of an active whose documents expire too early.
//
// The janitor isn't bound by the rule either when an active has lost writes. It then promotes the
// copy with the most data. If the documents of that copy expire too early, the janitor also takes a
// protected copy out of the chain, so that the deletions don't reach it: see [Finding.Shielded].
//
// # Slow clocks
//
// A replica whose clock has been slow may have wrong expiries, although no comparison has shown
// that yet. No voluntary step makes it active, and a failover treats it like a damaged copy. If it
// becomes active all the same, the janitor reports a possible loss: see decision_clocks.go.
//
// # Unreadable actives
//
// An engine before 7.6.4 may have built a copy from an unreadable active before the damage was
// found. The new copy is readable, but it lacks the unreadable documents. It therefore counts as
// different from its source, and an operator who keeps it has to accept a loss.
//
// If the active is unreadable, a node that has left the chain may have the only intact copy. So
// until a good copy is known, such a node can't be removed from the cluster. If the node returns
// but can't rejoin the chain, its old copy stays untouched.
//
// # How a finding ends
//
// A finding ends when the copies are shown to be equal and readable, or when the bad copies have
// left the chain and the active is good. Package scrub keeps comparing the copies until then, and
// package verify says what counts as proof. A comparison that times out changes nothing. An
// operator can always decide which copy is right: see [Finding.Chosen].
//
// A copy that is built while a finding is open is always compared afterwards, even if the finding
// has ended by then, or another manager leads.
//
// While a finding is open, the right documents can still be lost in two ways:
//
//   - A protected copy disappears, and no good copy is left. [Finding.Without] then tells its
//     caller to report a possible loss.
//   - Documents expire too early on the active, which deletes them from its replicas too. That
//     makes the copies equal without repairing them. So [Records.Update] reports a possible loss as
//     soon as the first such expiry is due.
//
// Once the chain has only good copies, the finding still lists the bad copies outside the chain, so
// that they aren't reused when their nodes return.
package findings
