package kv

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// engine is the storage engine of the buckets that we create.
const engine = "ep.so"

// EscapeConfig escapes a value for the `key=value;…` list that [Client.CreateBucket] takes. It
// protects semicolons, backslashes, and leading and trailing spaces.
//
// Engines 8.0 and later parse the list twice, so they truncate a value at a semicolon or backslash
// despite the escaping. If such a value is unavoidable, put it last, so that it can't corrupt other
// parameters too.
func EscapeConfig(value string) string { return configEscaper.Replace(value) }

var configEscaper = strings.NewReplacer(`\`, `\\`, `;`, `\;`, " ",
	`\ `, "\t", "\\\t", "\n", "\\\n", "\r", "\\\r", "\v", "\\\v", "\f", "\\\f")

// CheckBucketName returns an error if engines would refuse to create a bucket with this name.
func CheckBucketName(name string) error {
	foreign := func(r rune) bool {
		return !strings.ContainsRune("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_-.%", r)
	}
	switch {
	case strings.ContainsFunc(name, foreign):
		return errors.New("the name may only contain A to Z, a to z, digits and _ - . %")
	case name == "" || len(name) > maxBucketName:
		return fmt.Errorf("the name has %d characters, must have 1 to %d", len(name), maxBucketName)
	case name == "." || name == "..": // a folder is named after it
		return errors.New("the names . and .. are not allowed")
	}
	return nil
}

// CreateBucket creates a bucket. config is the engine's `key=value;…` list; escape arbitrary values
// with [EscapeConfig]. If the bucket exists, the error is a [StatusError] with
// mcbp.StatusKeyExists. If a bucket of that name is being created or deleted, the status is
// mcbp.StatusTemporaryFailure, and the caller should retry.
func (c *Client) CreateBucket(ctx context.Context, name, config string) error {
	_, err := c.request(ctx, &mcbp.Packet{
		Opcode: mcbp.OpCreateBucket, Key: []byte(name), Value: []byte(engine + "\x00" + config),
	})
	return err
}

// SelectBucket sets the bucket for all later requests on this connection, including those of other
// goroutines.
func (c *Client) SelectBucket(ctx context.Context, name string) error {
	_, err := c.request(ctx, &mcbp.Packet{Opcode: mcbp.OpSelectBucket, Key: []byte(name)})
	return err
}

// Buckets lists the node's buckets that the user can access. Some may not be selectable because
// they are being created, deleted or paused; [Client.BucketDetails] reports their state.
func (c *Client) Buckets(ctx context.Context) ([]string, error) {
	f, err := c.request(ctx, &mcbp.Packet{Opcode: mcbp.OpListBuckets})
	if err != nil {
		return nil, err
	}
	return strings.Fields(string(f.Value())), nil
}

// States of a bucket in [BucketDetails]. Only a ready one can be selected.
const (
	BucketCreating     = "creating"
	BucketInitializing = "initializing"
	BucketReady        = "ready"
	BucketPausing      = "pausing"
	BucketPaused       = "paused"
	BucketDestroying   = "destroying"
)

// BucketDetails is the information about a bucket that a node reports without the bucket being
// selected.
type BucketDetails struct {
	Name string `json:"name"`
	// State is one of the Bucket constants.
	State string `json:"state"`
	// Type is "Couchbase" for a bucket with data, and "ClusterConfigOnly" if the node
	// only has its map.
	Type string `json:"type"`
	// Clients is the number of connections that have selected the bucket.
	Clients int `json:"clients"`
	// Ingress is the engine's description of the status with which the bucket answers
	// writes. It is "Success" unless a guardrail is in place.
	Ingress string `json:"data_ingress_status"`
}

// HasDiskGuardrail reports whether the guardrail of [Client.SetDiskGuardrail] is in place.
func (d BucketDetails) HasDiskGuardrail() bool {
	return strings.HasPrefix(d.Ingress, "Disk space") // engines report no number
}

// SetDiskGuardrail sets or lifts the guardrail of a bucket, which need not be selected. While it is
// in place, the node refuses sets and touches with mcbp.StatusBucketDiskSpaceTooLow. Reads, deletes
// and replication go on. The guardrail ends when the bucket is unloaded or the engine stops.
//
// It needs engine 7.6, and the privileges NodeSupervisor and BucketThrottleManagement.
func (c *Client) SetDiskGuardrail(ctx context.Context, bucket string, refuse bool) error {
	status := mcbp.StatusSuccess
	if refuse {
		status = mcbp.StatusBucketDiskSpaceTooLow
	}
	extras := binary.BigEndian.AppendUint16(nil, uint16(status))
	_, err := c.request(ctx, &mcbp.Packet{Opcode: mcbp.OpSetDataIngress, Key: []byte(bucket), Extras: extras})
	return err
}

// AllBucketDetails describes all of the node's buckets. The user needs the privilege Stats.
func (c *Client) AllBucketDetails(ctx context.Context) ([]BucketDetails, error) {
	var all struct {
		Buckets []BucketDetails `json:"buckets"`
	}
	err := c.bucketDetails(ctx, "bucket_details", &all)
	return all.Buckets, err
}

// BucketDetails describes a bucket, which need not be selected. If the node does not have it, the
// error is a [StatusError] with mcbp.StatusKeyNotFound. The user needs the privilege Stats.
func (c *Client) BucketDetails(ctx context.Context, name string) (details BucketDetails, err error) {
	err = c.bucketDetails(ctx, "bucket_details "+name, &details)
	if !errors.Is(err, mcbp.StatusInvalid) {
		return details, err
	}
	all, err := c.AllBucketDetails(ctx) // engines 7.2 describe all buckets or none
	if err != nil {
		return details, err
	}
	i := slices.IndexFunc(all, func(b BucketDetails) bool { return b.Name == name })
	if i < 0 {
		return details, &StatusError{Op: mcbp.OpStat, Status: mcbp.StatusKeyNotFound}
	}
	return all[i], nil
}

// bucketDetails reads a stat group that has a single entry, and decodes that entry.
func (c *Client) bucketDetails(ctx context.Context, group string, into any) error {
	reported := false
	p := &mcbp.Packet{Opcode: mcbp.OpStat, Key: []byte(group)}
	err := c.stats(ctx, p, func(_, value string) error {
		reported = true
		return json.Unmarshal([]byte(value), into)
	})
	if err == nil && !reported {
		err = missingStat(group, nil, "anything")
	}
	return err
}

// Warmup is the progress of loading a bucket from disk after a start.
type Warmup struct {
	// Complete means that the bucket has loaded everything it needs to serve.
	Complete bool
	// State is the engine's name for the current phase; may be empty.
	State string
	// OutOfMemory means that the engine has stopped loading keys because they don't fit the quota.
	// Until it is restarted, it would report the documents whose keys it didn't load as not found.
	OutOfMemory bool
}

// Warmup returns the warm-up progress of the selected bucket. A bucket that stores nothing on disk
// is always complete.
func (c *Client) Warmup(ctx context.Context) (Warmup, error) {
	stats, err := stat.Read(ctx, c, "warmup")
	if errors.Is(err, mcbp.StatusKeyNotFound) {
		return Warmup{Complete: true}, nil
	}
	w := Warmup{Complete: stats[stat.WarmupThread] == "complete", State: stats[stat.WarmupState]}
	// The engine also counts values that didn't fit, which is harmless because they are read from
	// disk on demand. With full eviction, the same is true of keys.
	if err == nil && stats.Uint(stat.WarmupOutOfMemory) > 0 && stats.Uint(stat.WarmupKeys) < stats.Uint(stat.WarmupExpectedKeys) {
		var config stat.Set
		config, err = stat.Read(ctx, c, "config", stat.EvictionPolicy)
		w.OutOfMemory = !config.HasFullEviction()
	}
	if err != nil {
		return w, err
	}
	if stats[stat.WarmupThread] == "" {
		return w, missingStat("warmup", nil, stat.WarmupThread)
	}
	return w, nil
}

// SetQuota changes the memory quota of the selected bucket, in bytes. The change lasts until the
// bucket is created again. Engines free memory before a lower quota takes effect.
func (c *Client) SetQuota(ctx context.Context, bytes int64) error {
	return c.SetParam(ctx, "max_size", strconv.FormatInt(bytes, 10))
}

// SetParam changes a parameter of the selected bucket until the bucket is created again. The key
// must be in the engine's category "flush", as most are.
func (c *Client) SetParam(ctx context.Context, key, value string) error {
	const flush = 1 // the category of the setting
	_, err := c.request(ctx, &mcbp.Packet{
		Opcode: mcbp.OpSetParam, Extras: binary.BigEndian.AppendUint32(nil, flush), Key: []byte(key), Value: []byte(value),
	})
	return err
}

// DeleteBucket deletes a bucket and waits until it is gone. Writes that are not on disk yet are
// lost, and connections that have selected the bucket are closed. Engines leave the bucket's files
// on disk; to remove the files too, delete the vbuckets first. If there is no such bucket, the
// error is a [StatusError] with mcbp.StatusKeyNotFound.
func (c *Client) DeleteBucket(ctx context.Context, name string) error {
	return c.deleteBucket(ctx, name, true)
}

// CloseBucket is like [Client.DeleteBucket], but the engine first writes everything to disk. If a
// persistent bucket is created again, it has all its vbuckets and documents, as after a clean
// restart.
func (c *Client) CloseBucket(ctx context.Context, name string) error {
	return c.deleteBucket(ctx, name, false)
}

func (c *Client) deleteBucket(ctx context.Context, name string, force bool) error {
	p := &mcbp.Packet{Opcode: mcbp.OpDeleteBucket, Key: []byte(name), Value: fmt.Appendf(nil, `{"force":%t}`, force)}
	_, err := c.request(ctx, p)
	if errors.Is(err, mcbp.StatusInvalid) { // engines 7.2 know only the older form
		p.Value = fmt.Appendf(nil, "force=%t", force)
		_, err = c.request(ctx, p)
	}
	return err
}

// EnableTraffic opens the selected bucket to client traffic. During warm-up it fails with a
// [StatusError] with mcbp.StatusTemporaryFailure.
func (c *Client) EnableTraffic(ctx context.Context) error {
	_, err := c.request(ctx, &mcbp.Packet{Opcode: mcbp.OpEnableTraffic})
	return err
}

// DisableTraffic makes the selected bucket refuse to store values, with
// mcbp.StatusTemporaryFailure, until traffic is enabled again. Durable writes that were accepted
// before still commit, and replication continues. Clients can still read, touch and delete, and
// documents still expire.
func (c *Client) DisableTraffic(ctx context.Context) error {
	_, err := c.request(ctx, &mcbp.Packet{Opcode: mcbp.OpDisableTraffic})
	return err
}

// SetClusterConfig gives the node a bucket's cluster map, as JSON, for its clients. Nodes do not
// compare revisions, so the caller must make sure that (epoch, rev) only grows.
func (c *Client) SetClusterConfig(ctx context.Context, bucket string, epoch, rev int64, config []byte) error {
	extras := binary.BigEndian.AppendUint64(nil, uint64(epoch))
	extras = binary.BigEndian.AppendUint64(extras, uint64(rev))
	_, err := c.request(ctx, &mcbp.Packet{
		Opcode: mcbp.OpSetClusterConfig, Datatype: mcbp.DatatypeJSON, Key: []byte(bucket), Extras: extras, Value: config,
	})
	return err
}

// ClusterConfig returns the cluster map that was last set on the node.
func (c *Client) ClusterConfig(ctx context.Context) ([]byte, error) {
	return c.NewerClusterConfig(ctx, 0, 0)
}

// NewerClusterConfig is like [Client.ClusterConfig], but returns nothing unless the configuration
// is newer than the given epoch and revision. A revision of 0 accepts any.
func (c *Client) NewerClusterConfig(ctx context.Context, epoch, rev int64) ([]byte, error) {
	request := &mcbp.Packet{Opcode: mcbp.OpGetClusterConfig}
	if rev > 0 {
		request.Extras = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, uint64(epoch)), uint64(rev))
	}
	f, err := c.request(ctx, request)
	if err != nil {
		return nil, err
	}
	return f.Value(), nil
}

// SetVBucket sets the state of a vbucket, and creates it if necessary. topology is one chain of
// node names, active first, or two during a move; "" stands for an undefined member. Pass nil for
// every state but active.
//
// A vbucket that becomes active gets a new entry in its failover log. A change of state may end
// streams from and to the vbucket.
func (c *Client) SetVBucket(ctx context.Context, vb uint16, state mcbp.VBucketState, topology [][]string) error {
	p := &mcbp.Packet{Opcode: mcbp.OpSetVBucket, VBucket: vb, Extras: []byte{byte(state)}}
	if topology != nil {
		value, err := encodeTopology(topology)
		if err != nil {
			return err
		}
		p.Value, p.Datatype = value, mcbp.DatatypeJSON
	}
	_, err := c.request(ctx, p)
	return err
}

func encodeTopology(topology [][]string) ([]byte, error) {
	chains := make([][]*string, len(topology))
	for i, chain := range topology {
		chains[i] = make([]*string, len(chain))
		for j := range chain {
			if chain[j] != "" {
				chains[i][j] = &chain[j]
			}
		}
	}
	return json.Marshal(map[string]any{"topology": chains})
}

// VBucketState returns the state of a vbucket, or mcbp.VBucketMissing if the node does not have it.
// An unknown state is a [ProtocolError].
func (c *Client) VBucketState(ctx context.Context, vb uint16) (mcbp.VBucketState, error) {
	f, err := c.request(ctx, &mcbp.Packet{Opcode: mcbp.OpGetVBucket, VBucket: vb})
	switch {
	case errors.Is(err, mcbp.StatusNotMyVBucket):
		return mcbp.VBucketMissing, nil
	case err != nil:
		return mcbp.VBucketMissing, err
	case len(f.Value()) != 4:
		return mcbp.VBucketMissing, &ProtocolError{Answer: f.String(), Why: "wrong length of a vbucket state"}
	}
	state := binary.BigEndian.Uint32(f.Value())
	if state < uint32(mcbp.VBucketActive) || state > uint32(mcbp.VBucketDead) {
		return mcbp.VBucketMissing, &ProtocolError{Answer: f.String(), Why: fmt.Sprintf("unknown vbucket state %d", state)}
	}
	return mcbp.VBucketState(state), nil
}

// DeleteVBucket deletes a vbucket. It succeeds if the vbucket is already missing. The node answers
// before the files are gone.
func (c *Client) DeleteVBucket(ctx context.Context, vb uint16) error {
	_, err := c.request(ctx, &mcbp.Packet{Opcode: mcbp.OpDelVBucket, VBucket: vb})
	if errors.Is(err, mcbp.StatusNotMyVBucket) {
		return nil
	}
	return err
}

// SeqnoPersistence waits until everything up to seqno is on the node's disk. If the node times out
// first, the error is a [StatusError] with mcbp.StatusTemporaryFailure, and the caller should
// retry.
func (c *Client) SeqnoPersistence(ctx context.Context, vb uint16, seqno uint64) error {
	_, err := c.request(ctx, &mcbp.Packet{
		Opcode: mcbp.OpSeqnoPersistence, VBucket: vb, Extras: binary.BigEndian.AppendUint64(nil, seqno),
	})
	return err
}

// FailoverEntry is one branch of a vbucket's history: the changes from Seqno on were
// written under UUID.
type FailoverEntry = mcbp.FailoverEntry

// FailoverLog returns a vbucket's failover log, newest entry first.
func (c *Client) FailoverLog(ctx context.Context, vb uint16) ([]FailoverEntry, error) {
	f, err := c.request(ctx, &mcbp.Packet{Opcode: mcbp.OpGetFailoverLog, VBucket: vb})
	if errors.Is(err, mcbp.StatusNoAccess) { // the command needs the privilege Read
		return c.failoverLogFromStats(ctx, vb)
	}
	if err != nil {
		return nil, err
	}
	log, err := mcbp.ParseFailoverLog(f.Value())
	if err != nil {
		return nil, &ProtocolError{Answer: f.String(), Why: err.Error()}
	}
	return log, nil
}

func (c *Client) failoverLogFromStats(ctx context.Context, vb uint16) (log []FailoverEntry, err error) {
	numbers := map[string]uint64{}
	err = c.vbStats(ctx, fmt.Sprint("failovers ", vb), vb, func(_ uint16, name, value string) (err error) {
		if strings.HasSuffix(name, ":id") || strings.HasSuffix(name, ":seq") {
			numbers[name], err = strconv.ParseUint(value, 10, 64)
		}
		return err
	})
	for i := range len(numbers) / 2 {
		log = append(log, FailoverEntry{UUID: numbers[fmt.Sprint(i, ":id")], Seqno: numbers[fmt.Sprint(i, ":seq")]})
	}
	return log, err
}

// AllVBSeqnos returns the high seqno of every active, replica or pending vbucket of the node. It
// does not use GET_ALL_VB_SEQNOS, because that command covers only the default collection unless
// the connection has enabled collections.
func (c *Client) AllVBSeqnos(ctx context.Context) (map[uint16]uint64, error) {
	infos, err := c.vbucketInfos(ctx, "vbucket-durability-state", 0)
	if err != nil {
		return nil, err
	}
	seqnos := make(map[uint16]uint64, len(infos))
	for vb, info := range infos {
		if info.State != mcbp.VBucketDead {
			seqnos[vb] = info.HighSeqno
		}
	}
	return seqnos, nil
}

// Item is a document.
type Item struct {
	Value []byte
	CAS   uint64
	Flags uint32
}

// MutationToken identifies a write: its place in the vbucket's history, and the document's new CAS.
// Seqno and UUID are 0 if the node does not send them.
type MutationToken struct {
	UUID, Seqno uint64
	CAS         uint64
}

// Get reads a document. If there is none, the error is a [StatusError] with mcbp.StatusKeyNotFound.
func (c *Client) Get(ctx context.Context, vb uint16, key string) (Item, error) {
	f, err := c.request(ctx, &mcbp.Packet{Opcode: mcbp.OpGet, VBucket: vb, Key: []byte(key)})
	if err != nil {
		return Item{}, err
	}
	item := Item{Value: f.Value(), CAS: f.CAS()}
	if extras := f.Extras(); len(extras) >= 4 {
		item.Flags = binary.BigEndian.Uint32(extras)
	}
	return item, nil
}

// Set writes a document. If cas is not 0 and the document's CAS is different, the error is a
// [StatusError] with mcbp.StatusKeyExists. expiry is in seconds from now, or a Unix time; 0 means
// never.
func (c *Client) Set(
	ctx context.Context, vb uint16, key string, value []byte, cas uint64, flags, expiry uint32,
) (MutationToken, error) {
	return c.mutate(ctx, &mcbp.Packet{
		Opcode: mcbp.OpSet, VBucket: vb, Key: []byte(key), Value: value, CAS: cas, Extras: storeExtras(flags, expiry),
	})
}

// SetDurably is like [Client.Set], but waits until a majority of the copies have the
// document in memory.
func (c *Client) SetDurably(
	ctx context.Context, vb uint16, key string, value []byte, cas uint64, flags, expiry uint32,
) (MutationToken, error) {
	return c.mutate(ctx, &mcbp.Packet{
		Magic: mcbp.MagicFramingRequest, FramingExtras: mcbp.Durability{Level: mcbp.DurabilityMajority}.AppendInfo(nil),
		Opcode: mcbp.OpSet, VBucket: vb, Key: []byte(key), Value: value, CAS: cas, Extras: storeExtras(flags, expiry),
	})
}

// Add writes a document that must not exist; if it does, the error is a [StatusError] with
// mcbp.StatusKeyExists.
func (c *Client) Add(
	ctx context.Context, vb uint16, key string, value []byte, flags, expiry uint32,
) (MutationToken, error) {
	return c.mutate(ctx, &mcbp.Packet{
		Opcode: mcbp.OpAdd, VBucket: vb, Key: []byte(key), Value: value, Extras: storeExtras(flags, expiry),
	})
}

// Replace is [Client.Set] for a document that must exist; if it does not, the error is a
// [StatusError] with mcbp.StatusKeyNotFound.
func (c *Client) Replace(
	ctx context.Context, vb uint16, key string, value []byte, cas uint64, flags, expiry uint32,
) (MutationToken, error) {
	return c.mutate(ctx, &mcbp.Packet{
		Opcode: mcbp.OpReplace, VBucket: vb, Key: []byte(key), Value: value, CAS: cas, Extras: storeExtras(flags, expiry),
	})
}

// Delete deletes a document; cas works as in [Client.Set]. If there is none, the error is a
// [StatusError] with mcbp.StatusKeyNotFound.
func (c *Client) Delete(ctx context.Context, vb uint16, key string, cas uint64) (MutationToken, error) {
	return c.mutate(ctx, &mcbp.Packet{Opcode: mcbp.OpDelete, VBucket: vb, Key: []byte(key), CAS: cas})
}

func (c *Client) mutate(ctx context.Context, p *mcbp.Packet) (MutationToken, error) {
	f, err := c.request(ctx, p)
	if err != nil {
		return MutationToken{}, err
	}
	token := MutationToken{CAS: f.CAS()}
	if extras := f.Extras(); len(extras) >= 16 {
		token.UUID = binary.BigEndian.Uint64(extras)
		token.Seqno = binary.BigEndian.Uint64(extras[8:])
	}
	return token, nil
}

func storeExtras(flags, expiry uint32) []byte {
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(make([]byte, 0, 8), flags), expiry)
}

// Manifest lists the scopes and collections of a bucket. A higher UID is newer.
type Manifest struct {
	UID  uint64
	Text []byte
}

// Manifest returns the manifest that this node has for the selected bucket.
func (c *Client) Manifest(ctx context.Context) (Manifest, error) {
	f, err := c.request(ctx, &mcbp.Packet{Opcode: mcbp.OpCollectionsManifest})
	if err != nil {
		return Manifest{}, err
	}
	m, err := ParseManifest(f.Value())
	if err != nil {
		return m, &ProtocolError{Answer: f.String(), Why: fmt.Sprintf("not a manifest: %v", err)}
	}
	return m, nil
}

// ParseManifest reads the UID from a manifest's JSON, and returns a Manifest with that UID and the
// unchanged text.
func ParseManifest(text []byte) (m Manifest, err error) {
	var parsed struct {
		UID string `json:"uid"`
	}
	m.Text = text
	if err = json.Unmarshal(text, &parsed); err == nil {
		m.UID, err = strconv.ParseUint(parsed.UID, 16, 64)
	}
	return m, err
}

// SetManifest sends the node a manifest. If the node has a newer one, it refuses with
// mcbp.StatusManifestAhead.
func (c *Client) SetManifest(ctx context.Context, m Manifest) error {
	_, err := c.request(ctx, &mcbp.Packet{Opcode: mcbp.OpSetManifest, Value: m.Text})
	if err != nil || !bytes.Contains(m.Text, []byte(`"`+systemScope+`"`)) {
		return err
	}
	_, err = c.request(ctx, &mcbp.Packet{Opcode: mcbp.OpGetScopeID, Value: []byte(systemScope)})
	return lacksSystemScope(err)
}

// systemScope is the scope whose collections an engine silently leaves out of a stream if the user
// lacks the privilege SystemCollectionLookup. No request shows that the privilege is missing until
// the bucket has this scope.
const systemScope = "_system"

// lacksSystemScope takes the result of asking for the ID of [systemScope]. It ignores any refusal
// except that for a missing privilege.
func lacksSystemScope(err error) error {
	switch {
	case errors.Is(err, mcbp.StatusNoAccess):
		return &StatusError{Op: mcbp.OpGetScopeID, Status: mcbp.StatusNoAccess, Privilege: "SystemCollectionLookup"}
	case errors.As(err, new(*StatusError)):
		return nil
	}
	return err
}

// FileSize is the size of a vbucket's file, and how much of it is live data, in bytes.
type FileSize struct{ File, Data uint64 }

// VBucketFiles returns the file sizes of the selected bucket's vbuckets, for deciding which files
// to compact. The map is empty if the storage backend compacts on its own or has no files. The node
// opens every file to answer.
func (c *Client) VBucketFiles(ctx context.Context) (map[uint16]FileSize, error) {
	config, err := stat.Read(ctx, c, "config", stat.Backend)
	if err != nil || !config.IsCouchstore() {
		return nil, err
	}
	files := map[uint16]FileSize{}
	err = c.vbStats(ctx, "diskinfo detail", 0, func(vb uint16, name, value string) (err error) {
		size := files[vb]
		switch name {
		case "file_size":
			size.File, err = parseNumber(value)
		case "data_size":
			size.Data, err = parseNumber(value)
		default:
			return nil
		}
		files[vb] = size
		return err
	})
	if errors.Is(err, mcbp.StatusKeyNotFound) { // the bucket has no files
		return nil, nil
	}
	return files, err
}

// FileSize returns the size of one vbucket's file, in bytes.
func (c *Client) FileSize(ctx context.Context, vb uint16) (size uint64, err error) {
	group := "vbucket-details " + strconv.Itoa(int(vb))
	err = c.vbStats(ctx, group, vb, func(of uint16, name, value string) (err error) {
		if of == vb && name == "db_file_size" {
			size, err = parseNumber(value)
		}
		return err
	})
	return size, err
}

// Compact makes the node rewrite a vbucket's file with its live data only. Tombstones of documents
// deleted before purge are dropped. The node answers only when the compaction is done, and other
// answers on this connection wait until then.
func (c *Client) Compact(ctx context.Context, vb uint16, purge time.Time) error {
	extras := binary.BigEndian.AppendUint64(nil, uint64(max(purge.Unix(), 0)))
	extras = append(extras, make([]byte, 8+2)...) // no limit by seqno; keep younger tombstones
	extras = binary.BigEndian.AppendUint16(extras, vb)
	_, err := c.request(ctx, &mcbp.Packet{Opcode: mcbp.OpCompactDB, VBucket: vb, Extras: append(extras, make([]byte, 4)...)})
	return err
}
