package kvnode

import "github.com/shearpin/shearpin/dcp/mcbp"

// Before ENABLE_TRAFFIC and after DISABLE_TRAFFIC, a bucket is in degraded mode. As in real
// engines, that mode doesn't keep clients out: the only commands that it refuses are those that
// store a value. Clients can still read, lock, touch and delete existing documents, and documents
// still expire. So a degraded bucket can still change, because each touch, deletion and expiry
// takes a new seqno.

func (c *conn) setTraffic(b *bucket, f mcbp.Frame) *mcbp.Packet {
	if f.Opcode() == mcbp.OpEnableTraffic && b.refusesAdmission() {
		return c.withReason(c.answer(f, mcbp.StatusInternalError), "the warm-up had write failures, so the bucket must be loaded again")
	}
	b.traffic.Store(f.Opcode() == mcbp.OpEnableTraffic)
	b.shutOut.Store(false)
	return c.answer(f, mcbp.StatusSuccess)
}

func (b *bucket) isDegraded() bool { return !b.traffic.Load() }

func (b *bucket) refusesAdmission() bool { return b.warmup != nil && b.warmup.unsaved.Load() }

// keepsFile reports whether DELETE_BUCKET should only unload the bucket, and leave its file on
// disk. Real engines always leave the files. This node only leaves the file if the bucket has
// vbuckets and its warm-up couldn't save their states. Such a bucket refuses ENABLE_TRAFFIC until
// it has been loaded from that file again.
func (b *bucket) keepsFile() bool {
	for range b.copies() {
		return b.refusesAdmission()
	}
	return false
}

// shutsOut reports whether the bucket refuses op because it is waiting for a manager. That applies
// to commands on documents, in a formerly standalone bucket that the node has loaded by itself.
//
// Such a bucket must not serve clients yet, because its vbuckets may have moved to other nodes
// while this node was down. A real engine doesn't need this check, because it has no bucket until a
// manager creates one.
func (b *bucket) shutsOut(op mcbp.Opcode) bool {
	if !b.shutOut.Load() || op == mcbp.OpGetFailoverLog { // managers need it to decide on the admission
		return false
	}
	privilege, _ := documentPrivileges(nonQuietOpcode(op))
	return privilege != ""
}

// tempFailIfDegraded replaces status with a temporary failure if the bucket's traffic is disabled
// and the status might be premature. There are two such cases:
//   - "Key not found" in a bucket with value eviction, where a real engine may not have loaded the
//     key yet.
//   - "Not my vbucket" in an ephemeral bucket, which may not have been given its vbuckets yet.
func (b *bucket) tempFailIfDegraded(status mcbp.Status) mcbp.Status {
	unsure := (status == mcbp.StatusKeyNotFound && !b.FullEviction) || (status == mcbp.StatusNotMyVBucket && b.ephemeral)
	if unsure && b.isDegraded() {
		return mcbp.StatusTemporaryFailure
	}
	return status
}
