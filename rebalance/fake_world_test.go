package rebalance

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
)

// fakeWorld simulates the nodes of one bucket in memory, as far as this package can observe
// engines. Every operation first passes a gate, where a test can refuse, block or observe it.
type fakeWorld struct {
	// purgeReads counts the queries for one vbucket's purge seqno.
	purgeReads atomic.Int32
	// hasDurableWrites makes an active's last write a durable one, which its seqnos only show once
	// it has a topology with two chains. A move then has to wait at its barrier.
	hasDurableWrites atomic.Bool

	// gate is called without locks held, before the operation happens. A refused operation has not
	// happened. Ops are numbered from 1 in the order in which they come to the gate.
	gate func(ctx context.Context, op fakeOp) error

	mu     sync.Mutex
	nodes  map[string]*fakeNode
	number int
	lastID uint64
	// violations lists the invariants that were violated.
	violations []string
	// down are the nodes that answer nothing and stream nothing, so the states of their copies are
	// invisible.
	down map[string]bool
	// flushed means that documents are deleted on request.
	flushed bool
	// failedOver are nodes that were failed over, and may be up again.
	failedOver map[string]bool
	// estimate and seqno, if they are set, say how far a backfill is and what a node's seqnos are.
	estimate func(vb uint16) kv.Estimate
	seqno    func(node string, vb uint16, info kv.SeqnoInfo) kv.SeqnoInfo
	// replications are those into each node that were started last.
	replications map[string]*fakeReplications
	connections  []*fakeKV
}

type fakeOp struct {
	Number     int
	Node, What string
	VB         uint16
}

func (o fakeOp) String() string { return fmt.Sprintf("%s of vb %d on %s", o.What, o.VB, o.Node) }

type fakeNode struct {
	exists bool
	// load is the uuid of the last CREATE_BUCKET.
	load string
	// quota is the bucket's memory.
	quota int64
	// admits says that clients are admitted; cold that the bucket is still being read from disk.
	admits, cold bool
	// state is the reported state of a bucket that exists but can't be selected; creates is how
	// many more attempts it takes to create it.
	state    string
	creates  int
	features []mcbp.Feature
	manifest kv.Manifest
	files    map[uint16]kv.FileSize
	config   []byte
	copies   map[uint16]*fakeCopy
	// behind says that its replicas are inside a snapshot.
	behind bool
	// isDiskSlow says that the last change of each replica is not persisted.
	isDiskSlow bool
	revision   int64
	// list is the configuration for clients that have selected no bucket, and listRevision its
	// revision.
	list         string
	listRevision int64
}

type fakeCopy struct {
	state    mcbp.VBucketState
	topology [][]string
	high     uint64
	log      []kv.FailoverEntry
	// wrong means that the data is corrupt although the seqno is right.
	wrong bool
}

func newFakeWorld(nodes int) *fakeWorld {
	w := &fakeWorld{
		nodes: map[string]*fakeNode{}, replications: map[string]*fakeReplications{}, down: map[string]bool{}, failedOver: map[string]bool{},
	}
	for i := range nodes {
		w.nodes[fmt.Sprintf("n%d", i)] = &fakeNode{copies: map[uint16]*fakeCopy{}}
	}
	return w
}

// pass takes an operation through the gate.
func (w *fakeWorld) pass(ctx context.Context, node, what string, vb uint16) error {
	w.mu.Lock()
	gate := w.gate
	w.number++
	op := fakeOp{w.number, node, what, vb}
	w.mu.Unlock()
	err := ctx.Err()
	if gate != nil {
		err = gate(ctx, op)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if err == nil && (w.down[node] || w.nodes[node] == nil) {
		return errDown
	}
	return err
}

// errDown is the error of every operation on a node that is down.
var errDown = errors.New("connection refused")

// setDown takes a node down, or up again. Its copies stay; streams from it and into it are gone.
func (w *fakeWorld) setDown(node string, down bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.down[node] = down
}

// takeDownForFailover takes a node down for a failover: from now on, other copies of its vbuckets
// may become active.
func (w *fakeWorld) takeDownForFailover(node string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.down[node], w.failedOver[node] = true, true
}

func (w *fakeWorld) setGate(gate func(ctx context.Context, op fakeOp) error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.gate, w.number = gate, 0
}

// violatef records the violation of an invariant.
func (w *fakeWorld) violatef(format string, args ...any) {
	w.violations = append(w.violations, fmt.Sprintf(format, args...))
}

// branch begins a new branch of a copy's history.
func (w *fakeWorld) branch(c *fakeCopy) {
	w.lastID++
	c.log = slices.Insert(c.log, 0, kv.FailoverEntry{UUID: w.lastID, Seqno: c.high})
}

// setState is SET_VBUCKET.
func (w *fakeWorld) setState(node string, vb uint16, state mcbp.VBucketState, topology [][]string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	copies := w.nodes[node].copies
	c := copies[vb]
	if c == nil {
		c = &fakeCopy{}
		w.branch(c)
		copies[vb] = c
		if state == mcbp.VBucketActive && w.holders(vb) > 0 && !w.flushed {
			w.violatef("vb %d: %s is made active from nothing while others have data", vb, node)
		}
	}
	if state == mcbp.VBucketActive && c.state != mcbp.VBucketActive {
		w.branch(c)
		w.handleActivation(node, vb)
	}
	c.state = state
	c.topology = topology
}

// handleActivation is called before a copy becomes active.
func (w *fakeWorld) handleActivation(node string, vb uint16) {
	for other, n := range w.nodes {
		if c := n.copies[vb]; other != node && c != nil && c.state == mcbp.VBucketActive && !w.failedOver[other] {
			w.violatef("vb %d: %s becomes active while %s is", vb, node, other)
		}
	}
}

// handleAdmission is called when clients are admitted. If a vbucket has two actives, one of them
// loses its writes.
func (w *fakeWorld) handleAdmission(node string) {
	for vb, c := range w.nodes[node].copies {
		if w.failedOver[node] && c.state == mcbp.VBucketActive {
			w.violatef("vb %d: clients are let in on %s, which was failed over", vb, node)
		}
		for other, n := range w.nodes {
			if o := n.copies[vb]; other != node && c.state == mcbp.VBucketActive &&
				o != nil && o.state == mcbp.VBucketActive && !w.failedOver[other] {
				w.violatef("vb %d: clients are let in on %s while %s is active too", vb, node, other)
			}
		}
	}
}

// holders counts the copies with data.
func (w *fakeWorld) holders(vb uint16) int {
	holders := 0
	for _, n := range w.nodes {
		if c := n.copies[vb]; c != nil && c.high > 0 {
			holders++
		}
	}
	return holders
}

func (w *fakeWorld) remove(node string, vb uint16) {
	w.mu.Lock()
	defer w.mu.Unlock()
	before := w.holders(vb)
	delete(w.nodes[node].copies, vb)
	if before == 1 && w.holders(vb) == 0 && !w.flushed {
		w.violatef("vb %d: %s deletes the last data", vb, node)
	}
}

// copyData makes the consumer's copy equal to the producer's; streams are instantaneous here.
func (w *fakeWorld) copyData(producer, consumer string, vb uint16) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.down[producer] || w.down[consumer] {
		return errDown
	}
	from, to := w.nodes[producer].copies[vb], w.nodes[consumer].copies[vb]
	if from == nil || to == nil || from.state == mcbp.VBucketDead || from.state == mcbp.VBucketPending || to.state == mcbp.VBucketActive {
		return mcbp.StatusNotMyVBucket
	}
	if to.high > from.high {
		w.violatef("vb %d: %s rolls back from %d to %d", vb, consumer, to.high, from.high)
	}
	if r := w.replications[consumer]; r != nil && from.high > to.high {
		r.carry(vb, from.high-to.high)
	}
	to.high, to.log = from.high, slices.Clone(from.log)
	return nil
}

// rollsBack reports whether a stream would take documents away from the consumer, and to where.
func (w *fakeWorld) rollsBack(producer, consumer string, vb uint16) (seqno uint64, back bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	from, to := w.nodes[producer].copies[vb], w.nodes[consumer].copies[vb]
	if from == nil || to == nil {
		return 0, false
	}
	return from.high, to.high > from.high
}

// write adds documents to every vbucket, on its active and the copies that stream from it.
func (w *fakeWorld) write(documents uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	served := map[uint16]bool{}
	for node, n := range w.nodes {
		for vb, c := range n.copies {
			served[vb] = served[vb] || (c.state == mcbp.VBucketActive && !w.down[node])
		}
	}
	for node, n := range w.nodes {
		for vb, c := range n.copies {
			if served[vb] && !w.down[node] && (c.state == mcbp.VBucketActive || c.state == mcbp.VBucketReplica) {
				c.high += documents
			}
		}
	}
}

// overrideStats changes what nodes report about backfills and seqnos. With nil, they report the
// real values.
func (w *fakeWorld) overrideStats(
	estimate func(vb uint16) kv.Estimate, seqno func(node string, vb uint16, info kv.SeqnoInfo) kv.SeqnoInfo,
) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.estimate, w.seqno = estimate, seqno
}

func (w *fakeWorld) statOverrides() (func(vb uint16) kv.Estimate, func(node string, vb uint16, info kv.SeqnoInfo) kv.SeqnoInfo) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.estimate, w.seqno
}

// fakeKV is one connection to a node.
type fakeKV struct {
	world        *fakeWorld
	node, bucket string

	mu    sync.Mutex
	ctx   context.Context
	reset context.CancelCauseFunc
}

// restart restarts a node's engine. Its bucket is missing until it is created again from the data
// on disk, and clients are not admitted.
func (w *fakeWorld) restart(node string) {
	w.mu.Lock()
	n := w.nodes[node]
	n.exists, n.admits = false, false
	n.list, n.listRevision, n.config = "", 0, nil
	into := maps.Clone(w.replications)
	w.mu.Unlock()
	for consumer, r := range into {
		r.breakStreams(func(producer string) bool { return consumer == node || producer == node })
	}
	w.reconnect(node)
}

// reconnect drops all connections to a node, and opens them again.
func (w *fakeWorld) reconnect(node string) {
	w.mu.Lock()
	connections := slices.Clone(w.connections)
	w.mu.Unlock()
	for _, k := range connections {
		if k.node == node {
			k.Reset()
		}
	}
}

func (w *fakeWorld) network(*Cluster) links {
	return links{Dial: w.connect, Replicate: w.replicate}
}

func (w *fakeWorld) connect(node, bucket string) (engineconn.KV, error) {
	k := &fakeKV{world: w, node: node, bucket: bucket}
	k.Reset()
	w.mu.Lock()
	w.connections = append(w.connections, k)
	w.mu.Unlock()
	return k, nil
}

func (k *fakeKV) Reset() {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.reset != nil {
		k.reset(kv.ErrClosed)
	}
	k.ctx, k.reset = context.WithCancelCause(context.Background())
}

func (k *fakeKV) Close() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.reset(kv.ErrClosed)
	return nil
}

// pass takes a request through the gate. It ends with the connection.
func (k *fakeKV) pass(ctx context.Context, what string, vb uint16) error {
	k.mu.Lock()
	connection := k.ctx
	k.mu.Unlock()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(connection, func() { cancel(context.Cause(connection)) })()
	if err := k.world.pass(ctx, k.node, what, vb); err != nil {
		return err
	}
	return k.selectError()
}

// selectError is how a node refuses to select a bucket.
func (k *fakeKV) selectError() error {
	k.world.mu.Lock()
	defer k.world.mu.Unlock()
	n := k.world.nodes[k.node]
	if k.bucket == "" || (n.exists && n.state == "") {
		return nil
	}
	refused := &kv.StatusError{Op: mcbp.OpSelectBucket, Status: mcbp.StatusKeyNotFound}
	return &kv.ConnectError{Node: k.node, Step: kv.StepSelectBucket, Err: refused}
}

func (k *fakeKV) SetVBucket(ctx context.Context, vb uint16, state mcbp.VBucketState, topology [][]string) error {
	if err := k.pass(ctx, "state "+state.String(), vb); err != nil {
		return err
	}
	k.world.setState(k.node, vb, state, topology)
	return nil
}

func (k *fakeKV) VBucketState(ctx context.Context, vb uint16) (mcbp.VBucketState, error) {
	if err := k.pass(ctx, "look", vb); err != nil {
		return mcbp.VBucketMissing, err
	}
	k.world.mu.Lock()
	defer k.world.mu.Unlock()
	c := k.world.nodes[k.node].copies[vb]
	if c == nil {
		return mcbp.VBucketMissing, nil
	}
	return c.state, nil
}

func (k *fakeKV) DeleteVBucket(ctx context.Context, vb uint16) error {
	if err := k.pass(ctx, "delete", vb); err != nil {
		return err
	}
	k.world.remove(k.node, vb)
	return nil
}

func (k *fakeKV) VBuckets(ctx context.Context) (map[uint16]kv.VBucketInfo, error) {
	if err := k.pass(ctx, "query", 0); err != nil {
		return nil, err
	}
	k.world.mu.Lock()
	defer k.world.mu.Unlock()
	infos := map[uint16]kv.VBucketInfo{}
	for vb, c := range k.world.nodes[k.node].copies {
		infos[vb] = kv.VBucketInfo{
			State: c.state, Topology: c.topology, HighSeqno: c.high, CompleteSeqno: c.high, PersistedSeqno: c.high, UUID: c.log[0].UUID,
			NumItems: c.high,
		}
		if info := infos[vb]; k.world.nodes[k.node].isDiskSlow && c.state == mcbp.VBucketReplica {
			info.PersistedSeqno--
			infos[vb] = info
		}
		if k.world.nodes[k.node].behind && c.state == mcbp.VBucketReplica {
			info := infos[vb]
			info.CompleteSeqno--
			infos[vb] = info
		}
	}
	return infos, nil
}

func (k *fakeKV) VBucketStates(ctx context.Context) (map[uint16]kv.VBucketInfo, error) {
	infos, err := k.VBuckets(ctx)
	for vb, info := range infos {
		info.NumItems = 0
		infos[vb] = info
	}
	return infos, err
}

func (k *fakeKV) copyOf(vb uint16) (fakeCopy, error) {
	k.world.mu.Lock()
	defer k.world.mu.Unlock()
	c := k.world.nodes[k.node].copies[vb]
	if c == nil {
		return fakeCopy{}, mcbp.StatusNotMyVBucket
	}
	return *c, nil
}

func (k *fakeKV) VBucketSeqno(ctx context.Context, vb uint16) (kv.SeqnoInfo, error) {
	if err := k.pass(ctx, "seqno", vb); err != nil {
		return kv.SeqnoInfo{}, err
	}
	c, err := k.copyOf(vb)
	info := kv.SeqnoInfo{High: c.high, Persisted: c.high, UUID: uuidOf(c)}
	if k.world.hasDurableWrites.Load() && c.state == mcbp.VBucketActive && c.high > 0 {
		info.HighCompleted = c.high
		if len(c.topology) < 2 {
			info = kv.SeqnoInfo{High: c.high - 1, Persisted: c.high - 1, UUID: info.UUID}
		}
	}
	if _, reported := k.world.statOverrides(); reported != nil && err == nil {
		info = reported(k.node, vb, info)
	}
	return info, err
}

func (k *fakeKV) SeqnoPersistence(ctx context.Context, vb uint16, seqno uint64) error {
	if err := k.pass(ctx, "persistence", vb); err != nil {
		return err
	}
	c, err := k.copyOf(vb)
	if err == nil && c.high < seqno {
		return mcbp.StatusTemporaryFailure
	}
	return err
}

func (k *fakeKV) TakeoverEstimate(ctx context.Context, vb uint16, _ string) (kv.Estimate, error) {
	if err := k.pass(ctx, "estimate", vb); err != nil {
		return kv.Estimate{}, err
	}
	_, err := k.copyOf(vb)
	if reported, _ := k.world.statOverrides(); reported != nil && err == nil {
		return reported(vb), nil
	}
	return kv.Estimate{Status: "in-memory"}, err
}

func (k *fakeKV) FailoverLog(ctx context.Context, vb uint16) ([]kv.FailoverEntry, error) {
	if err := k.pass(ctx, "history", vb); err != nil {
		return nil, err
	}
	c, err := k.copyOf(vb)
	return slices.Clone(c.log), err
}

func (k *fakeKV) CreateBucket(ctx context.Context, _, config string) error {
	if err := k.pass(ctx, "create bucket", 0); err != nil {
		return err
	}
	k.world.mu.Lock()
	defer k.world.mu.Unlock()
	node := k.world.nodes[k.node]
	switch {
	case node.creates > 0:
		node.creates--
		return mcbp.StatusTemporaryFailure
	case node.exists:
		return mcbp.StatusKeyExists
	}
	node.exists = true
	node.load, _, _ = strings.Cut(strings.TrimPrefix(config, "uuid="), ";")
	_, settings, _ := strings.Cut(config, "max_size=")
	_, err := fmt.Sscanf(settings, "%d;", &node.quota)
	return err
}

func (k *fakeKV) DeleteBucket(ctx context.Context, _ string) error {
	if err := k.pass(ctx, "delete bucket", 0); err != nil {
		return err
	}
	k.world.mu.Lock()
	defer k.world.mu.Unlock()
	node := k.world.nodes[k.node]
	if !node.exists {
		return mcbp.StatusKeyNotFound
	}
	node.exists, node.admits, node.config, node.revision = false, false, nil, 0
	return nil
}

func (k *fakeKV) CloseBucket(ctx context.Context, name string) error {
	return k.DeleteBucket(ctx, name)
}

func (k *fakeKV) SetQuota(_ context.Context, bytes int64) error {
	if err := k.selectError(); err != nil {
		return err
	}
	k.world.mu.Lock()
	defer k.world.mu.Unlock()
	if k.world.down[k.node] {
		return errDown
	}
	k.world.nodes[k.node].quota = bytes
	return nil
}

func (k *fakeKV) BucketState(context.Context, string) (string, error) {
	k.world.mu.Lock()
	defer k.world.mu.Unlock()
	node := k.world.nodes[k.node]
	switch {
	case node == nil || k.world.down[k.node]:
		return "", errDown
	case node.exists && node.state == "":
		return kv.BucketReady, nil
	}
	return node.state, nil
}

func (k *fakeKV) Warm(ctx context.Context) (bool, error) {
	if err := k.pass(ctx, "warm-up", 0); err != nil {
		return false, err
	}
	k.world.mu.Lock()
	defer k.world.mu.Unlock()
	return !k.world.nodes[k.node].cold, nil
}

func (k *fakeKV) Connected(context.Context) (<-chan struct{}, error) {
	if err := k.selectError(); err != nil {
		return nil, err
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.world.mu.Lock()
	defer k.world.mu.Unlock()
	if k.world.down[k.node] {
		return nil, errDown
	}
	return k.ctx.Done(), nil
}

func (k *fakeKV) Pin(ctx context.Context) (engineconn.KV, string, error) {
	if _, err := k.Connected(ctx); err != nil {
		return nil, "", err
	}
	k.world.mu.Lock()
	defer k.world.mu.Unlock()
	return k, k.world.nodes[k.node].load, nil
}

func (k *fakeKV) EnableTraffic(ctx context.Context) error {
	if err := k.pass(ctx, "enable traffic", 0); err != nil {
		return err
	}
	k.world.mu.Lock()
	defer k.world.mu.Unlock()
	node := k.world.nodes[k.node]
	if node.cold {
		return mcbp.StatusTemporaryFailure
	}
	node.admits = true
	k.world.handleAdmission(k.node)
	return nil
}

func (k *fakeKV) DisableTraffic(ctx context.Context) error {
	if err := k.pass(ctx, "disable traffic", 0); err != nil {
		return err
	}
	k.world.mu.Lock()
	defer k.world.mu.Unlock()
	k.world.nodes[k.node].admits = false
	return nil
}

func (k *fakeKV) Admits(context.Context) (bool, error) {
	err := k.selectError()
	k.world.mu.Lock()
	defer k.world.mu.Unlock()
	return k.world.nodes[k.node].admits, err
}

func (k *fakeKV) Features(context.Context, []mcbp.Feature) ([]mcbp.Feature, error) {
	k.world.mu.Lock()
	defer k.world.mu.Unlock()
	node := k.world.nodes[k.node]
	if node == nil || k.world.down[k.node] {
		return nil, errDown
	}
	return node.features, nil
}

// VBucketFiles returns the sizes of the files that the node has; the others count as empty.
func (k *fakeKV) VBucketFiles(context.Context) (map[uint16]kv.FileSize, error) {
	k.world.mu.Lock()
	defer k.world.mu.Unlock()
	if node := k.world.nodes[k.node]; node != nil && !k.world.down[k.node] {
		return maps.Clone(node.files), nil
	}
	return nil, errDown
}

func (k *fakeKV) FileSize(_ context.Context, vb uint16) (uint64, error) {
	files, err := k.VBucketFiles(context.Background())
	return files[vb].File, err
}

func (k *fakeKV) Compact(ctx context.Context, vb uint16, _ time.Time) error {
	if err := k.pass(ctx, "compact", vb); err != nil {
		return err
	}
	k.world.mu.Lock()
	defer k.world.mu.Unlock()
	files := k.world.nodes[k.node].files
	files[vb] = kv.FileSize{File: files[vb].Data, Data: files[vb].Data}
	return nil
}

func (k *fakeKV) Manifest(context.Context) (kv.Manifest, error) {
	k.world.mu.Lock()
	defer k.world.mu.Unlock()
	if node := k.world.nodes[k.node]; node != nil && !k.world.down[k.node] {
		return node.manifest, nil
	}
	return kv.Manifest{}, errDown
}

func (*fakeKV) OpenDCP(context.Context, string, kv.Role) (net.Conn, error) {
	return nil, mcbp.StatusNotSupported
}

func (*fakeKV) Client(context.Context) (*kv.Client, error) { return nil, mcbp.StatusNotSupported }

func (k *fakeKV) SetManifest(ctx context.Context, m kv.Manifest) error {
	if err := k.pass(ctx, "manifest", 0); err != nil {
		return err
	}
	k.world.mu.Lock()
	defer k.world.mu.Unlock()
	k.world.nodes[k.node].manifest = m
	return nil
}

// ClusterConfig is the list of nodes, or the map of the bucket.
func (k *fakeKV) ClusterConfig(context.Context) ([]byte, error) {
	k.world.mu.Lock()
	defer k.world.mu.Unlock()
	node := k.world.nodes[k.node]
	switch {
	case node == nil || k.world.down[k.node]:
		return nil, errDown
	case k.bucket == "" && node.list != "":
		return []byte(node.list), nil
	case k.bucket != "" && node.config != nil:
		return node.config, nil
	}
	return nil, mcbp.StatusKeyNotFound
}

// lacksBucket reports whether the node does not have the bucket. Maps for such a node don't pass
// the gate.
func (k *fakeKV) lacksBucket() bool {
	k.world.mu.Lock()
	defer k.world.mu.Unlock()
	node := k.world.nodes[k.node]
	return node != nil && !node.exists
}

func (k *fakeKV) SetClusterConfig(ctx context.Context, bucket string, _, revision int64, config []byte) error {
	if bucket == publish.NodeList {
		return k.setNodeList(ctx, revision, config)
	}
	if !k.lacksBucket() {
		if err := k.pass(ctx, "configuration", 0); err != nil {
			return err
		}
	}
	k.world.mu.Lock()
	defer k.world.mu.Unlock()
	node := k.world.nodes[k.node]
	if revision < node.revision { // a restarted publisher sends the same map again
		k.world.violatef("%s gets revision %d after %d", k.node, revision, node.revision)
	}
	node.revision, node.config = revision, config
	return nil
}

func (k *fakeKV) setNodeList(ctx context.Context, revision int64, config []byte) error {
	if !k.lacksBucket() {
		if err := k.pass(ctx, "node list", 0); err != nil {
			return err
		}
	}
	k.world.mu.Lock()
	defer k.world.mu.Unlock()
	node := k.world.nodes[k.node]
	if revision < node.listRevision {
		k.world.violatef("%s gets the node list of revision %d after %d", k.node, revision, node.listRevision)
	}
	node.list, node.listRevision = string(config), revision
	return nil
}

// after waits for d in virtual time. Gates use it so that the order of operations depends on their
// durations, and not on chance.
func after(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// data is the high seqno of each vbucket's active.
func (w *fakeWorld) data() map[uint16]uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	data := map[uint16]uint64{}
	for node, n := range w.nodes {
		for vb, c := range n.copies {
			if c.state == mcbp.VBucketActive && !w.failedOver[node] {
				data[vb] = c.high
			}
		}
	}
	return maps.Clone(data)
}

func uuidOf(c fakeCopy) uint64 {
	if len(c.log) == 0 {
		return 0
	}
	return c.log[0].UUID
}

// Stats knows only the digests, and whether clients are admitted.
func (k *fakeKV) Stats(ctx context.Context, group string, each func(key, value string)) error {
	if group == "" {
		admits, err := k.Admits(ctx)
		each("ep_degraded_mode", fmt.Sprint(!admits))
		return err
	}
	if group == "dcp" { // no application streams from it
		return nil
	}
	var vb uint16
	if _, err := fmt.Sscanf(group, "vbucket-details %d", &vb); err == nil {
		k.world.purgeReads.Add(1)
		each(fmt.Sprintf("vb_%d:purge_seqno", vb), "0")
		return nil
	}
	if _, err := fmt.Sscanf(group, "vbucket-digest %d", &vb); err != nil {
		return mcbp.StatusKeyNotFound
	}
	if err := k.pass(ctx, "digest", vb); err != nil {
		return err
	}
	c, err := k.copyOf(vb)
	if err != nil {
		return err
	}
	each(fmt.Sprintf("vb_%d:high_seqno", vb), fmt.Sprint(c.high))
	each(fmt.Sprintf("vb_%d:uuid", vb), fmt.Sprint(uuidOf(c)))
	each(fmt.Sprintf("vb_%d:digest", vb), fmt.Sprintf("digest of %d, wrong %v", c.high, c.wrong))
	return nil
}

// kill crashes a node's engine and starts it again. It has lost the last documents of some
// vbuckets, and loads the listed vbuckets as active.
func (w *fakeWorld) kill(node string, lost map[uint16]uint64, active ...uint16) {
	w.mu.Lock()
	for vb, c := range w.nodes[node].copies {
		c.high -= lost[vb]
		if slices.Contains(active, vb) {
			c.state = mcbp.VBucketActive
		}
		if c.state == mcbp.VBucketActive {
			c.log = slices.DeleteFunc(c.log, func(e kv.FailoverEntry) bool { return e.Seqno > c.high })
			w.branch(c)
		}
	}
	w.mu.Unlock()
	w.restart(node)
}

// writeTo is a client that has found the new active of a vbucket before the map names it.
func (w *fakeWorld) writeTo(node string, vb uint16, documents uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.nodes[node].copies[vb].high += documents
}

// activeOf is the node whose copy is active, empty if there is none or if there are several.
func (w *fakeWorld) activeOf(vb uint16) (active string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for name, n := range w.nodes {
		if c := n.copies[vb]; c != nil && c.state == mcbp.VBucketActive {
			if active != "" {
				return ""
			}
			active = name
		}
	}
	return active
}
