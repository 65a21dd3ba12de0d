package enginecmd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/stall"
	"github.com/shearpin/shearpin/rebalance/internal/util/hoststat"
)

// ReadStats asks for a group of statistics.
type ReadStats struct {
	Group string `json:"group,omitempty"`
	// If Only isn't empty, the answer is limited to the statistics that it lists.
	Only []string `json:"only,omitempty"`
}

// Stat is one statistic: its name and its value.
type Stat [2]string

// Do implements [Command].
func (c ReadStats) Do(ctx context.Context, at Engine) (all []Stat, err error) {
	err = at.Stats(ctx, c.Group, func(key, value string) {
		if len(c.Only) == 0 || slices.Contains(c.Only, key) {
			all = append(all, Stat{key, value})
		}
	})
	return all, err
}

// Counters returns a function that reads the wanted statistics of a group, and encodes them as a
// string that changes whenever they change. It is for [stall.Limit.Run].
func Counters(send Send, node, bucket, group string, wanted func(name string) bool) func(context.Context) (string, error) {
	return func(ctx context.Context) (string, error) {
		all, err := Ask(ctx, send, countersLimit, node, bucket, ReadStats{Group: group})
		return fmt.Sprint(slices.DeleteFunc(all, func(s Stat) bool { return !wanted(s[0]) })), err
	}
}

// countersLimit is the timeout for one poll of the statistics that show an operation's progress.
// Without it, one lost reply would block all further polls, and the operation would seem to have
// stalled.
const countersLimit = 2 * stall.Interval

// CountLogins asks how many connections are logged in as each of these users. It is sent without a
// bucket.
type CountLogins struct {
	Users []string `json:"users"`
}

// Do implements [Command].
func (c CountLogins) Do(ctx context.Context, at Engine) (map[string]int, error) {
	counts := map[string]int{}
	var malformed error
	err := at.Stats(ctx, "connections", func(_, value string) {
		var connection struct{ User struct{ Name string } }
		malformed = cmp.Or(malformed, json.Unmarshal([]byte(value), &connection))
		// Engines put these tags around the data of users.
		if name := strings.TrimSuffix(strings.TrimPrefix(connection.User.Name, "<ud>"), "</ud>"); slices.Contains(c.Users, name) {
			counts[name]++
		}
	})
	return counts, cmp.Or(err, malformed)
}

// ReadCopies asks for all copies of the bucket, by vbucket. With Items, the engine also counts
// documents and bytes, for which it opens every copy's file.
type ReadCopies struct {
	Items bool `json:"items,omitempty"`
}

// Do implements [Command].
func (c ReadCopies) Do(ctx context.Context, at Engine) (map[uint16]kv.VBucketInfo, error) {
	read := at.VBucketStates
	if c.Items {
		read = at.VBuckets
	}
	copies, err := read(ctx)
	// A fence only suspends an active. So it counts as one, for example when the map is rebuilt
	// from the copies.
	for vb, fenced := range at.Fenced {
		if info := copies[vb]; fenced.Matches(info) {
			info.State, info.Topology = mcbp.VBucketActive, fenced.Topology
			copies[vb] = info
		}
	}
	return copies, err
}

// ReadCopy asks for the details of one copy, to show to users.
type ReadCopy struct {
	VB uint16 `json:"vb"`
}

// Copy is the answer to [ReadCopy]. If there is no copy, only State is set.
type Copy struct {
	State     mcbp.VBucketState  `json:"state"`
	History   []kv.FailoverEntry `json:"history,omitempty"`
	High      uint64             `json:"high,omitempty"`
	Persisted uint64             `json:"persisted,omitempty"`
}

// Do implements [Command].
func (c ReadCopy) Do(ctx context.Context, at Engine) (vbCopy Copy, err error) {
	if vbCopy.State, err = at.VBucketState(ctx, c.VB); err != nil || vbCopy.State == mcbp.VBucketMissing {
		return vbCopy, err
	}
	if vbCopy.History, err = at.FailoverLog(ctx, c.VB); err != nil {
		return vbCopy, err
	}
	seqnos, err := at.VBucketSeqno(ctx, c.VB)
	if errors.Is(err, mcbp.StatusNotMyVBucket) { // engines report a dead copy's seqnos only in the list of all copies
		infos, err := at.VBuckets(ctx)
		vbCopy.High, vbCopy.Persisted = infos[c.VB].HighSeqno, infos[c.VB].PersistedSeqno
		return vbCopy, err
	}
	vbCopy.High, vbCopy.Persisted = seqnos.High, seqnos.Persisted
	return vbCopy, err
}

// ReadPosition asks for a copy's high seqno and UUID. The copy must be in a state in which it can
// be streamed, so it must not be dead.
type ReadPosition struct {
	VB uint16 `json:"vb"`
}

// Position is the answer to [ReadPosition].
type Position struct {
	High uint64 `json:"high"`
	// Purged is part of the protocol, but no manager reads it, so it isn't worth a query.
	Purged uint64 `json:"purged,omitempty"`
	// UUID is the newest entry of the copy's failover log.
	UUID uint64 `json:"uuid,omitempty"`
}

// Do implements [Command].
func (c ReadPosition) Do(ctx context.Context, at Engine) (Position, error) {
	seqnos, err := at.VBucketSeqno(ctx, c.VB)
	if err != nil {
		return Position{}, err
	}
	return Position{High: seqnos.High, UUID: seqnos.UUID}, nil
}

// ReadFiles asks for the sizes of a bucket's vbucket files. The answer is empty unless the bucket
// uses couchstore, the only storage backend that doesn't compact its files automatically.
type ReadFiles struct{}

// Do implements [Command].
func (ReadFiles) Do(ctx context.Context, at Engine) (map[uint16]kv.FileSize, error) {
	return at.VBucketFiles(ctx)
}

// ReadMap asks for the cluster configuration that was last published to the engine. If the command
// is sent for a bucket, that is the bucket's map. Otherwise it is the list of the cluster's nodes.
type ReadMap struct{}

// Do implements [Command].
func (ReadMap) Do(ctx context.Context, at Engine) ([]byte, error) { return at.ClusterConfig(ctx) }

// ReadGuest asks for a bucket's state on a node that may be a guest. A guest has no copies of the
// bucket, and only holds the bucket's map so that clients can fetch it there.
type ReadGuest struct {
	Bucket string `json:"bucket"`
}

// Guest is the answer to [ReadGuest]. State is the bucket's state on the node, as
// [engineconn.KV].BucketState returns it. If State is [engineconn.MapOnly], Map is the bucket's map
// as the node gives it to clients.
type Guest struct {
	State string `json:"state,omitempty"`
	Map   []byte `json:"map,omitempty"`
}

// Do implements [Command].
func (c ReadGuest) Do(ctx context.Context, at Engine) (guest Guest, err error) {
	guest.State = engineconn.MapOnly
	if c.Bucket != "" { // otherwise it is the list of nodes
		server, err := at.Server()
		if err != nil {
			return guest, err
		}
		if guest.State, err = server.BucketState(ctx, c.Bucket); err != nil {
			return guest, err
		}
	}
	if guest.State == engineconn.MapOnly {
		guest.Map, _ = at.ClusterConfig(ctx) // even if this fails, a map can be sent to the node
	}
	return guest, nil
}

// ReadFeatures asks which of these features the engine supports for the bucket.
type ReadFeatures struct {
	Want []mcbp.Feature `json:"want"`
}

// Do implements [Command].
func (c ReadFeatures) Do(ctx context.Context, at Engine) ([]mcbp.Feature, error) {
	return at.Features(ctx, c.Want)
}

// ReadManifest asks for the bucket's collections manifest, and for the uid of the manifest that an
// active copy uses.
type ReadManifest struct {
	// Active names one vbucket that is active on the node. If it is nil, only the engine's own
	// manifest is read.
	Active *uint16 `json:"active,omitempty"`
}

// Manifest is the answer to [ReadManifest].
type Manifest struct {
	kv.Manifest
	// Copies is the manifest uid of the vbucket in [ReadManifest.Active]. Unlike the engine's own
	// manifest, a vbucket's manifest survives a restart.
	Copies uint64 `json:"copies,omitempty"`
}

// Do implements [Command].
func (c ReadManifest) Do(ctx context.Context, at Engine) (m Manifest, err error) {
	if m.Manifest, err = at.Manifest(ctx); err != nil || c.Active == nil {
		return m, err
	}
	err = at.Stats(ctx, fmt.Sprintf("scopes-details %d", *c.Active), func(key, value string) {
		if strings.HasSuffix(key, ":manifest:uid") {
			m.Copies, _ = strconv.ParseUint(value, 10, 64)
		}
	})
	if engineconn.NotOffered(err) || errors.Is(err, mcbp.StatusNotMyVBucket) {
		err = nil
	}
	return m, err
}

// Survey asks for the bucket's copies and its memory and disk usage.
type Survey struct{}

// Surveyed is the answer to [Survey]. Usage is zero if the engine doesn't report it.
type Surveyed struct {
	Copies map[uint16]kv.VBucketInfo `json:"copies"`
	Usage  health.Usage              `json:"usage"`
}

// Do implements [Command].
func (Survey) Do(ctx context.Context, at Engine) (survey Surveyed, err error) {
	if survey.Copies, err = at.VBuckets(ctx); err == nil {
		survey.Usage, err = health.ReadUsage(ctx, at)
		survey.Usage.Disk.Measure(at.Meter)
		err = unlessNotOffered(err)
	}
	return survey, err
}

// MeasureDisk asks for the size and the free space of the file system that contains Directory, or
// that will contain it once a bucket is created there. Only an agent can measure that, so without
// one the answer is zero.
type MeasureDisk struct {
	Directory string `json:"directory"`
}

// Do implements [Command].
func (c MeasureDisk) Do(_ context.Context, at Engine) (hoststat.Space, error) {
	return at.Meter.Disk(c.Directory), nil
}

// ReadAdmission asks whether the engine lets clients use the bucket, that is, whether traffic is
// enabled. If traffic is disabled and the bucket is still warming up, the command returns an error.
type ReadAdmission struct{}

// Admission is the answer to [ReadAdmission].
type Admission struct {
	Admits bool `json:"admits"`
	// Load is an ID that changes each time the engine loads the bucket from disk. It is empty if
	// the bucket has no such ID.
	Load string `json:"load,omitempty"`
	// DurableReplicas is the maximum number of replicas with which the engine accepts durable
	// writes, or 0 if the engine doesn't report it.
	DurableReplicas int `json:"durable_replicas,omitempty"`
}

// Do implements [Command].
func (ReadAdmission) Do(ctx context.Context, at Engine) (admission Admission, err error) {
	if at.KV, admission.Load, err = at.Pin(ctx); err != nil {
		return admission, err
	}
	if admission.Admits, err = at.Admits(ctx); err == nil && !admission.Admits {
		err = engineconn.WarmedUp(ctx, at)
	}
	if err != nil {
		return admission, err
	}
	config, err := stat.Read(ctx, at, "config", stat.DurableReplicas)
	admission.DurableReplicas = int(config.Int(stat.DurableReplicas))
	return admission, unlessNotOffered(err)
}

// unlessNotOffered returns nil if err means that the engine lacks a statistic. It returns any other
// error, which must not be mistaken for a value of 0.
func unlessNotOffered(err error) error {
	if engineconn.NotOffered(err) {
		return nil
	}
	return err
}

// Reach asks whether the engine accepts a new connection. If so it is not down, even if the last
// connection broke.
type Reach struct{}

// Do implements [Command].
func (Reach) Do(ctx context.Context, at Engine) (none None, err error) {
	at.Reset()
	_, err = at.Connected(ctx)
	return none, err
}
