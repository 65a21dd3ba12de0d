// Package collections decides what a bucket's scopes and collections are. It does no I/O of its
// own: package publish implements [Bucket], and has the queue in which all of a bucket's changes
// wait for their turn. The package keeps four promises:
//
//	The manager only removes a scope or collection from a bucket's servers on a request to drop it.
//	An acknowledged change stays.
//	The manager never uses an ID for two names.
//	Once changes stop, the store and all servers agree.
//
// # Terms
//
// A manifest lists the scopes and collections, which are its entries, and has a version: its uid.
// The store has one for each bucket, and so has each engine and each copy of a vbucket. An entry is
// identified by its name together with its ID: see [Key].
//
// A direct write is a manifest that somebody else sends to an engine, such as a restore without a
// manager. We can't prevent those, so they count as requests too.
//
// A server's baseline is the uid of the last stored manifest that it is known to have had. The
// [Record] has the baselines, and the entries that the store has changed since.
//
// # Why the promises hold
//
//  1. Every change first reads the servers, and merges their direct writes into the store. Above
//     its baseline, a server can only differ from the store by a change of ours, which the record
//     lists, or by a direct write. So nothing is guessed from which uid is higher. See
//     [facts.merged].
//  2. A manifest is stored before it is sent, and the store only accepts it in place of the one
//     that it was made from. So two leaders never give one uid to two manifests, and a change that
//     is acknowledged while a node is down reaches that node later.
//  3. A manifest is only sent to a node that has just been read, so it has all that the node has,
//     except what was dropped. For the same reason, a restarted engine only gets the manifest with
//     its bucket if that is its baseline: [Record.IsOn].
//  4. A direct write may arrive between the reading and the write. But all writers give the
//     successor of a manifest the same uid, so the engine refuses the second, who starts again.
//     They also begin at the same node, so the loser has written nowhere. See [round.send].
//  5. A change that a node refuses is undone by another change, which only takes back its settings,
//     and those of its creations that no server has. See [plan.undo].
//  6. A new ID is higher than all IDs, and the uid then rises so far that all later IDs are higher
//     still, even after a drop. See [Manifest.Successor].
//  7. If the result of a merge is new, it gets a uid above all others, so every server accepts it.
//     Each bucket is settled every 30 s, before its moves, and when an engine returns or joins.
//  8. Writers that couldn't see each other may have given an ID to two names, or two IDs to a name.
//     Nothing new is sent then, no active moves, and no failover may drop an entry, until an
//     operator drops one side of the [Conflict]. The record meanwhile has all entries that can't be
//     shared, so they outlast their servers.
//  9. A server that has had an ID never gets it under another name, because some replica may have
//     missed the drop. So if servers have had both names, the conflict lasts until both are
//     dropped: see [facts.predecessors]. A backup can save them first: [Manifest.Renamed].
//
// Releases before 1.2 stored no baselines, and could leave the store and the engines with different
// manifests under one uid. The stored uid then serves as the baseline, and at that uid only
// creations are merged. An engine may have been restarted with the store's manifest since, so one
// active copy on each server is read too. If it has another name for a stored ID, it has refused
// all later manifests, so its own uid is the baseline.
//
// A node that is only joining is no source of direct writes: its manifest may be another bucket's,
// and is replaced unless a vbucket is active there.
//
// # Limits
//
// Step 4 doesn't hold for a server that is more than one change behind. So a restore checks its
// collections once more at the end, and fails if one is gone. Copies that have refused an older
// release's manifests bring back what it has dropped since, because nothing tells that from a
// creation.
//
// A direct write is found through a server that took it. If all of those are failed over first, it
// may be lost, so a restore writes no documents until all actives have its collections. Promoted
// copies keep it unless our uid is higher by then, but only each server's first active is read. Our
// own direct writers begin at the server of vbucket 0, so a conflict with them is found. One with
// another writer may only show as a refusal of the next change.
//
// An entry that a direct write has dropped on one server returns there with its old ID, if the
// writer didn't know of a creation: the entry's own, or one in that scope. That is as dangerous as
// a new name to a replica that misses the drop, but nothing shows that the server ever had it.
//
// # What engines do
//
// These tests in test/engine show on a real engine what the argument assumes:
//
//   - An engine refuses a lower uid, other contents under the same uid, and another name for an ID:
//     TestANodeServesTheCollectionsOfItsManifest.
//   - It accepts any higher uid, and drops what that omits: TestAnyHigherUIDDropsWhatItOmits. So
//     may the manifest that comes with a bucket: TestABucketIsCreatedWithAManifest.
//   - A new ID may be far above the uid, and an ID is free again after a manifest without it:
//     TestAnIDIsFreeAfterAManifestWithoutIt. But only a joining node can rely on that, because a
//     replica may never get the drop: TestABackfillOmitsTheDropOfAnIDThatWasReused.
//   - A copy keeps its collections over a restart, and reports them:
//     TestACopyReportsItsCollectionsAfterARestart.
//   - An engine ignores the record's extra key: TestUnknownKeysInAManifestAreIgnored.
package collections
