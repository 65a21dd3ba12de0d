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
// A backup is full if an earlier file is damaged, the bucket is a cache or was created anew, or the
// previous backup is older than the tombstone age or its last edit. With a maximum age for full
// backups, it is also full if the last full one is dated in the future.
//
// An increment reads a vbucket from seqno 0 if a failover has lost writes, the bucket was flushed,
// or tombstones were purged. After any change to the map of an ephemeral bucket it does so for all
// vbuckets, because engines may purge durable deletes at once. It still counts as an increment when
// old backups are deleted.
//
// # Restores
//
// If documents would outlive a new collection's maximum TTL, and the bucket has none, the
// collection only gets its limit after they are written. Engine 7.2 can't do that, and leaves it
// unlimited. The default collection gets its limit if it is restored into another bucket that is
// empty. Other existing collections keep theirs, with a warning.
//
// A collection that can't be created is left out, which is an error unless it is empty. Tombstones
// with extended attributes are restored, because SDKs need them to finish transactions. For single
// keys, only their vbuckets are read and checked, unless a key is missing there.
package backup
