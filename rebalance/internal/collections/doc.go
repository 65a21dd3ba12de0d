// Package collections decides what a bucket's scopes and collections are. It does no I/O of its
// own: package publish implements [Bucket], and has the queue in which all changes of one bucket
// wait. The package keeps five promises:
//
//	The manager only removes a scope or collection from a bucket's servers on a request to drop it.
//	An acknowledged change stays.
//	The manager never uses an ID for two names.
//	Once changes stop, the store and all servers agree.
//	The manager never gives a server an ID that the manifests and the record show it to have dropped.
//	A restart is no drop.
//
// The third and the fifth promise protect the engines. A replica can miss a drop. If it is then
// sent a creation with the same ID, its engine crashes, or stops writing to disk.
//
// # Terms
//
// A manifest lists a bucket's scopes and collections, which are its entries. Its version number is
// called its uid. The store has a manifest for each bucket, and so has each engine and each copy of
// a vbucket. An entry is identified by its name together with its ID: see [Key].
//
// A direct write is a manifest that another program sends to an engine, as a restore does if no
// manager runs. We can't prevent direct writes, so they count as requests too. If the store is
// replaced with an older copy, the changes that it has forgotten look just like direct writes, and
// are treated the same.
//
// A server's baseline is the uid of the last stored manifest that the server is known to have had.
// The [Record] has the baselines, and lists the entries that the store has changed since.
//
// # How direct writes are merged
//
// A server that is behind may still have an entry that was dropped on the others. So an entry that
// the store lacks is not always somebody's creation. [facts.merged] follows these rules:
//
//   - If the store doesn't know the highest manifest, that manifest is taken whole. Only the
//     changes that callers have asked us for are applied again, if its writer may have missed them.
//   - If the highest manifest is ours, whatever a server has created above its baseline is kept.
//     The exception is a server that returns with an earlier step of a direct write that we have
//     merged.
//   - The IDs can prove that two writers didn't know of each other: see [directWrite.droppedFrom].
//     The entries of both are then kept. That is how conflicts are found before anything is
//     dropped.
//   - An entry that a server is known to have had, and no longer has, is dropped everywhere.
//
// # Why the promises hold
//
//  1. Every change first reads the servers, and merges their direct writes into the store.
//  2. A manifest is stored before it is sent, and the store only accepts it in place of the one
//     that it was made from. So two leaders never give one uid to two manifests, and a change that
//     is acknowledged while a node is down reaches that node later.
//  3. A manifest is only sent to a node that has just been read, so it has all that the node has,
//     except what was dropped. For the same reason, a restarted engine is only given the stored
//     manifest together with its bucket if it has had that manifest before: see [Record.IsOn].
//  4. A direct write may arrive between our reading and our write. But all writers give the
//     successor of a manifest the same uid, so the engine refuses the second writer, who starts
//     again. All writers also begin at the same node, so the loser has written nowhere. See
//     [round.send].
//  5. A change that a node refuses is undone by another change. See [decideUndo].
//  6. A new ID is higher than all existing IDs. The uid then rises so far that all later IDs are
//     higher still, even if the entry is dropped. See [Manifest.Successor].
//  7. If the result of a merge is new, it gets a uid above all others, so every server accepts it.
//     Each bucket is settled every 30 s, before its moves, and when an engine returns or joins.
//  8. Writers that couldn't see each other may have given an ID to two names, or two IDs to a name.
//     One may also have dropped a scope in which the other has created a collection. That is a
//     [Conflict]. Until an operator resolves it with a drop, nothing new is sent, no active moves,
//     and no failover may drop an entry. The record meanwhile lists all entries that only some
//     servers have, so that they aren't forgotten if those servers fall silent.
//  9. A server that has had an ID never gets it under another name. So if servers have had both
//     names of an ID, the conflict lasts until both are dropped: see [facts.predecessors]. A backup
//     can save their documents first: see [Manifest.Renamed].
//
// A node that is only joining the bucket is no source of direct writes. Its manifest may be another
// bucket's, so it is replaced, unless a vbucket is active on that node.
//
// # What older releases have left
//
// Releases before 1.2 stored no baselines, and could leave the store and the engines with different
// manifests under one uid. The stored uid then serves as every server's baseline. From a manifest
// with just that uid, only creations are merged, because nothing shows who has dropped an entry.
//
// An engine may have been restarted with the store's manifest since, so one active copy on each
// server is read too. If that copy has another name for a stored ID, it has refused all later
// manifests, and its own uid is its baseline. Such a copy brings back what the older release has
// dropped since, because that looks like a creation.
//
// # Limits
//
// Step 4 doesn't hold for a server that is more than one change behind, because our manifest is
// then higher than the direct writer's. So a restore checks its collections once more at the end,
// and fails if one is gone.
//
// If two direct writers change different servers, and the IDs don't show it, the one with the lower
// uid loses its creations. They look as if the other writer had dropped them.
//
// A direct write is found through a server that took it. If all of those are failed over first, the
// write may be lost, so a restore writes no documents until all actives have its collections. The
// promoted copies keep the write unless our uid is higher by then, but only the first active of
// each server is read. Our own direct writers begin at the server of vbucket 0, so a conflict with
// one of them is found. A conflict with another writer may only show as a refusal of the next
// change.
//
// The record may not show that a server has had an entry: we may have lost the server's answer, or
// the server may have been out of reach. If a direct write then drops the entry there, the server
// looks like one that has missed the creation. It gets the entry back if a caller has asked us for
// it, or if our uid has passed the server's by then.
//
// # What engines do
//
// These tests in test/engine show on a real engine what the argument assumes:
//
//   - An engine refuses a lower uid, other contents under the same uid, and another name for an ID:
//     TestANodeServesTheCollectionsOfItsManifest.
//   - It accepts any higher uid, and drops what that omits: TestAnyHigherUIDDropsWhatItOmits. The
//     manifest that comes with a bucket may do the same: TestABucketIsCreatedWithAManifest.
//   - A new ID may be far above the uid, and an ID is free again after a manifest without it:
//     TestAnIDIsFreeAfterAManifestWithoutIt. But only a joining node can rely on that, because a
//     replica may never get the drop: TestABackfillOmitsTheDropOfAnIDThatWasReused.
//   - A copy keeps its collections over a restart, and reports them:
//     TestACopyReportsItsCollectionsAfterARestart.
//   - An engine ignores the record's extra key: TestUnknownKeysInAManifestAreIgnored.
package collections
