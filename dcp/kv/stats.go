package kv

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Stats reads a stat group and calls fn for each entry, in the node's order and in the calling
// goroutine. If fn cannot keep up with the node, the call fails with [ErrBacklog]; other calls are
// not held up.
func (c *Client) Stats(ctx context.Context, group string, fn func(key, value string)) error {
	return c.stats(ctx, &mcbp.Packet{Opcode: mcbp.OpStat, Key: []byte(group)}, func(key, value string) error {
		fn(strings.Clone(key), strings.Clone(value))
		return nil
	})
}

// stats sends the STAT request p and calls fn for each entry. It stops at the first error from fn,
// and drops the remaining answers. Keys and values are substrings of a large string, so fn should
// not retain them.
func (c *Client) stats(ctx context.Context, p *mcbp.Packet, fn func(key, value string) error) error {
	call, err := c.begin(ctx, []mcbp.Packet{*p}, true)
	if err != nil {
		return fmt.Errorf("%v %q: %w", p.Opcode, p.Key, err)
	}
	for {
		answers, err := c.wait(ctx, call)
		if err != nil {
			return fmt.Errorf("%v %q: %w", p.Opcode, p.Key, err)
		}
		for _, f := range answers {
			switch {
			case f.Status() != mcbp.StatusSuccess:
				return c.statusError(p, f)
			case f.KeyLen() == 0:
				return nil
			}
			if err := eachStat(f, fn); err != nil {
				c.abandon(call)
				return fmt.Errorf("%v %q: %w", p.Opcode, p.Key, err)
			}
		}
	}
}

// eachStat calls fn with the key and value of each frame in frames, which must consist
// of complete frames.
func eachStat(frames []byte, fn func(key, value string) error) error {
	text := string(frames)
	for start := 0; start < len(frames); {
		end := start + mcbp.HeaderLen + int(mcbp.Frame(frames[start:]).BodyLen())
		f := mcbp.Frame(frames[start:end])
		value := end - len(f.Value())
		if err := fn(text[value-f.KeyLen():value], text[value:end]); err != nil {
			return err
		}
		start = end
	}
	return nil
}

// vbStats reads a stat group, and calls fn for each key of the form vb_N:name or vb_N (for which
// name is empty). It skips other keys.
func (c *Client) vbStats(ctx context.Context, group string, vb uint16, fn func(vb uint16, name, value string) error) error {
	p := &mcbp.Packet{Opcode: mcbp.OpStat, Key: []byte(group), VBucket: vb}
	return c.stats(ctx, p, func(key, value string) error {
		vb, name, ok := stat.CutVBucket(key)
		if !ok {
			return nil
		}
		if err := fn(vb, name, value); err != nil {
			return fmt.Errorf("%s=%q: %w", key, value, err)
		}
		return nil
	})
}

// VBucketInfo describes one copy of a vbucket.
type VBucketInfo struct {
	State mcbp.VBucketState
	// Topology is the vbucket's replication topology, or nil if it has none. SET_VBUCKET sets it,
	// and a takeover clears it. It consists of one or two chains of node names. An empty name is a
	// position with no node assigned.
	Topology [][]string
	// HighSeqno is the newest seqno received.
	HighSeqno uint64
	// SnapshotEnd is the end seqno of a partly received snapshot, or 0 if there is none. Only
	// [Client.VBucketStates] sets it. A copy with a partial snapshot may lack documents that a
	// complete copy has, even if the complete copy has a lower HighSeqno.
	SnapshotEnd uint64
	// CompleteSeqno is the seqno up to which the copy is known to have every change. It normally
	// equals HighSeqno. It may be lower if the copy has received only part of a snapshot (see
	// SnapshotEnd), or if a new snapshot began to arrive while the engine was collecting the
	// statistics. Only [Client.VBucketStates] sets it.
	CompleteSeqno     uint64
	PersistedSeqno    uint64
	HighPreparedSeqno uint64
	// HighCompletedSeqno is the seqno of the newest durable write that was committed or aborted.
	// Only [Client.VBucketStates] sets it.
	HighCompletedSeqno uint64
	// VisibleSeqno is the seqno of the newest change that clients can read, or 0 if the engine does
	// not report it. Any later changes are durable writes that are uncommitted or aborted. Only
	// [Client.VBucketStates] sets it.
	VisibleSeqno uint64
	UUID         uint64
	NumItems     uint64
	// Newest is the time of the newest change, derived from its CAS, or zero if there is no change.
	// [Client.VBuckets] and [Client.VBucketDetails] set it.
	Newest time.Time
	// MemoryBytes and DiskBytes are the current size of the documents in memory and on disk, or 0
	// if the engine does not report it. [Client.VBuckets] and [Client.VBucketDetails] set them.
	MemoryBytes, DiskBytes uint64
	// FileBytes is the size of the copy's file, and NonResident the number of documents that are
	// only on disk. [Client.VBuckets] and [Client.VBucketDetails] set them.
	FileBytes, NonResident uint64 `json:",omitempty"`
}

// VBuckets describes every vbucket of the selected bucket on this node. The engine opens every data
// file for that, so for frequent use prefer [Client.VBucketStates], and [Client.VBucketDetails] for
// individual vbuckets.
func (c *Client) VBuckets(ctx context.Context) (map[uint16]VBucketInfo, error) {
	return c.vbucketInfos(ctx, "vbucket-details", 0)
}

// VBucketStates is like [Client.VBuckets], but leaves out NumItems and the sizes. That makes it
// cheap, because the node answers from memory. It sends two requests, and data may arrive between
// them, so a busy copy can wrongly appear to have a partial snapshot.
func (c *Client) VBucketStates(ctx context.Context) (map[uint16]VBucketInfo, error) {
	read, err := c.readCopies(ctx, "vbucket-durability-state", 0)
	if err != nil {
		return nil, err
	}
	err = c.vbStats(ctx, "vbucket-seqno", 0, func(vb uint16, name, value string) (err error) {
		info := read.find(vb)
		if info == nil {
			return nil // created since the first request
		}
		switch name {
		case "high_seqno":
			info.SnapshotEnd, err = parseNumber(value)
		case "abs_high_seqno":
			info.HighSeqno, err = parseNumber(value) // newer than that of the first request
		case "last_persisted_seqno":
			info.PersistedSeqno, err = parseNumber(value)
		case "last_persisted_snap_start":
			info.onDisk.start, err = parseNumber(value)
		case "last_persisted_snap_end":
			info.onDisk.end, err = parseNumber(value)
		case "high_completed_seqno":
			info.HighCompletedSeqno, err = parseNumber(value)
		case "max_visible_seqno":
			info.VisibleSeqno, err = parseNumber(value)
		case "uuid":
			info.UUID, err = parseNumber(value)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	for _, info := range read.all {
		switch {
		case info.State == mcbp.VBucketReplica && info.SnapshotEnd > 0 && info.SnapshotEnd < info.HighSeqno:
			// SnapshotEnd is below HighSeqno, so a new snapshot must have begun after the engine
			// read the former and before it read the latter. The replica is only known to be
			// complete up to the old SnapshotEnd.
			info.SnapshotEnd, info.CompleteSeqno = 0, info.SnapshotEnd
		case info.State == mcbp.VBucketActive || info.SnapshotEnd <= info.HighSeqno:
			info.SnapshotEnd, info.CompleteSeqno = 0, info.HighSeqno
		default:
			info.CompleteSeqno = min(info.HighSeqno, max(info.onDisk.complete(info.PersistedSeqno), info.HighPreparedSeqno))
		}
	}
	return read.infos(), nil
}

// persistedSnapshot is the seqno range of the DCP snapshot that a copy last wrote to disk, in whole
// or in part.
//
// Engines don't report where a copy's last complete snapshot ended. [persistedSnapshot.complete]
// derives a lower bound from this range.
type persistedSnapshot struct{ start, end uint64 }

// complete returns the seqno up to which the copy on disk has every change, given the highest seqno
// on disk. That is the snapshot's end if all of the snapshot has been written, and otherwise its
// start.
func (s persistedSnapshot) complete(persisted uint64) uint64 {
	if persisted == s.end {
		return s.end
	}
	return s.start
}

// VBucketDetails describes one vbucket. If the node does not have it, the error is a [StatusError]
// with mcbp.StatusNotMyVBucket.
func (c *Client) VBucketDetails(ctx context.Context, vb uint16) (VBucketInfo, error) {
	group := "vbucket-details " + strconv.Itoa(int(vb))
	infos, err := c.vbucketInfos(ctx, group, vb)
	if err != nil {
		return VBucketInfo{}, err
	}
	info, ok := infos[vb]
	if !ok {
		return info, missingStat(group, nil, "anything")
	}
	return info, nil
}

func (c *Client) vbucketInfos(ctx context.Context, group string, vb uint16) (map[uint16]VBucketInfo, error) {
	read, err := c.readCopies(ctx, group, vb)
	if err != nil {
		return nil, err
	}
	return read.infos(), nil
}

// copyStats collects the statistics of vbucket copies. Engines send all statistics of a copy
// consecutively, so each copy is looked up only once.
type copyStats struct {
	all  map[uint16]*copyStat
	last *copyStat
}

type copyStat struct {
	VBucketInfo
	vb     uint16
	onDisk persistedSnapshot
}

// find returns the statistics of vb, or nil if vb is unknown.
func (s *copyStats) find(vb uint16) *copyStat {
	if s.last == nil || s.last.vb != vb {
		s.last = s.all[vb]
	}
	return s.last
}

func (s *copyStats) infos() map[uint16]VBucketInfo {
	infos := make(map[uint16]VBucketInfo, len(s.all))
	for vb, stat := range s.all {
		infos[vb] = stat.VBucketInfo
	}
	return infos
}

func (c *Client) readCopies(ctx context.Context, group string, vb uint16) (*copyStats, error) {
	read := &copyStats{all: map[uint16]*copyStat{}}
	topologies := map[string][][]string{} // many copies have the same one
	err := c.vbStats(ctx, group, vb, func(vb uint16, name, value string) (err error) {
		info := read.find(vb)
		if info == nil {
			info = &copyStat{vb: vb}
			read.all[vb] = info
		}
		switch name {
		case "", "state":
			info.State, err = mcbp.ParseVBucketState(value)
		case "topology":
			if topologies[value] == nil {
				topologies[value], err = parseTopology(value)
			}
			info.Topology = slices.Clone(topologies[value])
			for i, chain := range info.Topology {
				info.Topology[i] = slices.Clone(chain)
			}
		case "high_seqno":
			info.HighSeqno, err = parseNumber(value)
		case "persistence_seqno":
			info.PersistedSeqno, err = parseNumber(value)
		case "high_prepared_seqno":
			info.HighPreparedSeqno, err = parseNumber(value)
		case "uuid":
			info.UUID, err = parseNumber(value)
		case "max_cas":
			var cas uint64
			if cas, err = parseNumber(value); cas > 0 {
				info.Newest = time.Unix(0, int64(cas))
			}
		case "num_items":
			info.NumItems, err = parseNumber(value)
		case "ht_item_memory":
			info.MemoryBytes, err = parseNumber(value)
		case "db_data_size":
			info.DiskBytes, err = parseNumber(value)
		case "db_file_size":
			info.FileBytes, err = parseNumber(value)
		case "num_non_resident":
			info.NonResident, err = parseNumber(value)
		}
		return err
	})
	return read, err
}

// SeqnoInfo is the progress of one copy of a vbucket. High is the newest seqno received, which may
// be in the middle of a snapshot.
type SeqnoInfo struct {
	High, Persisted, HighPrepared uint64
	UUID                          uint64
	// SnapshotEnd is the end of a partly received snapshot; otherwise 0.
	SnapshotEnd uint64
	// HighCompleted is the newest durable write that was committed or aborted.
	HighCompleted uint64
}

// VBucketSeqno returns the progress of one vbucket. If it is dead or not on the node, the error is
// a [StatusError] with mcbp.StatusNotMyVBucket. If the answer lacks High or Persisted, the error is
// a [ProtocolError].
func (c *Client) VBucketSeqno(ctx context.Context, vb uint16) (SeqnoInfo, error) {
	var info SeqnoInfo
	numbers := map[string]*uint64{
		"high_seqno": &info.SnapshotEnd, "abs_high_seqno": &info.High, "last_persisted_seqno": &info.Persisted,
		"high_prepared_seqno": &info.HighPrepared, "high_completed_seqno": &info.HighCompleted, "uuid": &info.UUID,
	}
	group, reported := "vbucket-seqno "+strconv.Itoa(int(vb)), map[string]bool{}
	err := c.vbStats(ctx, group, vb, func(of uint16, name, value string) (err error) {
		if of != vb {
			return nil
		}
		reported[name] = true
		if number, ok := numbers[name]; ok {
			*number, err = parseNumber(value)
		}
		return err
	})
	if err != nil {
		return info, err
	}
	if err := missingStat(group, reported, "high_seqno", "last_persisted_seqno"); err != nil {
		return info, err
	}
	if !reported["abs_high_seqno"] {
		info.High, err = c.receivedSeqno(ctx, vb)
	}
	if info.SnapshotEnd <= info.High {
		info.SnapshotEnd = 0
	}
	return info, err
}

// receivedSeqno returns the highest seqno that a vbucket has received. It is the fallback for
// engines whose seqno statistics lack abs_high_seqno. The high_seqno in those statistics is no
// substitute, because it is the end of the current snapshot, which may not have arrived yet.
func (c *Client) receivedSeqno(ctx context.Context, vb uint16) (uint64, error) {
	group := "vbucket-durability-state " + strconv.Itoa(int(vb))
	infos, err := c.vbucketInfos(ctx, group, vb)
	if err != nil {
		return 0, err
	}
	if _, ok := infos[vb]; !ok {
		return 0, missingStat(group, nil, "high_seqno")
	}
	return infos[vb].HighSeqno, nil
}

// missingStat returns an error if any of the named statistics was not reported, so that a missing
// value is not mistaken for 0.
func missingStat(group string, reported map[string]bool, names ...string) error {
	for _, name := range names {
		if !reported[name] {
			return &ProtocolError{Answer: fmt.Sprintf("%v %q", mcbp.OpStat, group), Why: "the answer lacks " + name}
		}
	}
	return nil
}

// Estimate says how many items of a vbucket a DCP connection still has to send.
type Estimate struct {
	// Status is the state of the stream, as the node names it. Items is only meaningful while
	// Status shows a live stream, because the node also reports 0 items for a connection or stream
	// that does not exist.
	Status string
	Items  uint64
}

// TakeoverEstimate asks the producer how many items of vb the DCP connection named conn still has
// to send. If the node does not have the vbucket, the error is a [StatusError] with
// mcbp.StatusNotMyVBucket. If the answer lacks the item count or the status, the error is a
// [ProtocolError].
func (c *Client) TakeoverEstimate(ctx context.Context, vb uint16, conn string) (Estimate, error) {
	var e Estimate
	group, reported := fmt.Sprintf("dcp-vbtakeover %d %s", vb, conn), map[string]bool{}
	p := &mcbp.Packet{Opcode: mcbp.OpStat, Key: []byte(group), VBucket: vb}
	err := c.stats(ctx, p, func(key, value string) (err error) {
		reported[key] = true
		switch key {
		case "status":
			e.Status = value
		case "estimate":
			e.Items, err = parseNumber(value)
		}
		return err
	})
	if err != nil {
		return e, err
	}
	return e, missingStat(group, reported, "status", "estimate")
}

// DCPConnection is a DCP connection on a node.
type DCPConnection struct {
	Name string
	// Type is the node's role: "consumer" or "producer".
	Type string
}

// DCPConnections lists the node's DCP connections for the selected bucket. Two with the same name
// appear as one: the node reports both under the same keys while it closes the older one.
func (c *Client) DCPConnections(ctx context.Context) ([]DCPConnection, error) {
	var list []DCPConnection
	err := c.Stats(ctx, "dcp", func(key, value string) {
		name, ok := strings.CutPrefix(key, "eq_dcpq:")
		if !ok {
			return
		}
		connection := DCPConnection{Name: name, Type: value}
		if connection.Name, ok = strings.CutSuffix(name, ":type"); ok && !slices.Contains(list, connection) {
			list = append(list, connection)
		}
	})
	if err != nil {
		return nil, err
	}
	return list, nil
}

// DCPTakeovers returns the vbuckets of the selected bucket that this node is handing over to other
// nodes, keyed by the name of the DCP connection.
//
// Connections that the node is closing are left out. However, if an open connection has the same
// name as a closing one, the result includes the takeovers of both, because the node's statistics
// don't distinguish them.
func (c *Client) DCPTakeovers(ctx context.Context) (map[string][]uint16, error) {
	open, takeovers := map[string]bool{}, map[string][]uint16{}
	var unreadable error
	err := c.Stats(ctx, "dcp", func(key, value string) {
		key, ok := strings.CutPrefix(key, "eq_dcpq:")
		if !ok {
			return
		}
		if name, ok := strings.CutSuffix(key, ":pending_disconnect"); ok {
			open[name] = open[name] || value == "false"
			return
		}
		stream, ok := strings.CutSuffix(key, "_flags")
		name, number, isStream := strings.CutLast(stream, ":stream_")
		if !ok || !isStream {
			return
		}
		vb, err := strconv.ParseUint(number, 10, 16)
		flags, malformed := strconv.ParseUint(value, 10, 32)
		switch {
		case err != nil: // a statistic that we do not know
		case malformed != nil:
			unreadable = &ProtocolError{Answer: fmt.Sprintf("%s is %q", key, value), Why: "not a number"}
		case uint32(flags)&mcbp.StreamFlagTakeover != 0:
			takeovers[name] = append(takeovers[name], uint16(vb))
		}
	})
	maps.DeleteFunc(takeovers, func(name string, _ []uint16) bool { return !open[name] })
	return takeovers, errors.Join(err, unreadable)
}

func parseNumber(s string) (uint64, error) { return strconv.ParseUint(s, 10, 64) }

func parseTopology(s string) ([][]string, error) {
	if s == "" || s == "null" { // replicas report "null"
		return nil, nil
	}
	var chains [][]string // null leaves a member empty
	if err := json.Unmarshal([]byte(s), &chains); err != nil {
		return nil, err
	}
	return chains, nil
}

// DCPLastReceived returns a value for each DCP connection on which the node is the producer of the
// selected bucket, by the connection's name. The value changes whenever the consumer sends
// something, for example its answer to a NOOP.
func (c *Client) DCPLastReceived(ctx context.Context) (map[string]string, error) {
	received := map[string]string{}
	request := &mcbp.Packet{Opcode: mcbp.OpStat, Key: []byte("dcp"), Datatype: mcbp.DatatypeJSON, Value: []byte(`{"stream_format":"skip"}`)}
	err := c.stats(ctx, request, func(key, value string) error {
		if name, ok := strings.CutSuffix(strings.TrimPrefix(key, "eq_dcpq:"), ":last_receive_time"); ok {
			received[strings.Clone(name)] = strings.Clone(value)
		}
		return nil
	})
	return received, err
}
