package kvnode

import "github.com/shearpin/shearpin/dcp/mcbp"

// Before ENABLE_TRAFFIC and after DISABLE_TRAFFIC a bucket is degraded, as in engines: it only
// refuses to store values. Clients still read, lock, touch and delete the documents that exist, and
// documents still expire. Touches, deletions and expiry take new seqnos.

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

// keepsFile reports whether DELETE_BUCKET only unloads the bucket. Engines always keep the files.
// The node only does so if the bucket has copies that need to be loaded again.
func (b *bucket) keepsFile() bool {
	for range b.copies() {
		return b.refusesAdmission()
	}
	return false
}

// shutsOut reports whether op is refused because the bucket used to be standalone, and the node has
// loaded it without a manager. An engine would not have the bucket until a manager creates it, and
// the vbuckets may have moved while the node was down.
func (b *bucket) shutsOut(op mcbp.Opcode) bool {
	if !b.shutOut.Load() || op == mcbp.OpGetFailoverLog { // managers need it to decide on the admission
		return false
	}
	privilege, _ := documentPrivileges(nonQuietOpcode(op))
	return privilege != ""
}

// tempFailIfDegraded turns an answer that a degraded bucket can't be sure of into a temporary
// failure. An engine with value eviction may not have loaded a key yet, and an ephemeral bucket may
// not have been given its vbuckets yet.
func (b *bucket) tempFailIfDegraded(status mcbp.Status) mcbp.Status {
	unsure := (status == mcbp.StatusKeyNotFound && !b.FullEviction) || (status == mcbp.StatusNotMyVBucket && b.ephemeral)
	if unsure && b.isDegraded() {
		return mcbp.StatusTemporaryFailure
	}
	return status
}
