package cluster

// NodeMachine is what a node's agent has measured on its machine.
type NodeMachine struct {
	// MemoryBytes is the memory of the machine, or the limit of the engine's cgroup if that is
	// lower. AvailableBytes is how much of it is free or only holds caches. Both are 0 if they are
	// unknown.
	MemoryBytes    uint64 `json:"memory_bytes"`
	AvailableBytes uint64 `json:"available_bytes"`
	// ClockOffset is how far the machine's clock is ahead of the manager's; it is negative if the
	// clock is behind. The measurement is uncertain by the round-trip time to the agent. Of the
	// possible values, the one closest to zero is reported, so the true offset may be larger.
	ClockOffset Seconds `json:"clock_offset_s"`
}

// NodeConnections counts the connections to a node's KV engine. System counts the connections to
// the engine's system ports, and User counts all others.
type NodeConnections struct {
	User   ConnectionPool `json:"user"`
	System ConnectionPool `json:"system"`
}

// ConnectionPool counts connections. The engine refuses new ones beyond Limit, which is 0 if the
// engine doesn't report one.
type ConnectionPool struct {
	Open  uint64 `json:"open"`
	Limit uint64 `json:"limit"`
}

// NodeWarning describes a problem that needs attention, although the affected node still works.
type NodeWarning struct {
	// Node is the node that the warning is about. A warning about the manager's management port
	// names the node on the same machine as the manager. Node is only empty if there is no such
	// node.
	Node string      `json:"node"`
	Kind WarningKind `json:"kind"`
	// Subkind narrows down Kind. For example, a [WarningConfiguration] may have the subkind
	// [WarningOpenFiles]. It is empty for most warnings.
	Subkind WarningKind `json:"subkind,omitempty"`
	// Fingerprint is only set for a WarningCertificate. It identifies the certificate, as in
	// [CertificateExpiry].
	Fingerprint string `json:"fingerprint,omitempty"`
	// Text describes the warning in a sentence.
	Text string `json:"text"`
}

// WarningKind is the subject of a [NodeWarning].
type WarningKind string

// The kinds of warnings.
const (
	// WarningDisk means that the node's disk is nearly full.
	WarningDisk WarningKind = "disk"
	// WarningMemory means that the node's machine has little memory left.
	WarningMemory WarningKind = "memory"
	// WarningQuota means that the quotas of the node's buckets don't fit into the
	// memory of its machine.
	WarningQuota WarningKind = "quota"
	// WarningConnections means that the node's engine will soon refuse connections.
	WarningConnections WarningKind = "connections"
	// WarningClock means that the clock of the node's machine differs from the manager's.
	WarningClock WarningKind = "clock"
	// WarningResolver means that name lookups are slow or fail, in the manager or in
	// the node's agent.
	WarningResolver WarningKind = "resolver"
	// WarningEngine means that the version of the node's engine has a defect that can lose data.
	WarningEngine WarningKind = "engine"
	// WarningCompaction means that files keep growing, because their compactions fail.
	WarningCompaction WarningKind = "compaction"
	// WarningFile means that a damaged file may be keeping the node's engine from loading its
	// buckets. The manager suspects this if loading hasn't finished, and some of the node's vbucket
	// copies were earlier found to be unreadable or wrong.
	WarningFile WarningKind = "file"
	// WarningConfiguration means that the node's agent or engine has rejected the configuration it
	// was given, or that the configuration needs more open files than the engine's limit allows.
	WarningConfiguration WarningKind = "configuration"
	// WarningOpenFiles is only used as a Subkind. It marks a WarningConfiguration that is about the
	// limit on open files.
	WarningOpenFiles WarningKind = "open_files"
	// WarningCertificate means that a certificate which clients or peers must verify expires soon,
	// or has just expired. See [CertificateExpiry.WarningTime].
	WarningCertificate WarningKind = "certificate"
	// WarningUnchecked means that the manager can't check whether new clients can connect, because
	// the manager has no network route to the port, or lacks the CA to verify its certificate.
	WarningUnchecked WarningKind = "unchecked"
	// WarningUnpersisted means that a change on the node has been waiting for five minutes or more
	// to be written to disk.
	WarningUnpersisted WarningKind = "unpersisted"
)
