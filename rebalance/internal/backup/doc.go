// Package backup copies the documents of a bucket to a folder over DCP, and back into a bucket. It
// talks only to nodes, never to a manager.
//
// A folder holds the backups of one bucket, numbered from 1:
//
//	lock                    held by the process that writes the folder
//	catch-up.json           how far the bucket that is being caught up has been checked
//	000001/index.json       the list of the backup's files, with their checksums
//	000001/17.0.zst         the first file of vbucket 17: DCP frames as the node sent them, compressed with Zstandard
//	000002/unfinished.json  the index of a backup that is running or was interrupted; renaming it completes the backup
//
// All paths are made of numbers, so nothing in a file can lead outside the folder.
//
// A file contains the changes of one vbucket from a starting seqno (exclusive) to the end of a
// snapshot. A full backup begins at seqno 0, and an incremental one where its parent ended. The
// diverged changes of one node's copies use the same format: a backup without a parent, whose files
// begin where the histories diverge.
//
// The files named *_decision.go decide what to read and write; the others do the I/O.
//
// # When an increment isn't enough
//
// A backup is normally incremental, but it is made full in these cases:
//
//   - The caller asks for a full backup, or there is no earlier backup.
//   - A file of an earlier backup is damaged.
//   - The bucket is a cache, or was created anew.
//   - The engines may have purged tombstones since the previous backup. That is so if the previous
//     backup is older than the bucket's tombstone age, or if that age was edited since.
//   - There is a maximum age for full backups, and the last full backup is that old, or is dated in
//     the future, so that its age is unknown.
//
// Even an incremental backup reads a vbucket from seqno 0 if a failover has lost writes in it, if
// the bucket was flushed, or if tombstones were purged. After any change to the map of an ephemeral
// bucket, it reads all vbuckets from seqno 0, because engines may purge the tombstones of durable
// deletes at once. Such a backup still counts as incremental when old backups are chosen for
// deletion.
//
// # Restores
//
// A restore creates the collections that the bucket lacks. A collection's maximum TTL would shorten
// the expiries of restored documents that outlive it. So if there are such documents, and the
// bucket itself has no maximum TTL, the collection only gets its maximum TTL after they are
// written. Engine 7.2 can't change the maximum TTL of a collection, so there the collection stays
// unlimited.
//
// A collection that already exists keeps its maximum TTL, with a warning. The exception is the
// default collection, which gets the maximum TTL from the backup if it is restored into another
// bucket that is empty.
//
// A collection that can't be created is left out. That is an error, unless the collection is empty.
// Tombstones with extended attributes are restored, because SDKs need them to finish transactions.
// A restore of single keys only reads and checks the vbuckets of those keys, unless one of the keys
// isn't found there.
package backup
