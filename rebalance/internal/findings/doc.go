// Package findings remembers which copies of a vbucket differ or can't be read, and decides what
// may then happen to them. Such copies have equal histories and seqnos, so no other check tells
// them apart.
//
// # The rule
//
// A copy is good if it is readable, and either no copy differs from it or it is known to be the
// right one. While a vbucket has a finding, no voluntary step may:
//
//   - make a copy active unless it is good;
//   - drop or overwrite a copy that may be the right one, unless the active is good;
//   - build a copy from an unreadable active. Engines before 7.6.4 would leave documents out.
//
// [Finding.Allows] is that rule. A hard failover isn't bound by it, but prefers a good copy. If it
// takes a protected copy out of its chain, that copy is neither reused nor deleted: as a replica
// it could be rolled back, or get the deletions of an active whose documents expire too early. The
// janitor isn't bound by it either, after an active has lost writes: see [Finding.Shielded]. It
// makes the copy with the most data active, and if that one's documents expire too early, it takes
// a right copy out of the chain.
//
// If an engine before 7.6.4 has built a copy before the damage was found, that copy lacks the
// unreadable documents. It counts as different from its source, so keeping it is a loss too.
//
// A node that has left may have the only intact copy of a vbucket whose active is unreadable. So
// until a good copy is known, the node can't be removed, and if it returns but can't rejoin the
// chain, its old copy stays untouched.
//
// # How a finding ends
//
// The copies are shown to be equal and readable, or those that weren't are gone. Package scrub
// keeps checking that, and package verify says what counts as proof. A timeout changes
// nothing. If a protected copy disappears and no good one is left, the caller reports a loss. An
// operator can always decide which copy is right: see [Finding.Chosen]. Early expiries on an
// active make the copies equal too, so [Records.Update] reports a loss once they are due.
//
// Once the chain has only good copies, all that remains of a finding is the list of bad copies
// outside it, so that a node that returns doesn't bring them back.
package findings
