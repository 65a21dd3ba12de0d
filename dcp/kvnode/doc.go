// Package kvnode is an embedded KV node like Couchbase's: a TCP server for the memcached binary
// protocol and both ends of DCP. It is for tests of code that talks to nodes, and for trying out a
// manager without installing anything.
//
// A node has buckets, a bucket has vbuckets, and a vbucket has documents, seqnos and a failover
// log, in memory and, if the node has a directory, on disk. Clients read and write documents, a
// cluster manager sets vbucket states, and replications stream a vbucket from one node's producer
// to another node's consumer.
//
// The node's behaviour follows traffic recorded from real engines, and the protocol documentation
// for cases that the recordings don't cover. It reproduces the engines' quirks on purpose: a
// consumer sends nothing until its first ADD_STREAM and then negotiates one CONTROL at a time,
// stream opaques count in little-endian order, the STREAM_END of a closed stream follows the answer
// to its CLOSE_STREAM, an ADD_STREAM is never answered if its stream is closed while being added,
// and SEQNO_PERSISTENCE blocks the connection that sent it. Engine versions differ: a node behaves
// like the newest, unless [Options.Version] selects another. docs/kvnode.md is the manual, and
// testdata/behaviour.txt lists all engine behaviour that this node reproduces.
//
// # Extensions
//
// STAT vbucket-digest, with or without a vbucket's number, returns vb_N:high_seqno, vb_N:snap_end,
// vb_N:uuid and vb_N:digest, all from the same moment. Two copies with the same high seqno and
// digest have the same documents: keys, values, CAS, seqnos, revisions and flags. Real engines do
// not have it.
//
// # Disk and restart
//
// With [Options.Dir] every persistent bucket has a file. Changes are written in the background,
// vbucket by vbucket, each as a consistent whole: documents, state, topology, failover log, seqnos
// and snapshot as they were at one moment. The disk lags behind as a fast disk does, or as a slow
// one with [Node.SetDiskRate]. Seqnos count as persisted once they are on disk.
//
// [Node.Kill] takes a node down as if its process had died, and [Node.Stop] shuts it down cleanly;
// [Node.Restart] brings it back on the same port. Each copy comes back as it was on disk, so after
// a kill it may lack the latest changes. An active copy then starts a new entry in its failover
// log, and replicas that are ahead of it roll back. Buckets warm up before they serve.
//
// [Node.Warm] reports unreadable data, which stays on disk. A damaged vbucket comes back as an
// empty copy that is not active, so that it is never mistaken for a complete copy.
//
// # Parts of documents
//
// Clients can read and change paths in a JSON document and in its extended attributes, and get a
// result for each path. A request's changes are atomic. The attributes are kept in front of the
// document's body, where commands for whole documents do not touch them; those whose names begin
// with an underscore outlive the document.
//
// # Durable writes
//
// Writes, including sub-document writes, can have a durability requirement if HELLO negotiated
// alternative requests and synchronous replication. The active prepares the write, and replicas on
// named connections acknowledge it. The write commits once a majority of each chain in the topology
// has acknowledged it. The client waits, and so do later requests on its connection. On a timeout,
// by default 30 s, the write is aborted and the answer is "ambiguous". While the write is pending,
// other clients read the previous version.
//
// A copy that becomes active, or is active after a restart, may contain prepared writes. A client
// may already have seen these writes committed, so the copy never aborts them. It commits them as
// soon as the topology allows. Until then, reads of their keys are answered that a durable write is
// being recommitted.
//
// # Collections
//
// SET_COLLECTIONS_MANIFEST, or [Node.SetManifest], changes the scopes and collections of a bucket.
// Each active copy of a vbucket turns the new manifest into events, which have seqnos among those
// of its documents. Replicas follow the events, so that every copy has the collections that its
// documents need, whatever its node's manifest says. Dropping a collection removes its documents at
// once.
//
// # Limitations
//
// All documents are in memory; the disk is only read after a restart, and for disk-only streams and
// file snapshots. Without a directory, every seqno counts as persisted at once, and a node that
// goes down loses everything. Only ephemeral buckets purge tombstones. With auto_delete they evict
// the oldest documents, rather than the least used.
//
// The node's protocol differs from an engine's in these ways:
//
//   - If a rollback would need an old version of a document, or a prepare that the copy no longer
//     has or never got, the node empties that copy, which is then streamed again from the start.
//   - It refuses stream IDs, change streams, forced compression, flush_uid, extended metadata, and
//     a DEL_WITH_META that has no attributes. It doesn't negotiate unordered execution.
//   - If SET_WITH_META or ADD_WITH_META replaces an older version of a document, the node stores a
//     revision of at least 2, even if the request has a lower one.
//   - It needs a SASL login even with a client certificate. Only some errors have a context.
//   - It refuses a durable write that is sent on a DCP connection. It also refuses to replicate
//     durable writes to a consumer that hasn't given its name.
//   - It opens a stream even if the consumer hasn't set enable_noop.
//   - It serves no documents during warm-up.
//   - When a pending vbucket becomes a replica, it refuses the requests that were waiting for it.
//   - An interruption doesn't stop it from loading a downloaded vbucket file to the end.
//   - It answers an ADD_STREAM even if the stream's STREAM_END has already arrived, unless the
//     fault EarlyStreamEnd suppresses the answer.
//
// # As a test double
//
// Package fault injects faults into nodes: late, lost, duplicated, held, refused or corrupted
// frames, connections that close or stall, streams that end at any step, a frozen node; see its
// documentation for examples. [Node.Pause] freezes a node by hand. Everything injected is recorded,
// so that a test can wait for it instead of sleeping.
//
// # Concurrency
//
// Each connection has a goroutine that reads, and a DCP connection a second one that writes. Each
// vbucket has a lock for its documents, so vbuckets never wait for each other. Lock order is:
// connection end, vbucket, ready list or output buffer. No lock is held while writing to a socket.
//
// # Where to look
//
// conn.go reads frames, and request.go dispatches each command to its handler. vbucket.go
// implements a copy of a vbucket, and items.go stores its documents. producer.go and
// active_stream.go send documents to other nodes, where consumer.go receives them. flusher.go
// writes them to disk, and warmup.go reads them after a restart. The files named *_machine.go
// contain decision logic and do no I/O.
package kvnode
