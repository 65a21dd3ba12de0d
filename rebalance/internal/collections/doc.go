// Package collections decides which scopes and collections a bucket has. It does no I/O of its own.
// Package publish does the I/O by implementing [Bucket]. It also has each bucket's collections
// lock, which lets only one change of a bucket run at a time.
//
// The package keeps five promises:
//
//  1. The manager only removes a scope or collection from a bucket's servers if somebody has asked
//     to drop it.
//  2. A change that has been acknowledged is never lost.
//  3. The manager never uses one ID for two names.
//  4. Once changes stop, the store and all servers come to agree.
//  5. The manager never gives an ID back to a server that is known to have dropped it. The evidence
//     for a drop comes from the manifests and the stored record. An engine that has merely
//     forgotten its manifest in a restart has dropped nothing.
//
// The third and the fifth promise protect the engines. A replica can miss a drop. If that replica
// is then sent a creation with the same ID, its engine crashes, or stops writing to disk.
//
// # Terms
//
// A manifest lists a bucket's scopes and collections, which are called its entries. The version
// number of a manifest is called its uid. The store has a manifest for each bucket. So has each
// engine, and so has each copy of a vbucket. An entry is identified by its name together with its
// ID: see [Key].
//
// A bucket's servers are the nodes that the stored bucket lists as serving it. A joining node is
// about to become a server. A silent server is a server that hasn't answered the latest reading.
// "We" are the manager, and "our" manifests are the ones that it has stored.
//
// A direct write is a manifest that another program sends straight to an engine, as a restore does
// if no manager runs. We can't prevent direct writes, so they count as requests too. If the store
// is replaced with an older copy, the servers have changes that the store has forgotten. Those
// changes look just like direct writes, and are treated the same.
//
// A server's baseline is the uid of the last stored manifest that the server is known to have had.
// The [Record] in the store has the baselines, and lists the entries that the store has changed
// since.
//
// # How direct writes are merged
//
// Suppose that a server has an entry that the store lacks. A direct write may have created the
// entry. But the server may also be behind, and still have an entry that was dropped on the others.
// [facts.merged] distinguishes these cases by the following rules:
//
//   - If a server has a higher uid than the store, the manifest with the highest uid is taken
//     whole. Its writer may have missed changes that callers have asked us for, and only those
//     changes are applied to it again.
//   - If our manifest has the highest uid, the entries that a server has gained since its baseline
//     are kept. There is one exception. A direct writer may have written several manifests, of
//     which we have merged the last. If a server then returns with an earlier one of them, the
//     entries that the writer went on to drop stay dropped.
//   - The IDs in two manifests can prove that their writers didn't know of each other: see
//     [directWrite.droppedFrom]. The entries of both manifests are then kept. That is how conflicts
//     are found before anything is dropped.
//   - If a server is known to have had an entry, and no longer has it, the entry is dropped
//     everywhere.
//
// # Why the promises hold
//
//  1. Every change first reads the servers, and merges their direct writes into the store.
//  2. A manifest is stored before it is sent, and the store only accepts it in place of the
//     manifest that it was made from. So two leaders never give one uid to two manifests. And if a
//     change is acknowledged while a node is down, that node gets the change later.
//  3. A manifest is only sent to a node that has just been read. So the manifest has all of that
//     node's entries, except those that were dropped on purpose. A restarted engine can't be read
//     before its bucket is created. So the bucket is only created with the stored manifest if the
//     engine has had that manifest before: see [Record.IsOn].
//  4. A direct write may arrive between our reading and our write. But all writers give the same
//     uid to the successor of a manifest. So the engine refuses the second writer, who starts
//     again. All writers also begin at the same node, so the writer who loses the race has changed
//     no node yet. See [round.send].
//  5. If a node refuses a change, a further change undoes it. See [decideUndo].
//  6. A new ID is higher than all existing IDs. New IDs are also derived from the uid, and the next
//     manifest's uid rises so far that all later IDs are higher still. So an ID isn't used again
//     after its entry has been dropped. See [Manifest.Successor].
//  7. If a merge results in a manifest that nobody has yet, that manifest gets a uid above all
//     others, so every server accepts it. [Settle] merges and sends a bucket's manifest every 30 s,
//     before the bucket's vbuckets move, and when an engine returns or joins.
//  8. Writers that couldn't see each other may have given one ID to two names, or two IDs to one
//     name. One writer may also have dropped a scope in which the other has created a collection.
//     Each of these cases is a [Conflict], which an operator has to resolve with a drop. Until
//     then, no new manifest is sent, no active moves, and a failover is refused if it would drop an
//     entry. The record meanwhile lists all entries that only some servers have, so that these
//     entries aren't forgotten if those servers fall silent.
//  9. A server that has had an ID never gets that ID under another name. So if each of an ID's two
//     names has been on some server, the conflict lasts until both entries are dropped: see
//     [facts.predecessors]. A backup can save their documents first: see [Manifest.Renamed].
//
// The manifest of a joining node is never merged, because it may be left over from another bucket.
// It is replaced with ours, unless a vbucket is active on that node.
//
// # Records without baselines
//
// An old record has no baselines, and the store and the engines may then have different manifests
// under one uid. With such a record, the stored uid serves as every server's baseline. If a
// server's manifest has exactly that uid, only its additional entries are merged. An entry that it
// lacks is kept, because nothing shows whether anybody has dropped the entry.
//
// An engine may since have been restarted with the store's manifest, which hides the difference.
// But its copies still have their own manifests, so one active copy on each server is read too. If
// that copy has another name for a stored ID, the copy has refused all later manifests, and its own
// uid serves as its baseline. Such a copy brings back the entries that were dropped since, because
// they look like creations.
//
// # Limits
//
// Step 4 doesn't hold for a server that is more than one change behind. Our manifest then has a
// higher uid than the direct writer's, so the engine accepts ours in place of the direct write. For
// that reason, a restore checks its collections once more at the end, and fails if one is gone.
//
// Two direct writers may change different servers in such a way that the IDs don't reveal it. The
// writer with the lower uid then loses its creations, because they look as if the other writer had
// dropped them.
//
// We only learn of a direct write by reading a server that took it. If all such servers are failed
// over first, the write may be lost. So a restore writes no documents until all actives have its
// collections. After such a failover, the promoted copies still have the direct write, unless our
// uid is higher by then. But we may not see it there, because we only read the first active vbucket
// of each server. Shearpin's own direct writers begin at the server of vbucket 0, so a conflict
// with one of them is found. A conflict with another program's write may only show when a node
// refuses the next change.
//
// The record may not show that a server has had an entry: we may have lost the server's answer, or
// the server may have been out of reach. If a direct write then drops the entry on that server, the
// server looks as if it had missed the creation. The server gets the entry back if a caller has
// asked us to create it, or if our uid has passed the server's uid by then.
//
// # What engines do
//
// These tests in test/engine show on a real engine what the argument above assumes:
//
//   - An engine refuses a lower uid, other contents under the same uid, and another name for an ID:
//     TestANodeServesTheCollectionsOfItsManifest.
//   - An engine accepts a manifest with any higher uid, and drops the entries that this manifest
//     omits: TestAnyHigherUIDDropsWhatItOmits. The manifest with which a bucket is created may drop
//     entries too: TestABucketIsCreatedWithAManifest.
//   - A new ID may be far above the uid, and an ID can be used again after a manifest without it:
//     TestAnIDIsFreeAfterAManifestWithoutIt. But reusing an ID is only safe on a joining node,
//     because a replica may never get the drop: TestABackfillOmitsTheDropOfAnIDThatWasReused.
//   - A copy keeps its collections over a restart, and reports them:
//     TestACopyReportsItsCollectionsAfterARestart.
//   - An engine ignores the extra JSON key that the record adds to a manifest:
//     TestUnknownKeysInAManifestAreIgnored.
package collections
