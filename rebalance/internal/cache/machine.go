package cache

import (
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// tombstonePercents has the thresholds at which the purge age is shortened to free the memory of
// tombstones. The age [settings.CacheAges][i] applies if the node is under memory pressure, and
// tombstones use at least tombstonePercents[i] percent of the bucket's memory quota.
var tombstonePercents = [len(settings.CacheAges)]uint64{0, 6, 8, 10, 12, 16}

// pinnedPerTombstone weighs memory that durable writes hold on to. A durable write pins its
// document in memory until the prepare is purged, so a shorter purge age frees these documents as
// well as tombstones.
//
// For [tombstonePercents], this many pinned bytes count as one byte of tombstones. They weigh less
// because clients can still read the documents.
const pinnedPerTombstone = 3

// Watermarks are percentages of the quota. The defaults are those of the engines.
const (
	defaultLow, defaultHigh = 75, 85
	minHigh                 = 25
	watermarkStep           = 5
)

const (
	// lengthenAfter is how long tombstones must use little memory before the purge age is raised by
	// one step.
	//
	// The delay is long because low usage may only be the effect of the short purge age, and not of
	// a lighter load. Raising the age promptly would make it swing up and down. If the manager went
	// away while the age was up, the cache would be stuck with an age that is too long for its
	// load.
	lengthenAfter = 10 * time.Minute
	// crowdedAfter is how long a node may be short of memory for its replicas before we force their
	// actives to evict documents. Ephemeral replicas only shrink when such evictions reach them as
	// deletions. The delay lets earlier deletions arrive, and is skipped if the node is full.
	crowdedAfter = 3 * time.Second
	// reactionTime is how long to wait for the effect of a change. It allows for the engine, which
	// checks its watermarks every 5 s, plus one health check.
	reactionTime = 8 * time.Second
	// raiseAfter is the delay between the steps that return a node's lowered watermarks to their
	// defaults. The delay starts again whenever a node that holds this node's replicas is short of
	// memory for them.
	raiseAfter = 30 * time.Second
)

// facts describe a cache at one time.
type facts struct {
	at time.Time
	// quota is the bucket's memory quota, as recorded in the store. hasOwnAge means that the user
	// has set the purge age of tombstones, or may have, so we must leave it alone.
	quota     uint64
	hasOwnAge bool
	// chains is the bucket's current map. target is the map that a rebalance is moving to, or nil
	// if no rebalance has begun.
	chains, target vbmap.Map
	// nodes has the servers that are up.
	nodes map[string]health.Memory
}

// producersOf returns the nodes whose actives are replicated to a node, or are about to be.
func (f facts) producersOf(node string) map[string]bool {
	producers := map[string]bool{}
	for vb, chain := range f.chains {
		if chain.Active() != node && (chain.Contains(node) || (vb < len(f.target) && f.target[vb].Contains(node))) {
			producers[chain.Active()] = true
		}
	}
	return producers
}

// change has the settings that one engine should get. Settings that are zero stay as they are.
type change struct {
	age       time.Duration
	low, high int
	quota     uint64
	// restoresQuota means that a temporary increase of the engine's quota should end, and the
	// engine should get the bucket's stored quota back. The machine keeps asking for this until
	// [machine.handleRestored] reports that it has been done.
	restoresQuota bool
}

// machine decides each node's purge age, watermarks and quota for one auto-evicting bucket. It
// starts from the values that the engines report, so it copes with restarted engines, failed
// commands and the changes of an earlier manager.
type machine map[string]*nodeState

type nodeState struct {
	// last is the change that the previous decision has asked for. The health checks may not show
	// its effect yet, so it is remembered to avoid sending it twice in a row.
	last change
	// The purge age and the watermarks are lowered under memory pressure. ageNeeded and
	// watermarksNeeded record when the pressure last justified each setting, so that it is only
	// raised again after a quiet period.
	ageNeeded, watermarksNeeded time.Time
	// The field roomy is the last time that [facts.isCrowded] found the node to have enough memory
	// for its replicas.
	roomy time.Time
	// The field relieved is when [nodeState.requestEviction] last returned true, and the field
	// items is the node's document count at that time.
	relieved time.Time
	items    uint64
	// extended is when the node's quota was last raised. isExtended is true until the quota has
	// been restored.
	extended   time.Time
	isExtended bool
}

// decide returns, by node, the changes of settings that keep the bucket within its memory quota, or
// that restore the defaults once there is room. Nodes that need no change are left out.
func (m machine) decide(f facts) map[string]change {
	maps.DeleteFunc(m, func(name string, n *nodeState) bool { _, up := f.nodes[name]; return !up && !n.isExtended })
	crowding, cuts := map[string]bool{}, map[string]int{}
	for name, memory := range f.nodes {
		if m[name] == nil {
			m[name] = &nodeState{ageNeeded: f.at, watermarksNeeded: f.at, roomy: f.at}
		}
		if !f.isCrowded(memory) {
			m[name].roomy, m[name].items = f.at, 0
			continue
		}
		producers := f.producersOf(name)
		maps.Copy(crowding, producers)
		if m[name].requestEviction(f.at, memory) {
			excess := int(100*memory.Ephemeral.Unevictable/f.quota) - defaultHigh
			for producer := range producers {
				cuts[producer] = max(cuts[producer], watermarkStep, excess/2) // an eviction goes well below the high watermark
			}
		}
	}
	changes := map[string]change{}
	for name, memory := range f.nodes {
		n := m[name]
		if crowding[name] {
			n.watermarksNeeded = f.at
		}
		c := change{age: n.nextAge(f, memory), restoresQuota: n.isExtended}
		c.low, c.high = n.nextWatermarks(f, memory, cuts[name])
		c.quota = n.extendQuota(f, memory)
		if c == n.last {
			c = change{}
		}
		n.last = c
		if c != (change{}) {
			changes[name] = c
		}
	}
	return changes
}

func (m machine) handleRestored(node string) { m[node].isExtended = false }

// isCrowded reports whether a node's replicas don't fit into its quota. A node can't evict from its
// replicas, so the nodes that have the actives must then evict for it. A node that is full of
// tombstones or prepares doesn't count as crowded, because evictions wouldn't help it.
func (f facts) isCrowded(memory health.Memory) bool {
	return memory.Ephemeral.Unevictable > f.quota/100*defaultHigh && !memory.IsFullOfTombstones() && !memory.IsFullOfPrepares()
}

// requestEviction is called when a node is short of memory for its replicas. It reports whether
// their actives should evict documents now. In an ephemeral bucket, evictions are replicated as
// deletions, so they shrink the replicas.
//
// It returns false until the previous deletions have arrived. Otherwise a broken replication would
// cause one eviction after another, until the bucket was empty.
func (n *nodeState) requestEviction(now time.Time, memory health.Memory) bool {
	mayPass := now.Sub(n.roomy) < crowdedAfter && memory.Used <= memory.Full
	if mayPass || now.Sub(n.relieved) < reactionTime || memory.Items == n.items {
		return false
	}
	n.relieved, n.items = now, memory.Items
	return true
}

func (n *nodeState) nextAge(f facts, memory health.Memory) time.Duration {
	if f.hasOwnAge || memory.Ephemeral.TombstoneAge < 0 { // only a correction of the settings restarts the purger
		return 0
	}
	current, wanted := memory.Ephemeral.TombstoneAge, settings.CacheAges[0]
	isUnderPressure := memory.Used > f.quota/100*uint64(memory.Ephemeral.LowWatermark)/2
	unpurged := memory.Ephemeral.Tombstones + memory.Ephemeral.Pinned/pinnedPerTombstone
	for i, percent := range tombstonePercents {
		if isUnderPressure && unpurged >= f.quota/100*percent {
			wanted = settings.CacheAges[i]
		}
	}
	if wanted > current && f.at.Sub(n.ageNeeded) < lengthenAfter {
		return 0
	}
	n.ageNeeded = f.at
	if wanted < current {
		return wanted
	}
	for _, age := range slices.Backward(settings.CacheAges[:]) {
		if current < age && age <= wanted {
			return age
		}
	}
	return 0
}

// nextWatermarks returns the node's new watermarks, or zeros if they should stay as they are.
//
// If other nodes have no room for the replicas of this node's actives, this node has to evict
// documents. The last argument says how much, as a percentage of the quota, and the watermarks are
// lowered accordingly. If it is 0, watermarks that were lowered earlier gradually return to their
// defaults.
func (n *nodeState) nextWatermarks(f facts, memory health.Memory, cut int) (low, high int) {
	high = memory.Ephemeral.HighWatermark
	switch {
	case cut > 0:
		high = max(minHigh, min(high, int(100*memory.Used/f.quota))-cut)
	case high < defaultHigh && f.at.Sub(n.watermarksNeeded) >= raiseAfter:
		high, n.watermarksNeeded = min(defaultHigh, high+watermarkStep), f.at
	}
	if low = high * defaultLow / defaultHigh; low == memory.Ephemeral.LowWatermark && high == memory.Ephemeral.HighWatermark {
		return 0, 0
	}
	return low, high
}

// extendQuota returns a temporarily higher quota for a node that is so full that it has paused its
// incoming replications. The extra room lets in the deletions that will free the node's memory. It
// returns 0 if the quota shouldn't be raised now.
func (n *nodeState) extendQuota(f facts, memory health.Memory) uint64 {
	isPaused := f.isCrowded(memory) && memory.Used > memory.Full
	if !isPaused || memory.Quota != f.quota || n.isExtended || f.at.Sub(n.extended) < reactionTime {
		return 0
	}
	n.extended, n.isExtended = f.at, true
	return settings.ExtendedQuota(f.quota)
}
