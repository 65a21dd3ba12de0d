package stat

// A bucket's configuration, in the group "config" and in the default group.
const (
	BucketType         = "ep_bucket_type"
	Backend            = "ep_backend"
	Directory          = "ep_dbname"
	VBuckets           = "ep_max_vbuckets"
	Quota              = "ep_max_size"
	EvictionPolicy     = "ep_item_eviction_policy"
	FullPolicy         = "ep_ephemeral_full_policy"
	MaxTTL             = "ep_max_ttl"
	ConflictResolution = "ep_conflict_resolution_type"
	Compression        = "ep_compression_mode"
	MinDurability      = "ep_durability_min_level"
	DurabilityFallback = "ep_durability_impossible_fallback"
	DurableReplicas    = "ep_sync_writes_max_allowed_replicas"
	persistentPurgeAge = "ep_persistent_metadata_purge_age"
	ephemeralPurgeAge  = "ep_ephemeral_metadata_purge_age"
)

// The state of an engine and its bucket, in the default group.
const (
	Time            = "time"
	Version         = "version"
	Degraded        = "ep_degraded_mode"
	ActiveDocuments = "curr_items"
	MemoryUsed      = "mem_used"
	HighWatermark   = "ep_mem_high_wat"
	BytesRead       = "ep_io_total_read_bytes"
	BytesWritten    = "ep_io_total_write_bytes"
	BytesDownloaded = "ep_snapshot_read_bytes"
	// CompactionIO is the prefix of the counters of a compaction's reads and writes.
	CompactionIO = "ep_io_compaction_"
)

// DesiredQuota, in the group "memory", is the quota that the engine was last given. [Quota] only
// follows once the engine has freed enough memory.
const DesiredQuota = "ep_desired_max_size"

// FailedWrites is in the group "disk-failures".
const FailedWrites = "ep_data_write_failed"

// The group "warmup".
const (
	WarmupThread       = "ep_warmup_thread"
	WarmupState        = "ep_warmup_state"
	WarmupKeys         = "ep_warmup_key_count"
	WarmupExpectedKeys = "ep_warmup_estimated_key_count"
	WarmupValues       = "ep_warmup_value_count"
	WarmupOutOfMemory  = "ep_warmup_oom"
)
