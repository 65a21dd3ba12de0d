package repair_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"
	"unique"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// The world of steps_test.go: engines, agents, the network and the store, for one vbucket. A world
// is a comparable value, so that millions fit into a search. That is why lists are strings:
//
//   - A node is a letter from a to e. A chain is "ab-", with a dash for an empty slot, and a
//     topology is "abc" or "abc abe".
//   - A change is one letter and takes one seqno. Durable writes are capitals, and [touch] is a
//     change that needs no admission.
//   - A failover log has two bytes for each entry, the UUID and the seqno.

const nodeNames = "abcde"

// tick is how long a wait lasts. It is enough for the janitor to exclude a silent replica. Time
// stands still otherwise.
const tick = 12 * time.Second

func timeAt(ticks uint8) time.Time {
	return time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC).Add(time.Duration(ticks) * tick)
}

// touch stands for a touch, a delete or an expiry. An engine makes these even while it
// refuses clients.
const touch = "t"

// durableWrite names the nth durable write of a story, so that writtenAt can tell its time.
func durableWrite(ticks, n uint8) string { return string(rune('A' + 4*ticks + n)) }
func writtenAt(change rune) time.Time    { return timeAt(uint8(change-'A') / 4) }
func isDurable(change rune) bool         { return change < 'a' }

func listOf(nodes string) (list []string) {
	for i := range len(nodes) {
		list = append(list, strings.TrimPrefix(nodes[i:i+1], "-"))
	}
	return list
}

func textOf(chain []string) (text string) {
	for _, node := range chain {
		if node == vbmap.Undefined {
			node = "-"
		}
		text += node
	}
	return text
}

func without(letters, some string) string {
	return strings.Map(func(r rune) rune {
		if strings.ContainsRune(some, r) {
			return -1
		}
		return r
	}, letters)
}

// vbucket is a copy, in memory or on disk.
type vbucket struct {
	state                      mcbp.VBucketState
	topology, changes, history string
}

func (v vbucket) high() uint64 { return uint64(len(v.changes)) }
func (v vbucket) uuid() uint64 { return uint64(v.history[0]) }
func (v vbucket) preparedSeqno() uint64 {
	return uint64(strings.LastIndexFunc(v.changes, isDurable) + 1)
}

// machine is an engine and its agent.
type machine struct {
	vbucket
	disk              vbucket
	up, admits, agent bool
	// far means that the machine is cut off, together with all others that are. unheard only cuts
	// it off from the manager, and hangs only stops the replications into it.
	far, unheard, hangs bool
	// wanted is the producer that the agent keeps a stream from, and live means that the stream is
	// up. carried is when it last worked.
	wanted  string
	live    bool
	carried uint8
	// noticed is when the manager last heard from the engine, directly or through other agents.
	noticed uint8
	// confirmed is one more than the last durable write that the agent has seen the engine confirm,
	// or 0 if it has seen no stream.
	confirmed uint64
	// late is a command that the manager has given up on, but that may still take effect.
	late command
	// handedOver means that the last message of a takeover is on its way to the engine.
	handedOver bool
	// incarnation counts the engine's starts. loaded is the seqno that the copy had at
	// the last one.
	incarnation, loaded uint8
}

func (m *machine) reachable() bool { return m.agent && !m.far && !m.unheard }
func (m *machine) answers() bool   { return m.up && m.reachable() }
func (m *machine) serves() bool    { return m.up && m.admits && m.state == mcbp.VBucketActive }

func (m *machine) incarnationID() string { return string(rune('0' + m.incarnation)) }

func (m *machine) receive(changes string) {
	m.changes = changes
	m.confirmed = max(m.confirmed, m.preparedSeqno()+1)
}

// stored is the content of the manager's store.
type stored struct {
	chain, target, servers, failedOver string
	epoch                              uint64
	record, marks                      unique.Handle[string]
}

type world struct {
	nodes [len(nodeNames)]machine
	stored
	ticks    uint8
	branches byte

	// promised are the durable writes whose loss needs a warning.
	promised string
	// diverged are plain writes that only a failed-over node has, and saved those that have been
	// written to a file.
	diverged, saved string
	broken          string
}

func (w *world) node(name string) *machine { return &w.nodes[name[0]-'a'] }

// receives reports whether changes get from a producer to a node.
func (w *world) receives(name, producer string) bool {
	n := w.node(name)
	return n.live && n.wanted == producer && !n.hangs && n.far == w.node(producer).far
}

// audible reports whether the manager hears an engine, directly or through the agent of a replica.
func (w *world) audible(name string) bool {
	if n := w.node(name); !n.up || n.reachable() {
		return n.up
	}
	for i := range w.nodes {
		if w.nodes[i].reachable() && w.receives(nodeNames[i:i+1], name) {
			return true
		}
	}
	return false
}

// satisfies reports whether the copies in having are a majority of each chain of a topology, as
// engines count it.
func satisfies(topology, having string) bool {
	for chain := range strings.SplitSeq(topology, " ") {
		if chain == "" || !strings.Contains(having, chain[:1]) || len(chain)-len(without(chain, having)) <= len(chain)/2 {
			return false
		}
	}
	return true
}

// followers returns the nodes that get a node's changes now.
func (w *world) followers(name string) (nodes string) {
	for i := range w.nodes {
		if other := nodeNames[i : i+1]; w.receives(other, name) {
			nodes += other
		}
	}
	return nodes
}

func (w *world) acknowledges(name string) bool {
	return w.node(name).serves() && satisfies(w.node(name).topology, name+w.followers(name))
}

// quorums returns the smallest sets of copies with which a node can acknowledge a durable write
// now, or else all sets.
func (w *world) quorums(name string, all bool) (sets []string) {
	followers, topology := w.followers(name), w.node(name).topology
	for bits := range 1 << len(followers) {
		set := ""
		for i := range len(followers) {
			if bits&(1<<i) != 0 {
				set += followers[i : i+1]
			}
		}
		needless := func(replica rune) bool { return satisfies(topology, name+without(set, string(replica))) }
		if satisfies(topology, name+set) && (all || !strings.ContainsFunc(set, needless)) {
			sets = append(sets, name+set)
		}
	}
	return sets
}

// write is acknowledged when only some copies have it, all in memory. The first is the active.
func (w *world) write(copies, change string) {
	w.node(copies).changes += change
	for _, name := range listOf(copies[1:]) {
		w.node(name).receive(w.node(copies).changes)
	}
	w.promised += change
}

// replicate delivers all that waits in working links.
func (w *world) replicate() {
	for i := range w.nodes {
		if n := &w.nodes[i]; n.live && w.receives(nodeNames[i:i+1], n.wanted) {
			n.receive(w.node(n.wanted).changes)
		}
	}
}

// wait lets agents restore their streams, replicas catch up and disks write.
func (w *world) wait() {
	w.ticks++
	for i := range w.nodes {
		w.connect(nodeNames[i:i+1], false)
	}
	w.replicate()
	for i := range w.nodes {
		name, n := nodeNames[i:i+1], &w.nodes[i]
		if n.up {
			n.disk = n.vbucket
		}
		if n.live && w.receives(name, n.wanted) {
			n.carried = w.ticks
		}
		if w.audible(name) {
			n.noticed = w.ticks
		}
	}
}

// connect opens the stream that a node wants.
func (w *world) connect(name string, rollBack bool) status {
	n := w.node(name)
	if n.live || n.wanted == "" {
		return succeeded
	}
	from := w.node(n.wanted)
	if !n.admits || !from.admits || n.hangs || n.far != from.far || from.state != mcbp.VBucketActive || n.state != mcbp.VBucketReplica {
		return failed
	}
	shared := 0
	for shared < min(len(n.changes), len(from.changes)) && n.changes[shared] == from.changes[shared] {
		shared++
	}
	if shared < min(len(n.changes), len(from.changes)) && n.uuid() == from.uuid() { // engines only compare branches and seqnos
		w.broken = historiesMixed
	}
	if shared < len(n.changes) && !rollBack {
		return needsRollback
	}
	n.receive(n.changes)
	n.live, n.carried, n.history, n.changes = true, w.ticks, from.history, n.changes[:shared]
	n.disk.changes = n.disk.changes[:min(shared, len(n.disk.changes))]
	return succeeded
}

// disconnect ends the streams from and into a node. Their agents will restore them.
func (w *world) disconnect(name string) {
	w.node(name).live = false
	for i := range w.nodes {
		if w.nodes[i].wanted == name {
			w.nodes[i].live = false
		}
	}
}

func (w *world) want(name, producer string) {
	if n := w.node(name); n.wanted != producer {
		n.wanted, n.live = producer, false
	}
}

func (w *world) branch(n *machine) {
	w.branches++
	n.history = string([]byte{w.branches, byte(n.high())}) + n.history
}

func (w *world) setState(name string, state mcbp.VBucketState, topology string) {
	n := w.node(name)
	switch {
	case n.state != state:
		w.disconnect(name)
		if state == mcbp.VBucketActive || n.history == "" {
			w.branch(n)
		}
	case state == mcbp.VBucketActive && satisfies(n.topology, nodeNames) &&
		!satisfies(topology, nodeNames) && satisfies(w.chain, nodeNames):
		w.broken = majorityTaken
	}
	n.state, n.topology = state, topology
}

// kill stops an engine, which loses its unpersisted data.
func (w *world) kill(name string) {
	n := w.node(name)
	w.disconnect(name)
	n.vbucket, n.up, n.admits, n.late, n.handedOver = n.disk, false, false, command{}, false
}

// heal ends all faults of a node.
func (w *world) heal(name string) {
	n := w.node(name)
	if n.far, n.unheard, n.hangs, n.agent = false, false, false, true; n.up {
		return
	}
	if n.up = true; n.state == mcbp.VBucketActive {
		w.branch(n)
	}
	n.disk, n.incarnation, n.loaded = n.vbucket, n.incarnation+1, uint8(n.high())
}

// stopWorker ends the streams into a node, and makes its agent forget them.
func (w *world) stopWorker(name string) {
	w.want(name, "")
	w.node(name).confirmed = 0
}

// A takeover has two halves, with a message in between.

func (w *world) handOver(name, producer string) status {
	if !w.receives(name, producer) || w.node(producer).state != mcbp.VBucketActive {
		return failed
	}
	w.node(name).receive(w.node(producer).changes)
	w.setState(producer, mcbp.VBucketDead, "")
	w.node(name).wanted, w.node(name).handedOver = "", true
	return succeeded
}

func (w *world) takeOver(name string) {
	w.node(name).handedOver = false
	w.setState(name, mcbp.VBucketActive, "")
}

// verb is the kind of a command.
type verb string

// command is a request of the manager in comparable form. Which arguments count depends
// on the verb.
type command struct {
	verb  verb
	state mcbp.VBucketState
	// nodes has a producer, some consumers, or a chain.
	nodes, topology string
	from, to        uint64
	flag            bool
	// incarnation is the one that the command names, if any.
	incarnation string
	value       unique.Handle[string]
}

func (c command) String() string {
	text := string(c.verb)
	if c.state != mcbp.VBucketMissing {
		text += " " + c.state.String()
	}
	return strings.Join(strings.Fields(text+" "+c.topology+" "+c.nodes), " ")
}

// status is how a command has ended, as far as the manager can tell.
type status uint8

const (
	succeeded status = iota
	failed
	needsRollback
)

// reply only has what its command asks for, so that worlds that look the same to the manager share
// its work.
type reply struct {
	status status
	node   machine
	store  stored
	health health
	number uint64
	flag   bool
}

// execute carries out a command for a node, or for the store.
func (w *world) execute(to string, c command) reply {
	switch to {
	case theStore:
		return w.executeInStore(c)
	case theHealthCheck:
		return reply{health: w.health()}
	}
	n := w.node(to)
	switch c.verb {
	case "start worker", "stop worker":
		if !n.reachable() {
			return reply{status: failed}
		}
		if c.verb == "start worker" {
			return reply{}
		}
		confirmed := n.confirmed
		w.stopWorker(to)
		return reply{number: confirmed}
	}
	if !n.answers() {
		return reply{status: failed}
	}
	switch c.verb {
	case "query":
		return reply{node: machine{
			vbucket: n.vbucket, disk: vbucket{changes: n.disk.changes},
			admits: n.admits, wanted: n.wanted, live: n.live, carried: n.carried,
			incarnation: n.incarnation, loaded: n.loaded,
		}}
	case "read backfill":
		return reply{flag: w.receives(c.nodes, to)}
	case "prepare", "demote":
		n.late, n.handedOver = command{}, false
	default:
		w.arrive(to) // a worker keeps the order of commands
	}
	ofMove := c.verb == "set" || c.verb == "delete"
	if (ofMove && !n.admits) || (c.incarnation != "" && c.incarnation != n.incarnationID()) {
		return reply{status: failed}
	}
	return w.change(to, c)
}

// arrive lets a late command take effect. Of a takeover, that is only the first half.
func (w *world) arrive(name string) {
	late := w.node(name).late
	w.node(name).late = command{}
	if late.verb == "take over" {
		w.handOver(name, late.nodes)
	} else if late.verb != "" {
		w.change(name, late)
	}
}

func (w *world) change(name string, c command) (r reply) {
	n := w.node(name)
	switch c.verb {
	case "apply":
		if c.nodes != n.wanted {
			w.want(name, "")
		}
		if c.state != mcbp.VBucketMissing {
			w.setState(name, c.state, c.topology)
		}
		if c.flag {
			return w.change(name, command{verb: "delete"})
		}
	case "set":
		w.setState(name, c.state, c.topology)
	case "delete":
		if n.state == mcbp.VBucketActive {
			return reply{status: failed}
		}
		touched := n.state == mcbp.VBucketDead && strings.Contains(n.changes, touch)
		w.disconnect(name)
		n.vbucket, n.disk = vbucket{}, vbucket{}
		if touched && !strings.Contains(w.saved, touch) && w.chain[0] != '-' && strings.Contains(w.chain, name) && !w.anyHas(touch) {
			w.broken = deletedUnsaved
		}
	case "stream":
		w.want(name, c.nodes)
		r.status = w.connect(name, c.flag)
	case "end streams":
		if strings.Contains(c.nodes, n.wanted) {
			w.want(name, "")
		}
	case "take over":
		if r.status = w.handOver(name, c.nodes); r.status == succeeded {
			w.takeOver(name)
		}
	case "expel":
		for _, consumer := range listOf(c.nodes) {
			if other := w.node(consumer); other.late.verb == "take over" && other.late.nodes == name {
				other.late = command{}
			}
		}
	case "persist":
		if n.high() < c.to {
			if !n.live || !w.receives(name, n.wanted) || w.node(n.wanted).high() < c.to {
				return reply{status: failed}
			}
			n.receive(w.node(n.wanted).changes[:c.to])
		}
		n.disk = n.vbucket
	case "admit":
		n.admits = true
	case "quiesce":
		r.flag, r.node.incarnation, n.admits = n.admits, n.incarnation, false
	case "demote":
		w.stopWorker(name)
		if c.flag && n.state == mcbp.VBucketActive {
			w.setState(name, mcbp.VBucketDead, "")
		}
	case "save":
		if c.to > 0 && (n.state != mcbp.VBucketReplica || n.high() < c.to) { // a dead copy serves no stream
			return reply{status: failed}
		}
		w.saved += without(n.changes[c.from:c.to], w.saved)
	}
	return r
}

func (w *world) anyHas(change string) bool {
	return slices.ContainsFunc(w.nodes[:], func(n machine) bool { return strings.Contains(n.changes, change) })
}

// These get commands as nodes do.
const theStore, theHealthCheck = "store", "health"

// health is the manager's view of each engine without querying it.
type health [len(nodeNames)]struct {
	audible bool
	noticed uint8
}

func (w *world) health() (h health) {
	for i := range h {
		h[i].audible, h[i].noticed = w.audible(nodeNames[i:i+1]), w.nodes[i].noticed
	}
	return h
}

func (w *world) executeInStore(c command) reply {
	switch c.verb {
	case "read bucket":
		return reply{store: stored{chain: w.chain, target: w.target, servers: w.servers, failedOver: w.failedOver, epoch: w.epoch}}
	case "read record":
		return reply{store: stored{record: w.record}}
	case "read marks":
		return reply{store: stored{marks: w.marks}}
	case "claim":
		w.epoch = c.to
	case "write chain":
		w.chain = c.nodes
	case "write bucket":
		w.servers, w.target = c.nodes, c.topology
	case "join":
		w.servers, w.chain = c.nodes, c.topology
	case "write marks":
		w.marks = c.value
	case "write record":
		w.record = c.value
		if !c.flag {
			w.warn(c.value.Value())
		}
	case "fail over":
		w.failedOver = c.nodes
	case "add back":
		if w.failedOver = without(w.failedOver, c.nodes); strings.ContainsAny(w.node(c.nodes).changes, without(w.diverged, w.saved)) {
			w.broken = addedBackUnsaved
		}
	}
	return reply{}
}

// warn releases the manager from the writes that the possible losses in its record include.
func (w *world) warn(record string) {
	if !strings.Contains(record, `"losses"`) {
		return
	}
	var content struct{ Losses []cluster.PossibleLoss }
	if err := json.Unmarshal([]byte(record), &content); err != nil {
		panic(err)
	}
	for _, change := range w.promised {
		if slices.ContainsFunc(content.Losses, func(l cluster.PossibleLoss) bool { return !writtenAt(change).Before(l.Since) }) {
			w.promised = without(w.promised, string(change))
		}
	}
}

// The promises.
const (
	lostInSilence    = "an acknowledged write is lost in silence"
	twoActives       = "a vbucket has two actives"
	majorityTaken    = "an active is left without a majority that its chain has"
	deletedUnsaved   = "a diverged change is deleted without being saved"
	addedBackUnsaved = "a node is added back before its diverged changes are saved"
	historiesMixed   = "a replica streams on top of changes that its active doesn't have"
	overcautious     = "a failover is refused after a single fault"
)

// judge records the promise that the world breaks, if any.
func (w *world) judge() {
	if active := w.chain[:1]; active != "-" && w.node(active).serves() && without(w.promised, w.node(active).changes) != "" {
		w.broken = lostInSilence
	}
	actives, unsaved := 0, without(w.diverged, w.saved)
	for i := range w.nodes {
		name, n := nodeNames[i:i+1], &w.nodes[i]
		unsaved = without(unsaved, n.changes)
		// A node that was failed over may not know. It is harmless as long as it can't acknowledge
		// a durable write.
		if n.serves() && !strings.Contains(w.failedOver, name) {
			actives++
		} else if n.serves() && !strings.Contains(w.chain, name) && w.acknowledges(name) {
			actives += 2
		}
	}
	if actives > 1 {
		w.broken = twoActives
	}
	if unsaved != "" {
		w.broken = deletedUnsaved
	}
}

func (w *world) String() string {
	text := "map " + w.chain
	if w.target != "" {
		text += "→" + w.target
	}
	for i, n := range w.nodes {
		if n.state == mcbp.VBucketMissing {
			continue
		}
		text += fmt.Sprintf(" | %c %v %s", nodeNames[i], n.state, n.changes)
		if n.topology != "" {
			text += " [" + n.topology + "]"
		}
		if n.live {
			text += " from " + n.wanted
		}
	}
	return text
}

// copies returns the answer to a query at a time.
func (m *machine) copies(now time.Time) workercmd.Copies {
	answer := workercmd.Copies{Admits: m.admits, Load: m.incarnationID(), Copies: map[uint16]workercmd.Copy{}}
	if !m.admits && m.state == mcbp.VBucketActive {
		answer.Loaded = map[uint16]uint64{0: uint64(m.loaded)}
	}
	if m.state != mcbp.VBucketMissing {
		vbCopy := workercmd.Copy{
			State: m.state, HighSeqno: m.high(), Complete: m.high(),
			HighPrepared: m.preparedSeqno(), Persisted: m.disk.high(), UUID: m.uuid(),
		}
		for chain := range strings.FieldsSeq(m.topology) {
			vbCopy.Topology = append(vbCopy.Topology, listOf(chain))
		}
		answer.Copies[0] = vbCopy
	}
	if m.wanted == "" {
		return answer
	}
	silence := now.Sub(timeAt(m.carried))
	answer.Wanted = map[uint16]string{0: m.wanted}
	answer.Heard = map[string]time.Duration{m.wanted: silence.Truncate(time.Minute) + time.Minute}
	answer.Silent = map[string]time.Duration{m.wanted: silence}
	if m.live {
		answer.Streams = map[uint16]string{0: m.wanted}
	}
	return answer
}
