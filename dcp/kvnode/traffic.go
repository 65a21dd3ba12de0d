package kvnode

import "github.com/shearpin/shearpin/dcp/mcbp"

// Before ENABLE_TRAFFIC and after DISABLE_TRAFFIC, a bucket is in degraded mode. As in real
// engines, that mode only refuses the commands that store a value. Clients can still read, lock,
// touch and delete existing documents, and documents still expire. Each touch, deletion and expiry
// takes a new seqno, so disabling traffic doesn't stop a bucket's seqnos from rising.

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

// keepsFile reports whether a forced DELETE_BUCKET should only unload the bucket, and leave its
// file on disk.
//
// The file is kept if the bucket couldn't write its vbucket states to disk during warm-up. Such a
// bucket refuses ENABLE_TRAFFIC until it has been unloaded and loaded again, so the file must
// survive.
func (b *bucket) keepsFile() bool {
	for range b.copies() {
		return b.refusesAdmission()
	}
	return false
}

// shutsOut reports whether the bucket must refuse op until a manager enables its traffic. Only
// commands on documents are refused.
//
// This concerns a bucket that was created without a cluster manager and later taken over by one.
// After a restart, the node loads such a bucket by itself. But its vbuckets may have moved to other
// nodes in the meantime, so it must not serve clients yet.
func (b *bucket) shutsOut(op mcbp.Opcode) bool {
	if !b.shutOut.Load() || op == mcbp.OpGetFailoverLog { // managers need it to decide on the admission
		return false
	}
	privilege, _ := documentPrivileges(nonQuietOpcode(op))
	return privilege != ""
}

// tempFailIfDegraded turns a status into a temporary failure if the bucket's traffic is disabled
// and the status might only mean that the bucket isn't ready yet. That applies to two statuses:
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
