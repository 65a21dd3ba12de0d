package insync

import (
	"cmp"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/clocks"
	"github.com/shearpin/shearpin/rebalance/store"
)

// record is the stored form of [facts], whose fields explain what the values mean.
type record struct {
	Schema int `json:"schema"`
	// UUID is the bucket's UUID, so that a new bucket of the same name ignores the record. It has
	// the suffix [untracked] until clients may have written to the bucket.
	UUID string `json:"uuid"`
	// Noted is the time of the last poll whose results were stored.
	Noted time.Time `json:"noted"`
	// VotersEpoch holds [facts].epoch. If it is missing, [Tracker.CheckEpoch] assumes that the
	// bucket's chains have changed unrecorded.
	VotersEpoch uint64 `json:"voters_epoch,omitempty"`

	Nodes map[string]nodeRecord `json:"nodes,omitempty"`
	// Gaps lists the copies that are not in sync. Departed lists the copies that have left their
	// chains, but may still count towards durable writes. An entry in Departed only uses the fields
	// Node and VBuckets.
	Gaps      []group                `json:"gaps,omitempty"`
	Departed  []group                `json:"departed,omitempty"`
	Losses    []cluster.PossibleLoss `json:"losses,omitempty"`
	Inherited map[uint16]inheritance `json:"inherited,omitempty"`
	Purged    purgeRecord            `json:"purged,omitzero"`
}

// nodeRecord is the stored form of the facts about one node.
type nodeRecord struct {
	branchSummary
	// Load describes the bucket's last known [incarnation] on the node. It is nil if the record
	// predates incarnations.
	Load *incarnation `json:"load,omitempty"`
	// Unadmitted holds, by vbucket, the seqno that each restarted active had on disk at startup:
	// see [facts].unadmitted. It is ignored if Load is nil.
	Unadmitted map[uint16]uint64 `json:"unadmitted,omitempty"`
	// Deleted holds the node's entries in [facts].deleted, and is ignored in the same case.
	Deleted map[uint16]deletedCopy `json:"deleted,omitempty"`
	// Until is the node's entry in [facts].savedUntil, and Silent its entry in [facts].silent.
	Until  time.Time `json:"until,omitzero"`
	Silent bool      `json:"silent,omitempty"`
}

// group is the stored form of all copies on one node that have the same [Gap]. Grouping them keeps
// the record small, because a fault usually affects many of a node's copies alike.
type group struct {
	Node   string    `json:"node"`
	Since  time.Time `json:"since,omitzero"`
	Forgot bool      `json:"forgot,omitempty"`
	// Undecided stores [Gap].Undecided.
	Undecided bool `json:"undecided,omitempty"`
	// Excluded stores [Gap].Excluded. Don't reuse the JSON keys "covered" and "sealed": old records
	// have them with a weaker meaning.
	Excluded bool `json:"fenced,omitempty"`
	// VBuckets lists the vbuckets of the copies as ranges, each with its first and its last
	// vbucket.
	VBuckets [][2]uint16 `json:"vbuckets"`
}

// untracked is appended to the UUID in the stored record while [facts].tracking is false, which
// means that the bucket can't have any data yet.
//
// A record with the plain UUID means that the bucket has data, so copies that don't exist yet would
// count as lost.
const untracked = "/untracked"

// TakeRecord returns the record to store for a bucket, or nil if nothing has changed. If storing it
// fails, call [Tracker.NotStored].
func (t *Tracker) TakeRecord(uuid string) ([]byte, error) {
	if !t.dirty || (!t.tracking && len(t.incarnations) == 0) {
		return nil, nil
	}
	t.dirty = false
	if !t.tracking {
		uuid += untracked
	}
	departed := map[Key]Gap{}
	for vb, nodes := range t.departed {
		for _, node := range nodes {
			departed[Key{vb, node}] = Gap{}
		}
	}
	r := record{
		Schema: store.SchemaVersion, UUID: uuid, Noted: t.noted, VotersEpoch: t.epoch,
		Nodes: map[string]nodeRecord{}, Gaps: grouped(t.gaps), Departed: grouped(departed), Losses: t.losses, Inherited: t.inherited,
		Purged: recordOfPurges(t.purges),
	}
	for name, summary := range t.traces {
		r.Nodes[name] = nodeRecord{branchSummary: summary, Until: t.savedUntil[name], Silent: t.silent[name]}
	}
	for name, inc := range t.incarnations {
		node := r.Nodes[name]
		node.Load, node.Unadmitted, node.Deleted = &inc, map[uint16]uint64{}, map[uint16]deletedCopy{}
		r.Nodes[name] = node
	}
	for key, loaded := range t.unadmitted {
		r.Nodes[key.Node].Unadmitted[key.VB] = loaded
	}
	for key, old := range t.deleted {
		r.Nodes[key.Node].Deleted[key.VB] = old
	}
	return json.Marshal(t.calibration.correct(r))
}

// NotStored tells the tracker that the result of [Tracker.TakeRecord] may not have reached the
// store, so that the next call returns a record again.
//
// The caller normally needn't undo its updates to the tracker. An update that announces a change to
// the cluster remains safe if that change never happens.
func (t *Tracker) NotStored() { t.dirty = true }

func grouped(gaps map[Key]Gap) (groups []group) {
	type groupKey struct {
		node string
		Gap
	}
	index := map[groupKey]int{}
	for _, key := range slices.SortedFunc(maps.Keys(gaps), func(a, b Key) int {
		return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(a.VB, b.VB))
	}) {
		like := groupKey{key.Node, gaps[key]}
		if _, known := index[like]; !known {
			index[like] = len(groups)
			groups = append(groups, group{
				Node: key.Node, Since: like.Since, Forgot: like.Forgot, Undecided: like.Undecided, Excluded: like.Excluded,
			})
		}
		g := &groups[index[like]]
		if n := len(g.VBuckets); n > 0 && g.VBuckets[n-1][1]+1 == key.VB {
			g.VBuckets[n-1][1] = key.VB
		} else {
			g.VBuckets = append(g.VBuckets, [2]uint16{key.VB, key.VB})
		}
	}
	return groups
}

func ungrouped(groups []group) map[Key]Gap {
	gaps := map[Key]Gap{}
	for _, g := range groups {
		for _, part := range g.VBuckets {
			for vb := int(part[0]); vb <= int(part[1]); vb++ {
				gaps[Key{uint16(vb), g.Node}] = Gap{Since: g.Since, Forgot: g.Forgot, Undecided: g.Undecided, Excluded: g.Excluded}
			}
		}
	}
	return gaps
}

// Load returns the tracker for a bucket's stored record. value is nil if there is no record. If the
// record is unreadable, Load returns both an error and a tracker that assumes that any copy may
// lack anything.
func Load(doc store.BucketDoc, value []byte) (*Tracker, error) {
	t := New()
	if value == nil {
		return t, nil
	}
	var r record
	if err := json.Unmarshal(value, &r); err != nil || r.UUID == "" {
		t.tracking, t.recordLost = true, true
		for vb, chain := range doc.Map {
			for _, node := range chain.Members() {
				t.gaps[Key{uint16(vb), node}] = Gap{Forgot: true}
			}
		}
		return t, &store.CorruptError{Key: "gaps of " + doc.Name, Err: cmp.Or(err, errors.New("it has no UUID"))}
	}
	if r.UUID != doc.UUID && r.UUID != doc.UUID+untracked {
		return t, nil // the record belongs to an earlier bucket of this name
	}
	t.tracking = r.UUID == doc.UUID
	t.epoch = r.VotersEpoch
	t.noted = r.Noted
	t.handover = r.Noted
	t.gaps = ungrouped(r.Gaps)
	t.losses = r.Losses
	for key := range ungrouped(r.Departed) {
		t.departed[key.VB] = append(t.departed[key.VB], key.Node)
		slices.Sort(t.departed[key.VB])
	}
	maps.Copy(t.inherited, r.Inherited)
	t.purges = r.Purged.purges()
	for name, record := range r.Nodes {
		t.traces[name] = record.branchSummary
		t.savedUntil[name] = record.Until
		t.silent[name] = record.Silent
		t.node(name).goneAtHandover = record.Silent
		if record.Load == nil {
			continue
		}
		t.incarnations[name] = *record.Load
		for vb, loaded := range record.Unadmitted {
			if int(vb) < len(doc.Map) {
				t.unadmitted[Key{vb, name}] = loaded
			}
		}
		for vb, old := range record.Deleted {
			if int(vb) < len(doc.Map) {
				t.deleted[Key{vb, name}] = old
			}
		}
	}
	return t, nil
}

// SetClock must be called after [Load], with the current time from [time.Now]. Times that were
// loaded from the store have no monotonic clock reading, so a later jump of the wall clock would
// distort comparisons with them. SetClock gives them such a reading, relative to now.
//
// A stored time that is in the future was written by a clock that was ahead. The record's other
// times are then too late as well, even those that have passed. So they are moved back by as much.
// The times that were in the future are treated as unknown.
func (t *Tracker) SetClock(now time.Time) {
	ahead := clocks.Ahead(t.noted, now)
	local := func(stored time.Time) time.Time {
		if stored.IsZero() || stored.After(now) {
			return time.Time{}
		}
		return now.Add(stored.Sub(now) - ahead)
	}
	t.noted, t.handover = local(t.noted), local(t.handover)
	for name, until := range t.savedUntil {
		t.savedUntil[name], t.node(name).storedUntil = local(until), local(until)
	}
	for key, gap := range t.gaps {
		gap.Since = local(gap.Since)
		t.gaps[key] = gap
	}
	for vb, current := range t.inherited {
		t.inherited[vb] = inheritance{current.Seqno, local(current.Since)}
	}
	for i, loss := range t.losses {
		if loss.Since.After(now) {
			t.losses[i].Since = cluster.Unwatched
		} else if loss.Since.After(cluster.Unwatched) {
			t.losses[i].Since = loss.Since.Add(-ahead)
		}
	}
}
