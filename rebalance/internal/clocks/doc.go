// Package clocks has the rules for clocks that may be wrong. It reads no clock itself: callers pass
// in the times.
//
// # Engines' clocks
//
// An active expires documents by its engine's clock, and deletes them from its replicas too. So a
// node whose clock is wrong must have no actives. [Engines] decides which clocks are wrong, from
// the readings that package health takes. Packages repair and rebalancer then give such a node no
// actives, and package healing hands over those that it has.
//
// A replica applies a maximum TTL by its own clock, so a slow clock also shortens the lives of the
// documents that a replica receives. Package findings keeps such copies suspect until they have
// been compared. A slow clock counts as wrong until that has been recorded.
//
// # Stored times
//
// A time in the store may come from an earlier manager whose clock was ahead, or from this machine
// before its clock was set back. Nothing may wait for such a time to come: see [NotAfter], [Local]
// and [IsWithin]. Where the order of events matters, it comes from revisions, not from times.
//
// # Other machines' clocks
//
// A reading of another machine's clock is uncertain by the time that it took. [Offset] never blames
// the clock for that time, and [Peer] errs towards the earlier time.
package clocks
