package repair

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// gapRecords keeps the gaps of all buckets in memory and in the store.
type gapRecords struct {
	mu sync.Mutex
	of map[string]*gapRecord // by bucket
}

type gapRecord struct {
	mu   sync.Mutex
	uuid string // of the bucket
	gaps *Gaps  // nil if they have to be read
	// version counts the changes of the gaps.
	version uint64
}

func (r *gapRecords) record(bucket string) *gapRecord {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.of == nil {
		r.of = map[string]*gapRecord{}
	}
	if r.of[bucket] == nil {
		r.of[bucket] = &gapRecord{}
	}
	return r.of[bucket]
}

// version changes whenever the gaps of a bucket do.
func (r *gapRecords) version(bucket string) uint64 {
	record := r.record(bucket)
	record.mu.Lock()
	defer record.mu.Unlock()
	return record.version
}

// withGaps calls f with the gaps of a bucket, and stores them if f has changed them.
func (r *Repairer) withGaps(ctx context.Context, doc store.BucketDoc, f func(*Gaps) (changed bool)) error {
	record := r.gaps.record(doc.Name)
	record.mu.Lock()
	defer record.mu.Unlock()
	if record.gaps == nil || record.uuid != doc.UUID {
		value, err := r.Maps.Gaps(ctx, doc.Name)
		if err != nil {
			return err
		}
		if record.gaps, err = decodeGaps(doc, value); err != nil {
			r.Log.Error("gaps_unreadable", "part", "janitor", "bucket", doc.Name, "err", err)
			if err := r.Maps.KeepGaps(ctx, doc.Name+setAside, value); err != nil {
				return err
			}
			record.gaps = unknownGaps(doc.Map)
		}
		record.uuid = doc.UUID
	}
	record.gaps.voidFences(doc.Epoch)
	return r.changeGaps(ctx, doc.Name, record, f)
}

// changeGaps is withGaps for a record that has been read and is locked.
func (r *Repairer) changeGaps(ctx context.Context, bucket string, record *gapRecord, f func(*Gaps) (changed bool)) error {
	if !f(record.gaps) {
		return nil
	}
	record.version++
	value, err := record.gaps.encode(record.uuid)
	if err == nil {
		err = r.Maps.KeepGaps(ctx, bucket, value)
	}
	if err != nil {
		record.gaps = nil // read the stored gaps again next time
	}
	return err
}

// setAside is appended to the name of a bucket whose gaps could not be read, to keep them for diagnosis. No bucket name contains
// a slash.
const setAside = "/unreadable"

// observed is withGaps for the bucket of a run. In a forecast, f gets a copy of the gaps, and nothing is stored.
func (r *run) observed(ctx context.Context, f func(*Gaps) (changed bool)) error {
	if !r.forecast {
		return r.withGaps(ctx, r.doc, f)
	}
	if r.foreseen == nil {
		if err := r.withGaps(ctx, r.doc, func(g *Gaps) bool { r.foreseen = g.clone(); return false }); err != nil {
			return err
		}
	}
	f(r.foreseen)
	return nil
}

// observe records what the answers to a query show about the copies, and returns the gaps.
func (r *run) observe(ctx context.Context, asked time.Time, answers map[string]workercmd.Copies) (gaps copyGaps, err error) {
	var aged []string
	var samples map[string]sample
	if err := r.observed(ctx, func(g *Gaps) bool { aged, samples = g.aged(answers), g.unproven(answers); return false }); err != nil {
		return nil, err
	}
	continued, _ := engineconn.Each(lists.SortedKeys(samples), func(node string) (bool, error) { return r.hasBranch(ctx, node, samples[node]), nil })
	newest, failed := engineconn.Each(aged, func(node string) (time.Time, error) { return r.Workers.Newest(ctx, r.bucket, node) })
	if ctx.Err() != nil {
		return nil, context.Cause(ctx) // the next look has to query again
	}
	if len(failed) > 0 {
		r.log("janitor").Warn("age_of_copies_unknown", "err", failed)
	}
	heard := keep(r.doc.Servers, func(node string) bool { _, answered := answers[node]; return !answered && r.Workers.Heard(node) })
	err = r.observed(ctx, func(g *Gaps) bool {
		for _, node := range r.doc.Servers {
			answer, answered := answers[node]
			if answered && !answer.Admits { // it may have served clients long after the last look
				g.lastHeard(node, r.Workers.Interrupted(node).UTC().Round(0))
			}
			if mayServe := slices.Contains(heard, node); !answered && (r.checking || !mayServe) {
				g.lastHeard(node, r.Workers.LastHeard(node).UTC().Round(0))
				if mayServe {
					g.mayServe(node, asked.UTC().Round(0))
				}
			}
		}
		for node, at := range newest {
			g.backdate(node, at.UTC(), answers[node])
		}
		for node, proven := range continued {
			if !proven {
				g.backdate(node, time.Time{}, answers[node])
			}
		}
		changed := g.Observe(asked.UTC().Round(0), r.doc.Map, answers, heard)
		r.result.CatchingUp = 0
		for key := range g.goals {
			if _, answered := answers[key.node]; answered {
				r.result.CatchingUp++
			}
		}
		r.seen = g.clone()
		gaps = r.seen.of
		return changed
	})
	return gaps, err
}

// hasBranch reports whether a node's history is known to contain a branch.
func (r *run) hasBranch(ctx context.Context, node string, s sample) bool {
	value, err := r.Workers.Ask(ctx, r.Limits.Query, r.bucket, node, workercmd.ReadHistory{VB: s.VB})
	history, _ := value.(workercmd.History)
	return err == nil && slices.ContainsFunc(history.Entries, func(e kv.FailoverEntry) bool { return e.UUID == s.UUID })
}

// settle records that the chosen actives count as in sync from now on, and what may have been lost. It revokes the fences that the
// decisions lift.
func (r *run) settle(ctx context.Context, decisions []Decision, answers map[string]workercmd.Copies) error {
	now := r.now().UTC().Round(0)
	return r.withGaps(ctx, r.doc, func(g *Gaps) (changed bool) {
		for _, d := range decisions {
			if !g.used || d.Hold != nil || d.Chain.Active() == vbmap.Undefined {
				continue
			}
			if d.demotes() { // the active has yet to be chosen, and may be any copy
				changed = g.outrun(d.VB, r.doc.Map[d.VB], d.Chain, d.Chain, answers) || changed
				continue
			}
			loss, settled := g.Settle(now, d.VB, r.doc.Map[d.VB], d.Chain, answers)
			if loss != nil {
				r.result.Losses = addLoss(r.result.Losses, cluster.PossibleLoss{Since: loss.Since, Found: now}, d.VB)
			}
			changed = settled || changed
		}
		for _, d := range decisions {
			for _, action := range d.Actions {
				changed = g.revoke(d.VB, action.Topology) || changed
			}
		}
		return changed
	})
}

// Forget drops the gaps of a bucket whose documents have been deleted.
func (r *Repairer) Forget(ctx context.Context, bucket string) error {
	err := errors.Join(r.Maps.KeepGaps(ctx, bucket, nil), r.Maps.KeepGaps(ctx, bucket+setAside, nil))
	r.gaps.mu.Lock()
	defer r.gaps.mu.Unlock()
	delete(r.gaps.of, bucket)
	return err
}

// Moved clears the gaps in the new chain of a vbucket: the move has brought its copies up to date.
func (r *Repairer) Moved(ctx context.Context, bucket string, vb uint16, chain vbmap.Chain) error {
	record := r.gaps.record(bucket)
	record.mu.Lock()
	defer record.mu.Unlock()
	if record.gaps == nil { // at worst, the next janitor run reports a loss that did not happen
		return nil
	}
	return r.changeGaps(ctx, bucket, record, func(g *Gaps) (changed bool) {
		before := len(g.of)
		for _, node := range chain {
			delete(g.of, copyKey{vb, node})
		}
		_, inherited := g.inherited[vb]
		delete(g.inherited, vb)
		return len(g.of) < before || inherited
	})
}

// Safety is what the last look has shown about the copies of a bucket.
type Safety struct {
	// Losses may be missing from all copies, oldest first.
	Losses []cluster.PossibleLoss
	// OutOfSync counts the vbuckets with a replica that is not in sync, or lacks fresh proof that it keeps up. Lag counts
	// the changes that replicas had yet to receive.
	OutOfSync int
	Lag       uint64
	// Dead counts the vbuckets whose active is on a node that is up, but is not active there or refuses clients. NotDurable counts the others whose active is
	// up, and that can't take durable writes.
	Dead, NotDurable int
	// Lagging has streams whose replica has been behind for [lagsLong] or whose link seems slow: the first one of each producer.
	Lagging []vbmap.Stream
	// Unpolled are the nodes that are up, but have missed the last poll.
	Unpolled []string
}

// lagsLong is how long a replica must be behind before its link is suspected.
const lagsLong = 20 * time.Second

// Safety queries no node. It leaves out replicas that are down, or whose active is.
func (r *Repairer) Safety(ctx context.Context, doc store.BucketDoc, up func(node string) bool) (s Safety, err error) {
	err = r.withGaps(ctx, doc, func(g *Gaps) bool {
		s.Losses = slices.DeleteFunc(g.losses(), func(l cluster.PossibleLoss) bool { return r.now().Sub(l.Found) > lossKeptFor })
		s.Unpolled = keep(keep(g.lags.missed, up), g.lags.missedPoll)
		for i, chain := range doc.Map {
			if !up(chain.Active()) {
				continue
			}
			vb, replicas := uint16(i), keep(chain.Replicas(), up)
			gaps := g.of.at(vb, replicas)
			stuck := false
			if g.dead(vb, chain.Active()) {
				s.Dead++
			} else if !durable(topologyOf(chain, func(node string) bool { return !up(node) || gaps[node].Fenced })) {
				s.NotDurable++
			} else {
				stuck = g.actives[copyKey{vb, chain.Active()}].stuck
			}
			slow := func(node string) bool {
				return stuck || g.lags.missedPoll(chain.Active()) || g.lags.slowLink(vb, chain.Active(), node)
			}
			if slices.ContainsFunc(replicas, func(node string) bool { return len(gaps) > 0 || slow(node) || g.lags.missedPoll(node) }) {
				s.OutOfSync++
			}
			high := g.lags.last(chain.Active())[vb].HighSeqno
			for _, node := range replicas {
				gap, has := gaps[node]
				lags := slow(node) && len(gaps) == 0 || has && !gap.Forgot && !gap.Fenced && r.now().Sub(gap.Since) >= lagsLong
				if lags && !slices.ContainsFunc(s.Lagging, func(other vbmap.Stream) bool { return other.Producer == chain.Active() }) {
					s.Lagging = append(s.Lagging, vbmap.Stream{VB: i, Producer: chain.Active(), Consumer: node})
				}
				if is, seen := g.lags.last(node)[vb]; seen { // a move may have built it since
					s.Lag += high - min(high, is.HighSeqno)
				}
			}
		}
		return false
	})
	return s, err
}

// KnownLosses returns the losses that [Repairer.DryRun] would report, going by the last query.
func (r *Repairer) KnownLosses(ctx context.Context, doc store.BucketDoc, nodes []string, up func(node string) bool) (losses []cluster.PossibleLoss, err error) {
	err = r.withGaps(ctx, doc, func(g *Gaps) bool {
		losses = append(g.without(nodes, doc.Map, up), takenOver(doc, nodes, func(node string, vb uint16) mcbp.VBucketState {
			if !up(node) {
				return mcbp.VBucketMissing
			}
			return g.lags.last(node)[vb].State
		})...)
		return false
	})
	return losses, err
}

// Seqnos returns the high seqnos of a vbucket's copies when each last answered. It leaves out those that this manager has never seen.
func (r *Repairer) Seqnos(ctx context.Context, doc store.BucketDoc, vb uint16) (map[string]uint64, error) {
	seqnos := map[string]uint64{}
	return seqnos, r.withGaps(ctx, doc, func(g *Gaps) bool {
		for _, node := range doc.Map[vb] {
			if is, seen := g.answers[node].Copies[vb]; seen {
				seqnos[node] = is.HighSeqno
			}
		}
		return false
	})
}

// gapDocument is the stored form of [Gaps]. A bucket that is still being set up has none.
type gapDocument struct {
	Schema int       `json:"schema"`
	UUID   string    `json:"uuid"`
	Noted  time.Time `json:"noted"`
	// Epoch is as in [Gaps].
	Epoch uint64 `json:"epoch,omitempty"`
	// Nodes is keyed by node name.
	Nodes  map[string]nodeRecord  `json:"nodes,omitempty"`
	Gaps   []gapGroup             `json:"gaps,omitempty"`
	Losses []cluster.PossibleLoss `json:"losses,omitempty"`
	// Inherited is keyed by vbucket.
	Inherited inheritances `json:"inherited,omitempty"`
}

// nodeRecord is what one node had. Until is as in [progress].
type nodeRecord struct {
	trace
	Until time.Time `json:"until,omitzero"`
	// Silent means that the node did not answer then, and was not heard by others either.
	Silent bool `json:"silent,omitempty"`
}

// gapGroup has the vbuckets of one node that have the same gap.
type gapGroup struct {
	Node   string    `json:"node"`
	Since  time.Time `json:"since,omitzero"`
	Forgot bool      `json:"forgot,omitempty"`
	// Earlier releases wrote "covered" and "sealed" instead, which prove nothing and are ignored.
	Fenced bool `json:"fenced,omitempty"`
	// VBuckets are ranges, each with its first and last.
	VBuckets [][2]uint16 `json:"vbuckets"`
}

var errNoUUID = errors.New("it has no UUID")

func decodeGaps(bucket store.BucketDoc, value []byte) (*Gaps, error) {
	g := newGaps()
	if value == nil {
		return g, nil
	}
	var doc gapDocument
	err := json.Unmarshal(value, &doc)
	if err == nil && doc.UUID == "" {
		err = errNoUUID
	}
	if err != nil {
		return nil, &store.CorruptError{Key: "gaps of " + bucket.Name, Err: err}
	}
	if doc.UUID != bucket.UUID {
		return g, nil // an earlier bucket of this name
	}
	g.used, g.noted, g.epoch, g.lags.handover, g.Losses = true, doc.Noted, doc.Epoch, doc.Noted, doc.Losses
	for vb, is := range doc.Inherited {
		if int(vb) < len(bucket.Map) {
			g.inherited[vb] = is
		}
	}
	for node, is := range doc.Nodes {
		g.traces[node], g.silent[node], g.progress[node] = is.trace, is.Silent, progress{until: is.Until}
	}
	g.lags.gone = maps.Clone(g.silent)
	for _, group := range doc.Gaps {
		for _, part := range group.VBuckets {
			for vb := int(part[0]); vb <= int(part[1]); vb++ {
				g.of[copyKey{uint16(vb), group.Node}] = Gap{Since: group.Since, Forgot: group.Forgot, Fenced: group.Fenced}
			}
		}
	}
	return g, nil
}

func (g *Gaps) encode(uuid string) ([]byte, error) {
	doc := gapDocument{Schema: store.SchemaVersion, UUID: uuid, Noted: g.noted, Epoch: g.epoch, Nodes: map[string]nodeRecord{}, Losses: g.Losses, Inherited: g.inherited}
	for node, is := range g.traces {
		doc.Nodes[node] = nodeRecord{is, g.progress[node].until, g.silent[node]}
	}
	groups := map[gapGroupKey]int{}
	for _, key := range slices.SortedFunc(maps.Keys(g.of), func(a, b copyKey) int { return cmp.Or(cmp.Compare(a.node, b.node), cmp.Compare(a.vb, b.vb)) }) {
		gap := g.of[key]
		i, known := groups[gapGroupKey{key.node, gap}]
		if !known {
			i = len(doc.Gaps)
			groups[gapGroupKey{key.node, gap}] = i
			doc.Gaps = append(doc.Gaps, gapGroup{Node: key.node, Since: gap.Since, Forgot: gap.Forgot, Fenced: gap.Fenced})
		}
		parts := doc.Gaps[i].VBuckets
		if n := len(parts); n > 0 && parts[n-1][1]+1 == key.vb {
			parts[n-1][1] = key.vb
		} else {
			doc.Gaps[i].VBuckets = append(parts, [2]uint16{key.vb, key.vb})
		}
	}
	return json.Marshal(doc)
}

type gapGroupKey struct {
	node string
	Gap
}
