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
package backup
