package kvnode

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"iter"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

const (
	maxBucketNameLen = 100
	maxVBuckets      = 65536
	// defaultQuota is the default memory quota of a bucket, in bytes.
	defaultQuota = 256 << 20
	// maxQuota, in bytes, is more than any machine's memory, and small enough for calculations in
	// an int64.
	maxQuota = 1 << 50
)

// bucket is a named set of vbuckets, with the DCP connections that replicate them.
type bucket struct {
	node  *Node
	name  string
	quota atomic.Int64
	// memory is the total size of all items in bytes, as counted against the quota.
	memory atomic.Int64
	// warned is the time of the last log warning that the quota is used up, in Unix nanoseconds.
	warned atomic.Int64
	// undecided is the number of durable writes that clients are waiting for.
	undecided atomic.Int64
	// held is the number of requests that wait for a pending copy.
	held atomic.Int64
	// rollbacks counts the rollbacks of the bucket's copies.
	rollbacks atomic.Uint64
	// uuid is the ID that CREATE_BUCKET gave this incarnation of the bucket. It isn't stored.
	uuid string
	// traffic means that clients may store documents.
	traffic atomic.Bool
	// shutOut means that clients may not use documents at all; see [bucket.shutsOut].
	shutOut atomic.Bool
	// ingress is the status of [bucket.guardrail].
	ingress atomic.Uint32
	config  atomic.Pointer[clusterConfig]
	// manifest lists the collections; nil means the default manifest.
	manifest atomic.Pointer[manifest]
	vbs      []atomic.Pointer[vbucket]
	// ephemeral buckets have no file, even if the node has a directory.
	ephemeral bool
	// flusher writes changes to disk, and is nil if the bucket has no file. warmup tracks loading
	// the bucket after a restart, and is nil in a new bucket.
	flusher   *flusher
	warmup    *warmup
	scans     rangeScans
	snapshots snapshots
	// dbname is the directory that CREATE_BUCKET has named, if any. It is only reported: the file
	// is always in the node's own directory.
	dbname string
	documentSettings
	values atomic.Pointer[parameterValues]

	operations operations
	reclaimer  reclaimer

	// admin serialises commands that create, change and delete vbuckets.
	admin sync.Mutex
	// standalone is empty unless the node serves the bucket without a cluster manager, in which
	// case it holds the bucket's UUID. The admin mutex guards it.
	standalone string
	// admitsAtStart means that the bucket serves clients after a restart without waiting for a
	// manager. It only applies to a bucket that was created standalone. The admin mutex guards it.
	admitsAtStart bool

	mu sync.Mutex
	// dcp maps names to open DCP connections. consumers is the number of consumer
	// connections among them.
	dcp       map[string]*conn
	consumers int
	closed    bool
}

func newBucket(n *Node, name string, vbuckets int, quota int64, traffic bool) (*bucket, error) {
	switch {
	case name == "" || len(name) > maxBucketNameLen:
		return nil, fmt.Errorf("kvnode: bucket name of %d bytes, not 1 to %d", len(name), maxBucketNameLen)
	case !utf8.ValidString(name): // encoding it as JSON for the disk would change the name
		return nil, fmt.Errorf("kvnode: bucket name %q is not UTF-8", name)
	case vbuckets < 1 || vbuckets > maxVBuckets:
		return nil, fmt.Errorf("kvnode: bucket %q with %d vbuckets, not 1 to %d", name, vbuckets, maxVBuckets)
	case quota < 0 || quota > maxQuota:
		return nil, fmt.Errorf("kvnode: bucket %q with a quota of %d bytes, not 0 to %d", name, quota, int64(maxQuota))
	}
	if quota == 0 {
		quota = defaultQuota
	}
	b := &bucket{node: n, name: name, vbs: make([]atomic.Pointer[vbucket], vbuckets), dcp: map[string]*conn{}}
	b.quota.Store(quota)
	b.traffic.Store(traffic)
	return b, nil
}

// vb returns the copy of a vbucket, or nil if there is none.
func (b *bucket) vb(id uint16) *vbucket {
	if int(id) >= len(b.vbs) {
		return nil
	}
	return b.vbs[id].Load()
}

// copies yields the existing copies, ordered by vbucket.
func (b *bucket) copies() iter.Seq[*vbucket] {
	return func(yield func(*vbucket) bool) {
		for id := range b.vbs {
			if v := b.vbs[id].Load(); v != nil && !yield(v) {
				return
			}
		}
	}
}

// member returns the name under which this node's copies of the bucket appear in topologies.
func (b *bucket) member() string {
	if b.node == nil {
		return ""
	}
	return b.node.opts.Name
}

// setVBucket creates a copy or changes its state.
func (b *bucket) setVBucket(id uint16, state mcbp.VBucketState, topology []byte) mcbp.Status {
	if int(id) >= len(b.vbs) {
		return mcbp.StatusRange
	}
	b.admin.Lock()
	defer b.admin.Unlock()
	v := b.vbs[id].Load()
	from := mcbp.VBucketMissing
	if v == nil {
		b.newCopy(id, state, topology)
	} else {
		v.mu.Lock()
		from = v.state
		v.setState(state, topology, false)
		v.mu.Unlock()
	}
	if from != state {
		b.node.log.Debug("vbucket_state_set", "bucket", b.name, "vb", id, "from", from.String(), "to", state.String())
	}
	return mcbp.StatusSuccess
}

// newCopy creates a copy. The caller holds admin.
func (b *bucket) newCopy(id uint16, state mcbp.VBucketState, topology []byte) {
	v := newVBucket(b, id, state)
	v.topology = topology
	b.vbs[id].Store(v)
	v.mu.Lock()
	defer v.mu.Unlock()
	v.markDirty()
	v.handleRoleChanged()
}

func (b *bucket) deleteVBucket(id uint16) mcbp.Status {
	b.admin.Lock()
	defer b.admin.Unlock()
	v := b.vb(id)
	if v == nil {
		return mcbp.StatusNotMyVBucket
	}
	b.vbs[id].Store(nil)
	v.mu.Lock()
	v.destroy()
	v.mu.Unlock()
	b.node.log.Debug("vbucket_deleted", "bucket", b.name, "vb", id)
	return mcbp.StatusSuccess
}

// openDCP registers a connection under its name. When it returns, the connection that had the name
// before has lost its streams and can no longer change anything: that is why opening a name fences
// off its previous owner. It returns false if the bucket is being deleted.
func (b *bucket) openDCP(c *conn, end dcpEnd) bool {
	name := end.connection().Name
	b.mu.Lock()
	if b.closed {
		b.mu.Unlock()
		return false
	}
	older := b.dcp[name]
	b.dcp[name] = c
	b.countConsumer(end, 1)
	b.mu.Unlock()
	if older != nil {
		b.node.log.Info("dcp_connection_replaced", "bucket", b.name, "conn", name)
		older.end().shut()
		older.close()
	}
	b.handleConsumersChanged()
	return true
}

// closeDCP unregisters a connection that has ended, unless another one has its name by now.
func (b *bucket) closeDCP(c *conn, end dcpEnd) {
	name := end.connection().Name
	b.mu.Lock()
	if b.dcp[name] == c {
		delete(b.dcp, name)
	}
	b.countConsumer(end, -1)
	b.mu.Unlock()
	b.handleConsumersChanged()
}

func (b *bucket) countConsumer(end dcpEnd, by int) {
	if end.connection().Role == RoleConsumer {
		b.consumers += by
	}
}

// connections returns the DCP connections, sorted by name.
func (b *bucket) connections() []*conn {
	b.mu.Lock()
	defer b.mu.Unlock()
	var list []*conn
	for _, name := range slices.Sorted(maps.Keys(b.dcp)) {
		list = append(list, b.dcp[name])
	}
	return list
}

func (b *bucket) connection(name string) *conn {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.dcp[name]
}

const (
	// minConsumerBuffer keeps many consumers of a small bucket from stalling on tiny buffers.
	minConsumerBuffer = 64 << 10
	// minConsumerBuffer72 is the minimum in older engines.
	minConsumerBuffer72 = 10 << 20
)

// consumerBuffer is the flow-control buffer of each consumer connection, in bytes: a twentieth of
// the quota, divided among the bucket's consumers.
func (b *bucket) consumerBuffer() uint32 {
	b.mu.Lock()
	n := max(b.consumers, 1)
	b.mu.Unlock()
	share := float64(b.quota.Load()) / 20 / float64(n)
	if b.node.opts.Version == Version72 {
		return uint32(min(max(share, minConsumerBuffer72), math.MaxUint32))
	}
	return uint32(min(max(math.Round(share), minConsumerBuffer), math.MaxUint32))
}

// handleConsumersChanged makes every consumer advertise its new share of the buffer.
func (b *bucket) handleConsumersChanged() {
	for _, c := range b.connections() {
		if end, ok := c.end().(*consumer); ok {
			end.handleResize()
		}
	}
}

// shut deletes the bucket: its connections close without a STREAM_END, and its documents are
// deleted from memory. Its file is deleted too, unless [bucket.keepsFile] says otherwise. If
// isGraceful is set, the file is brought up to date and kept instead, as on a real engine. Any
// error comes from the disk.
func (b *bucket) shut(isGraceful bool) (err error) {
	b.mu.Lock()
	b.closed = true
	b.mu.Unlock()
	for _, c := range b.connections() {
		c.end().shut()
		c.close()
	}
	if isGraceful {
		err = b.closeFile(true)
	} else {
		err = b.removeFile()
	}
	b.admin.Lock()
	defer b.admin.Unlock()
	for i := range b.vbs {
		if v := b.vbs[i].Swap(nil); v != nil {
			v.mu.Lock()
			v.destroy()
			v.mu.Unlock()
		}
	}
	return err
}

// bucketSettings can be set by CREATE_BUCKET.
type bucketSettings struct {
	vbuckets int
	quota    int64
	traffic  bool
	uuid     string
	// ephemeral: nothing of the bucket goes to disk.
	ephemeral bool
	// since80 means that the configuration has a setting that 7.2 engines reject as unknown.
	since80 bool
	// manifest lists the bucket's collections; nil if none was given. Engines 7.2
	// ignore this setting.
	manifest *manifest
	// dbname is where an engine would keep the bucket's files.
	dbname     string
	parameters map[string]string
	documentSettings
}

// documentSettings are a bucket's rules for clients' writes.
type documentSettings struct {
	// MaxItem is the size of the largest value, in bytes; 0 for the usual limit.
	MaxItem int `json:"max_item_size,omitempty"`
	// FullEviction means that the eviction policy is full eviction rather than value eviction. The
	// node keeps all documents in memory either way, so the policy only matters in two cases: which
	// keys clients see in a copy that was loaded from a file snapshot ([vbucket.visibleVersion]),
	// and how a missing key is answered before traffic is enabled ([bucket.tempFailIfDegraded]).
	FullEviction bool `json:"full_eviction,omitempty"`
	// FullPolicy is what an ephemeral bucket does when it is full.
	FullPolicy string `json:"-"`
	// DurableCopies is the maximum length of a chain, including the active, for which durable
	// writes are allowed; 0 means no limit. As in real engines, each CREATE_BUCKET sets it again.
	DurableCopies uint64 `json:"-"`
}

// bucketChoices are the values that engines accept for some settings. Some of them have no effect
// on this node.
var bucketChoices = map[string][]string{
	"bucket_type":           {"persistent", "ephemeral"},
	"ephemeral_full_policy": {"auto_delete", "fail_new_data"},
	"item_eviction_policy":  {"value_only", "full_eviction"},
}

const defaultVBuckets = 1024

// nextField splits config at the first unescaped stop byte. A backslash escapes the next character,
// and unescaped white space around a field is dropped. found reports whether a stop byte was found.
func nextField(config string, stop byte) (field, rest string, found bool) {
	const blanks = " \t\n\r\v\f"
	config = strings.TrimLeft(config, blanks)
	var b strings.Builder
	keep := 0
	for i := 0; i < len(config); i++ {
		switch {
		case config[i] == stop:
			return b.String()[:keep] + strings.TrimRight(b.String()[keep:], blanks), config[i+1:], true
		case config[i] == '\\' && i+1 < len(config):
			i++
			b.WriteByte(config[i])
			keep = b.Len()
		default:
			b.WriteByte(config[i])
		}
	}
	return b.String()[:keep] + strings.TrimRight(b.String()[keep:], blanks), "", false
}

// parseBucketConfig parses "key=value" pairs separated by semicolons. It returns false for a pair
// without "=", or an invalid value.
func parseBucketConfig(config string) (bucketSettings, bool) {
	s := bucketSettings{
		vbuckets: defaultVBuckets, quota: defaultQuota, traffic: true,
		DurableCopies: 3,
	} // the default of engines
	for config != "" {
		if config[0] == ';' {
			config = config[1:]
			continue
		}
		key, rest, ok := nextField(config, '=')
		if !ok || strings.Contains(key, ";") {
			return bucketSettings{}, false
		}
		var value string
		value, config, _ = nextField(rest, ';')
		if choices, ok := bucketChoices[key]; ok && !slices.Contains(choices, value) {
			return bucketSettings{}, false
		}
		if p, known := parameters[key]; known {
			if !p.allows(value) {
				return bucketSettings{}, false
			}
			s.parameters = withParameter(s.parameters, key, value)
		}
		var err error
		switch key {
		case "max_vbuckets":
			s.vbuckets, err = strconv.Atoi(value)
		case "uuid":
			s.uuid = value
		case "max_size":
			s.quota, err = strconv.ParseInt(value, 10, 64)
		case "max_item_size":
			var size uint64
			size, err = strconv.ParseUint(value, 10, 62)
			s.MaxItem = int(size)
		case "item_eviction_policy":
			s.FullEviction = value == "full_eviction"
		case "ephemeral_full_policy":
			s.FullPolicy = value
		case "dbname":
			s.dbname = value
		case "bucket_type":
			s.ephemeral = value == "ephemeral"
		case "data_traffic_enabled":
			s.traffic, err = strconv.ParseBool(value)
		case "sync_writes_max_allowed_replicas":
			s.DurableCopies, err = strconv.ParseUint(value, 10, 31)
			s.DurableCopies++ // without the active
		case "warmup_backfill_task_shard_ratio":
			s.since80 = true
		case "collection_manifest":
			if s.manifest, ok = decodeManifest(value); !ok {
				return bucketSettings{}, false
			}
		}
		if err != nil {
			return bucketSettings{}, false
		}
	}
	return s, true
}

// decodeManifest decodes a manifest from URL-safe base64, padded or not. An empty text means that
// there is no manifest.
func decodeManifest(text string) (m *manifest, ok bool) {
	if text == "" {
		return nil, true
	}
	decoded, err := base64.RawURLEncoding.DecodeString(strings.TrimRight(text, "="))
	if err != nil {
		return nil, false
	}
	m, status := parseManifest(decoded)
	return m, status == mcbp.StatusSuccess
}

// bucketDetailsGroup is the only stat group that describes the node's buckets, rather than the
// contents of the selected bucket.
const bucketDetailsGroup = "bucket_details"

// bucketInQuestion returns the bucket name in a `STAT bucket_details NAME` request, or "" if the
// request is for all buckets. ok is false if f is any other request.
func bucketInQuestion(f mcbp.Frame) (name string, ok bool) {
	if f.Opcode() != mcbp.OpStat {
		return "", false
	}
	group, name, _ := strings.Cut(string(f.Key()), " ")
	return name, group == bucketDetailsGroup
}

// bucketDetails is the node's description of a bucket. A bucket in warm-up is "ready", because it
// can be selected.
type bucketDetails struct {
	Name    string `json:"name"`
	State   string `json:"state"`
	Type    string `json:"type"`
	Clients int    `json:"clients"`
	Ingress string `json:"data_ingress_status"`
}

// describeBuckets answers `STAT bucket_details`. Engines 7.2 can only describe all buckets, and
// reject a request for a single one.
func (c *conn) describeBuckets(f mcbp.Frame, name string) *mcbp.Packet {
	all := c.node.describeBuckets()
	one, present := all[name]
	key, answer := name, any(one)
	switch {
	case name == "":
		key, answer = "bucket details", map[string]any{"buckets": slices.Collect(maps.Values(all))}
	case c.node.opts.Version == Version72:
		return c.answer(f, mcbp.StatusInvalid)
	case !present:
		return c.answer(f, mcbp.StatusKeyNotFound)
	}
	value, err := json.Marshal(answer)
	if err != nil {
		return c.answer(f, mcbp.StatusInternalError)
	}
	c.stats(f).add(key, string(value))
	return c.answer(f, mcbp.StatusSuccess)
}

// describeBuckets describes all buckets, by name, with the number of connections that
// have selected each.
func (n *Node) describeBuckets() map[string]bucketDetails {
	n.mu.Lock()
	defer n.mu.Unlock()
	all := make(map[string]bucketDetails, len(n.buckets))
	for name, b := range n.buckets {
		all[name] = bucketDetails{Name: name, State: "ready", Type: "Couchbase", Ingress: guardrails[b.guardrail()]}
	}
	for name := range n.configOnly {
		all[name] = bucketDetails{Name: name, State: "ready", Type: "ClusterConfigOnly"}
	}
	for c := range n.conns {
		if b := c.bucket.Load(); b != nil && n.buckets[b.name] == b {
			details := all[b.name]
			details.Clients++
			all[b.name] = details
		}
	}
	return all
}

// A bucket has three memory limits, in ascending order:
//
//  1. The clients' share of the quota. Beyond it, clients' writes get a temporary failure, because
//     the rest is reserved for replication. A document that could never fit is refused permanently.
//  2. The quota itself. Beyond it, consumers stop sending buffer acknowledgements, so that
//     producers stop sending once the flow-control buffers are full.
//  3. The quota plus those buffers. A peer that keeps sending beyond this limit is disconnected,
//     which bounds the data that it can make the node store.

// clientShare is the part of the quota that clients may fill, in per cent.
const clientShare = 93

// QuotaFor returns the quota, in bytes, that a bucket needs on one node to hold the given number of
// documents. size is the length of one document's key plus its value.
func QuotaFor(documents, size int) int64 {
	return int64(documents)*itemSize(1, size)*100/clientShare + 1
}

// checkQuota checks whether a client may store a document of this size.
func (b *bucket) checkQuota(size int64) mcbp.Status {
	if b.ephemeral && b.memory.Load()+size > b.watermark(highWatermark) {
		b.reclaimer.isUrgent.Store(true)
	}
	switch used := b.memory.Load() + size; {
	case used > b.quota.Load():
		return mcbp.StatusNoMemory
	case used > b.quota.Load()*clientShare/100:
		return mcbp.StatusTemporaryFailure
	}
	return mcbp.StatusSuccess
}

// shortage checks whether request f was refused with status because the bucket's memory is full. If
// so, it logs a warning and returns an explanation for the client. Otherwise it returns "".
func (b *bucket) shortage(f mcbp.Frame, status mcbp.Status) string {
	if (status != mcbp.StatusNoMemory && status != mcbp.StatusTemporaryFailure) ||
		b.checkQuota(itemSize(0, int(f.BodyLen()))) == mcbp.StatusSuccess {
		return ""
	}
	b.warnFull(time.Now())
	const mib = 1 << 20
	return fmt.Sprintf("out of memory: bucket %q uses %.1f MiB of its quota of %.1f MiB on node %s", b.name,
		float64(b.memory.Load())/mib, float64(b.quota.Load())/mib, b.member())
}

// fullAgain is the minimum interval between log warnings that a bucket is full.
const fullAgain = 10 * time.Second

// warnFull logs that the bucket is too full to accept more data from clients or replications.
func (b *bucket) warnFull(now time.Time) {
	last := b.warned.Load()
	if now.UnixNano()-last >= int64(fullAgain) && b.warned.CompareAndSwap(last, now.UnixNano()) {
		b.node.log.Warn("bucket_full", "bucket", b.name, "memory", b.memory.Load(), "quota", b.quota.Load())
	}
}

// takesReplicas reports whether the bucket has room for more replicated data.
func (b *bucket) takesReplicas() bool {
	if b.isCache() {
		return b.memory.Load() <= b.quota.Load()*clientShare/100
	}
	return b.memory.Load() <= b.quota.Load()
}

// isOverrun reports whether the bucket is so far over its quota that a producer must be ignoring
// flow control. Once the bucket is full, a well-behaved producer can still send one flow-control
// buffer of data, plus one document of the largest size.
//
// The buffers count bytes on the wire. They can be compared with memory, because an item takes
// about as much memory as its message.
func (b *bucket) isOverrun() bool {
	if b.takesReplicas() {
		return false
	}
	b.mu.Lock()
	consumers := int64(max(b.consumers, 1))
	b.mu.Unlock()
	return b.memory.Load() > b.quota.Load()+consumers*(maxBody+int64(b.consumerBuffer()))
}

// SetQuota changes the memory quota of a bucket, in bytes, until the node restarts.
func (n *Node) SetQuota(bucket string, bytes int64) error {
	b := n.bucket(bucket)
	switch {
	case b == nil:
		return fmt.Errorf("kvnode: bucket %q: %w", bucket, mcbp.StatusKeyNotFound)
	case bytes <= 0 || bytes > maxQuota:
		return fmt.Errorf("kvnode: bucket %q with a quota of %d bytes, not 1 to %d", bucket, bytes, int64(maxQuota))
	}
	b.changeQuota(bytes)
	return nil
}
