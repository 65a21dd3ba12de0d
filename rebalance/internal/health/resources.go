package health

import (
	"context"
	"errors"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/hoststat"
)

// Resources is the usage of all buckets of a node, in bytes. Unknown values are 0.
type Resources struct {
	MemoryUsed, MemoryQuota      uint64
	DiskUsed, DiskFree, DiskSize uint64
	// DiskFreeKnown means that DiskFree is known.
	DiskFreeKnown bool
	// Full says why the node takes no more data, and Unreadable why it can't read its disk. They
	// are empty if all is well.
	Full, Unreadable string
	// DiskFails means that reads or writes have failed since the previous check. DiskWaits is the
	// age of the oldest unfinished disk operation.
	DiskFails bool
	DiskWaits time.Duration
	// OpsPerSecond counts the clients' requests between the last two checks.
	OpsPerSecond uint64
	Connections  cluster.NodeConnections
}

// total adds up the usage of a node's buckets.
func total(buckets map[string]Usage) (r Resources) {
	for _, u := range buckets {
		r.MemoryUsed += u.Memory.Used
		r.MemoryQuota += u.Memory.Quota
		r.DiskUsed += u.Disk.Used
		r.DiskWaits = max(r.DiskWaits, u.Disk.PendingRead, u.Disk.PendingWrite)
		if u.Disk.Free != nil && (!r.DiskFreeKnown || *u.Disk.Free < r.DiskFree) {
			// Buckets usually share a file system, so take the minimum rather than the sum.
			r.DiskFree = *u.Disk.Free
			r.DiskSize = u.Disk.Size
			r.DiskFreeKnown = true
		}
		r.Connections = u.Connections
	}
	return r
}

// Usage is the memory and disk of one bucket on one node, in bytes. Values that the node doesn't
// report are 0, or nil where 0 is a valid value.
type Usage struct {
	Memory Memory
	Disk   Disk
	// Active counts the documents in the node's active copies.
	Active *uint64 `json:",omitempty"`
	// Operations counts the clients' reads, writes and deletions since the bucket was loaded.
	Operations uint64 `json:",omitempty"`
	// RefusesTraffic means that the bucket doesn't admit clients.
	RefusesTraffic bool `json:",omitempty"`
	// Connections counts the connections to the whole engine, not just to this bucket. It is here
	// because the engine reports it with each bucket's statistics.
	Connections cluster.NodeConnections `json:",omitzero"`
}

// Memory is a bucket's memory usage on a node.
type Memory struct {
	Used, Quota uint64
	// Full is the usage at which the node stops accepting data from replications. 0 means that it
	// never does.
	Full uint64
	// Documents is the part of the documents' memory that ejection can't free. Items is the number
	// of all documents. Both include replicas.
	Documents, Items uint64
	// Ejects says which kind of data the node ejects from memory to make room.
	Ejects Ejection
	// Accepted grows with each change to an active copy. Refused counts the requests that failed
	// for lack of memory, including reads from disk and changes from replications.
	Accepted, Refused uint64 `json:",omitempty"`
	// Attempted counts the clients' writes, whether they succeeded or not.
	Attempted *uint64   `json:",omitempty"`
	Ephemeral Ephemeral `json:",omitzero"`
}

// Ejection says what a node may drop from a bucket's memory to make room: nothing, values, or whole
// documents.
type Ejection int

// The kinds of data that nodes eject.
const (
	EjectsNothing Ejection = iota
	// EjectsValues keeps keys and metadata in memory.
	EjectsValues
	// EjectsDocuments keeps nothing in memory.
	EjectsDocuments
)

// Disk is the usage of a bucket's files on a node, and of their file system.
type Disk struct {
	// Used is the size of the files, Data the size of the live data in them. Reusable is the space
	// that new data can use without growing the files, or after a compaction.
	Used, Data, Reusable uint64
	// Free is the free space of the file system, or nil if that is unknown. If the engine doesn't
	// report it, [Disk.Measure] fills it in.
	Free *uint64
	// Size and Device are as in [hoststat.Space].
	Size, Device uint64 `json:",omitempty"`
	// directory is the directory that contains the bucket's files.
	directory string
	// Failures counts the failed writes since the bucket was loaded. It grows every second while
	// the disk is full.
	Failures uint64
	// FailedReads counts the failed reads.
	FailedReads uint64 `json:",omitempty"`
	// PendingWrite and PendingRead are how long the oldest unfinished operations have taken so far.
	PendingWrite, PendingRead time.Duration `json:",omitempty"`
	// Unwritten counts the changes that wait for the disk.
	Unwritten uint64 `json:",omitempty"`
	// HasGuardrail means that the bucket refuses writes, because no disk can store them.
	HasGuardrail bool `json:",omitempty"`
	// Error is why writes to the disk currently fail. Only embedded nodes report it.
	Error string
}

// Measure adds the size and free space of the file system, if the meter knows them.
func (d *Disk) Measure(meter *hoststat.Meter) {
	space := meter.Disk(d.directory)
	if space.Size == 0 {
		return
	}
	if d.Free != nil {
		space.Free = min(space.Free, *d.Free)
	}
	d.Free = &space.Free
	d.Size = space.Size
	d.Device = space.Device
}

// Stats is the one method of a connection to a bucket that [ReadUsage] needs.
type Stats interface {
	Stats(ctx context.Context, group string, each func(key, value string)) error
}

// ReadUsage asks a node for the usage of the connection's selected bucket.
func ReadUsage(ctx context.Context, bucket Stats) (Usage, error) {
	stats, err := readStats(ctx, bucket)
	if err != nil {
		return Usage{}, err
	}
	return stats.usage()
}

func readStats(ctx context.Context, bucket Stats) (statistics, error) {
	stats := statistics{}
	if err := bucket.Stats(ctx, "", stats.record); err != nil {
		return nil, err
	}
	if _, engine := stats["ep_db_file_size"]; !engine {
		for _, group := range []string{"diskinfo", "disk-failures"} {
			// the bucket has no files
			if err := bucket.Stats(ctx, group, stats.record); err != nil && !errors.Is(err, mcbp.StatusKeyNotFound) {
				return nil, err
			}
		}
	}
	return stats, nil
}

// statistics are a node's statistics, by name.
type statistics map[string]string

// wantedStats are the prefixes of the statistics that are read.
var wantedStats = []string{
	"ep_", stat.MemoryUsed, stat.ActiveDocuments, "disk_", "vb_", "cmd_", "delete_hits",
	"curr_connections", "system_connections", "max_",
}

func (s statistics) record(key, value string) {
	if slices.ContainsFunc(wantedStats, func(prefix string) bool { return strings.HasPrefix(key, prefix) }) {
		s[key] = value
	}
}

func (s statistics) usage() (u Usage, err error) {
	number := func(key string) (n uint64) {
		if err == nil {
			n, err = stat.Set(s).Parse(key)
		}
		return n
	}
	m := Memory{Used: number(stat.MemoryUsed), Quota: number(stat.Quota), Items: number("curr_items_tot"), Ejects: s.evictionPolicy()}
	m.Documents, m.Full = number("ep_kv_size"), m.Quota
	switch m.Ejects {
	case EjectsValues:
		m.Documents -= min(number("ep_value_size"), m.Documents)
	case EjectsDocuments:
		m.Documents = 0
	}
	if text, reported := s["ep_mutation_mem_ratio"]; reported {
		if ratio, unreadable := strconv.ParseFloat(text, 64); unreadable == nil && ratio > 0 && ratio <= 1 {
			m.Full = uint64(ratio * float64(m.Quota))
		}
	}
	m.Ephemeral = s.ephemeral(m, number)
	u = Usage{Memory: m, Disk: Disk{
		Used: number("ep_db_file_size"), Data: number("ep_db_data_size"), Error: s["disk_error"], directory: s[stat.Directory],
	}}
	if limit := number("max_user_connections"); limit > 0 {
		all, system := number("curr_connections"), number("system_connections")
		u.Connections.User = cluster.ConnectionPool{Open: all - min(all, system), Limit: limit}
		u.Connections.System = cluster.ConnectionPool{Open: system, Limit: number("max_system_connections")}
		if u.Connections.System.Limit > math.MaxInt64 { // the setting has wrapped around, so there is none
			u.Connections.System.Limit = 0
		}
	}
	if _, reported := s[stat.ActiveDocuments]; reported {
		u.Active = new(number(stat.ActiveDocuments))
	}
	u.RefusesTraffic = stat.Set(s).RefusesClients()
	u.Operations = number("cmd_get") + number("cmd_set") + number("delete_hits")
	// The counters of creations and updates only count a write once it is on disk. Add the counter
	// of queued writes, so that the sum also grows while the disk is behind.
	u.Memory.Accepted = number("vb_active_ops_create") + number("vb_active_ops_update") + number("vb_active_queue_fill")
	if _, reported := s["cmd_mutation"]; reported {
		u.Memory.Attempted = new(number("cmd_mutation"))
	}
	u.Memory.Refused = number("ep_tmp_oom_errors") + number("ep_oom_errors")
	// Don't count failed compactions as failed writes. A compaction needs room for a whole file, so
	// it can fail on a disk that still takes writes.
	failed := number(stat.FailedWrites)
	u.Disk.Failures, u.Disk.FailedReads = failed-min(failed, number("ep_compaction_failed")), number("ep_data_read_failed")
	u.Disk.Unwritten = number("ep_queue_size")
	u.Disk.PendingWrite = time.Duration(number("ep_pending_disk_write_max_time")) * time.Microsecond
	u.Disk.PendingRead = time.Duration(number("ep_pending_disk_read_max_time")) * time.Microsecond
	u.Disk.Reusable = max(u.Disk.Used, u.Disk.Data) - u.Disk.Data
	if _, reported := s["disk_reusable"]; reported {
		u.Disk.Reusable = number("disk_reusable")
	}
	if _, reported := s["disk_free"]; reported {
		u.Disk.Free = new(number("disk_free"))
	}
	return u, err
}

func (s statistics) failures() [2]string {
	return [2]string{s["ep_data_read_failed"], s[stat.FailedWrites]}
}

// requests returns how many client reads and writes the engine has counted for the bucket, and for
// all buckets. ok is false if the engine doesn't report these counts.
func (s statistics) requests() (bucket, all uint64, ok bool) {
	reads, noReads := strconv.ParseUint(s["cmd_lookup"], 10, 64)
	writes, noWrites := strconv.ParseUint(s["cmd_mutation"], 10, 64)
	all, noTotal := strconv.ParseUint(s["cmd_total_ops"], 10, 64)
	return reads + writes, all, errors.Join(noReads, noWrites, noTotal) == nil
}

// evictionPolicy returns what the bucket ejects from memory to make room.
func (s statistics) evictionPolicy() Ejection {
	switch stats := stat.Set(s); {
	case stats.IsCache():
		return EjectsDocuments
	case stats.IsDiskless():
		return EjectsNothing
	case stats[stat.EvictionPolicy] == string(cluster.ValueEviction):
		return EjectsValues
	case stats.HasFullEviction():
		return EjectsDocuments
	}
	return EjectsNothing
}
