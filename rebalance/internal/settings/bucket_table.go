package settings

import "github.com/shearpin/shearpin/rebalance/cluster"

// This file has the table of all bucket settings. The table drives the code for validating,
// creating and editing buckets, adopting existing buckets, making backups, and comparing the
// settings with the engines and the configuration file.
//
// To add a setting, add a row to the table, a field to cluster.BucketSettings, a key to the
// configuration file, and a flag. TestNoTypeDropsABucketSetting, a test of the command, tells you
// if you have missed any of these.

// Setting is one setting of a bucket. Its values are handled as text, in which "" means not given.
type Setting struct {
	// Name is the setting's key in the configuration file. With hyphens in place of underscores, it
	// is also the name of the flag.
	Name string
	// Changes means that the setting can change after the bucket has been created.
	Changes bool
	// Tracked means that the manager checks that the engines run with the setting's stored value.
	// If no value is stored yet, it first takes one from the engines: see [Learn].
	Tracked bool

	// field is the name of the Go field that holds the setting, in structs such as
	// [cluster.BucketConfig].
	field string
	// initial is the default.
	initial string
	values  values
	// key is the engines' name for the setting, if they have it. Its statistic is "ep_" + key.
	key string
	// implied is true if the engines have the same default for the setting as we do, so that the
	// default needn't be sent to them.
	implied bool
	// ephemeral is a variant of the setting for ephemeral buckets, which may have its own default,
	// allowed values and engine parameter. It is nil if the setting is the same for all buckets.
	ephemeral *Setting
}

var table = []Setting{
	{Name: "vbuckets", field: "VBuckets", initial: "1024", key: "max_vbuckets", values: count{1, MaxVBuckets, existingVBuckets}},
	{Name: "replicas", field: "Replicas", initial: "0", Changes: true, values: count{0, MaxReplicas, MaxReplicas}},
	{Name: Quota, field: "QuotaBytes", initial: "268435456", key: "max_size", Changes: true, values: size{}},
	{
		Name: "backend", field: "Backend", key: "backend", values: choice{"=couchdb", Couchstore + "=couchdb", "magma"},
		ephemeral: &Setting{key: "backend", values: choice{"=couchdb"}},
	},
	{Name: "kind", field: "Kind", initial: "persistent", key: "bucket_type", values: choice{"persistent", "ephemeral"}},
	{
		Name: evictionPolicy, field: "Eviction", initial: "value_only", key: "item_eviction_policy", Tracked: true,
		values:    choice{"value_only", "full_eviction"},
		ephemeral: &Setting{initial: "fail_new_data", key: "ephemeral_full_policy", values: choice{"fail_new_data", "auto_delete"}},
	},
	{Name: "copy", field: "Copy", initial: "dcp", Changes: true, values: choice{"dcp", "files"}},
	{Name: "directory", field: "Directory", initial: "data", values: anyText{}},
	{
		Name: maxTTL, field: "MaxTTL", initial: "none", key: "max_ttl", implied: true, Changes: true, Tracked: true,
		values: lifetime{least: 1, words: choice{"none=0"}, bare: true},
	},
	{
		Name: "min_durability", field: "MinDurability", initial: "none",
		key: "durability_min_level", implied: true, Changes: true, Tracked: true,
		values:    choice{"none", "majority", "majority_and_persist_active=majority_and_persist_on_master", "persist_to_majority"},
		ephemeral: &Setting{initial: "none", key: "durability_min_level", implied: true, values: choice{"none", "majority"}},
	},
	{
		Name: "compression", field: "Compression", initial: "passive", key: "compression_mode", Changes: true, Tracked: true,
		values: choice{"off", "passive", "active"},
	},
	{
		Name: tombstoneAge, field: "TombstoneAge", initial: "default", key: "persistent_metadata_purge_age", implied: true,
		Changes: true, Tracked: true, values: lifetime{least: 60, words: choice{"default=259200"}},
		// Left to themselves, engines purge the tombstones of an ephemeral bucket after a minute. A
		// replica or a backup that is more than a minute behind would then have to start from
		// scratch. So our default is a day.
		ephemeral: &Setting{
			initial: "default", key: PurgeAgeKey, values: lifetime{words: choice{"default=86400", "none=-1"}},
		},
	},
	{
		Name: "conflict_resolution", field: "ConflictResolution", initial: "seqno", key: "conflict_resolution_type", Tracked: true,
		values: choice{"seqno", "lww"},
	},
}

// The names of the settings that have rules of their own.
const (
	Quota          = "quota"
	evictionPolicy = "eviction"
	maxTTL         = "max_ttl"
	tombstoneAge   = "tombstone_age"
)

// Couchstore is the name with which users can ask for the default storage back end explicitly. The
// store and the status represent that back end as an empty string instead.
const Couchstore = "couchstore"

// Table returns all settings of a kind of bucket.
func Table(kind cluster.BucketKind) []Setting {
	rows := make([]Setting, len(table))
	for i, s := range table {
		if other := s.ephemeral; other != nil && fold(string(kind)) == string(cluster.Ephemeral) {
			s.initial = other.initial
			s.values = other.values
			s.key = other.key
			s.implied = other.implied
		}
		rows[i] = s
	}
	return rows
}
