package interop

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

var (
	allPairs   = flag.Bool("pairs", false, "try every pair of faults, with one replica and with two")
	pairsLevel = flag.Int("pairs.level", int(gocb.DurabilityLevelMajority),
		"the durability level of the writes: 1 majority, 2 majority and on the active's disk, 3 on the disks of a majority")
	betweenFaults = flag.Int64("pairs.writes", 300, "how many writes are acknowledged between two faults")
)

// exposedNode is a node that all faults can happen to.
type exposedNode struct {
	*process
	// engine is the node's own address; addr leads over the link.
	engine, admin string
	link          *link
	// older is a copy of its files from before.
	older string
}

// trouble is a fault of a node. It lasts until an operator ends it, unless end is nil.
type trouble struct {
	name string
	// prepare is called some writes before begin.
	prepare, begin, end func(n *exposedNode)
}

// killed has its last writes in memory only, as after any write of the level majority.
var (
	killed = trouble{"kill", (*exposedNode).stopDisk, (*exposedNode).die, (*exposedNode).live}
	frozen = trouble{"freeze", func(*exposedNode) {}, func(n *exposedNode) { n.signal("STOP") }, func(n *exposedNode) { n.signal("CONT") }}
	older  = trouble{"old files", (*exposedNode).copyFiles, (*exposedNode).restartWithOldFiles, nil}
	cut    = trouble{"cut link", func(*exposedNode) {}, func(n *exposedNode) { n.link.hang() }, func(n *exposedNode) { n.link.release() }}
)

var troubles = []trouble{killed, frozen, older, cut}

// newExposedCluster has four nodes that all hold the bucket.
func newExposedCluster(t *testing.T, replicas int) (*processCluster, []*exposedNode) {
	t.Helper()
	pc := newEmptyCluster(t)
	var nodes []*exposedNode
	for i := range 4 {
		name, n := fmt.Sprintf("n%d", i), &exposedNode{engine: freeAddress(t)}
		if *engine == "" {
			n.admin = freeAddress(t)
			n.process = pc.shearpin(name, "kvnode", "--listen", n.engine, "--name", name,
				"--data", pc.path(name), "--user", user, "--on-demand", "--admin", n.admin)
		} else {
			n.process = pc.node(name, n.engine)
		}
		n.link = newLink(t, n.engine)
		n.addr = n.link.addr
		n.start()
		pc.nodes, nodes = append(pc.nodes, n.process), append(nodes, n)
	}
	pc.manage(user,
		fmt.Sprintf("limits: {frozen: 2s}\nbuckets: [{name: %s, vbuckets: %d, replicas: %d}]\n", bucketName, vbuckets, replicas))
	pc.idle()
	return pc, nodes
}

// direct is the node without its link.
func (n *exposedNode) direct() kv.Endpoint {
	return kv.Endpoint{Node: n.name, Addr: n.engine, Credentials: kv.Credentials{User: user, Password: password}}
}

// stopDisk stops persistence until the process ends, so that new writes stay in memory.
func (n *exposedNode) stopDisk() {
	t := n.cluster.t
	t.Helper()
	if *engine != "" {
		stopPersistence(t, n.direct())
		return
	}
	rule := `{"match": {"node": "` + n.name + `"}, "do": {"action": "slow-disk", "kinds": ["write"]}}`
	request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+n.admin+"/faults", strings.NewReader(rule))
	require.NoError(t, err)
	request.Header.Set("Content-Type", "application/json")
	request.SetBasicAuth(user, password)
	answer, err := http.DefaultClient.Do(request)
	require.NoError(t, err)
	defer func() { _ = answer.Body.Close() }()
	var why bytes.Buffer
	_, err = why.ReadFrom(answer.Body)
	require.NoError(t, err)
	require.Less(t, answer.StatusCode, 300, "%s", why.String())
}

// stopPersistence is only understood by real engines.
func stopPersistence(t testing.TB, at kv.Endpoint) {
	t.Helper()
	const opStopPersistence = 0x80
	client, err := kv.Connect(t.Context(), at, bucketName)
	require.NoError(t, err)
	answer, err := client.Do(t.Context(), &mcbp.Packet{Opcode: opStopPersistence})
	require.NoError(t, err)
	require.Equal(t, mcbp.StatusSuccess, answer.Status())
	require.NoError(t, client.Close())
}

func (n *exposedNode) die() {
	n.kill()
	n.link.refuse()
}

func (n *exposedNode) live() {
	n.start()
	n.link.accept()
}

// copyFiles keeps the files as they are now. A process that does not run changes none.
func (n *exposedNode) copyFiles() {
	n.older = n.cluster.path(n.name + "-older")
	n.signal("STOP")
	n.cluster.eventually(n.name+" is stopped", func() error { return n.checkStopped() })
	require.NoError(n.cluster.t, os.CopyFS(n.older, os.DirFS(n.cluster.path(n.name))))
	n.signal("CONT")
}

func (n *exposedNode) restartWithOldFiles() {
	t := n.cluster.t
	n.die()
	require.NoError(t, os.RemoveAll(n.cluster.path(n.name)))
	require.NoError(t, os.Rename(n.older, n.cluster.path(n.name)))
	n.live()
}

// checkStopped returns an error while the node answers.
func (n *exposedNode) checkStopped() error {
	conn, err := (&net.Dialer{}).DialContext(n.cluster.t.Context(), "tcp", n.engine)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	hello := mcbp.Packet{Opcode: mcbp.OpHello}
	if _, err := conn.Write(hello.Frame()); err != nil {
		return err
	}
	if err := conn.SetReadDeadline(time.Now().Add(50 * time.Millisecond)); err != nil {
		return err
	}
	if _, err := conn.Read(make([]byte, 1)); err == nil {
		return fmt.Errorf("%s still answers", n.name)
	}
	return nil
}

// faultedNode is a node in trouble.
type faultedNode struct {
	node *exposedNode
	by   trouble
}

// outcome says which writes have survived.
type outcome struct {
	acked    int64
	lost     map[uint16]lostWrites
	unserved []uint16
	operator *operator
	// struck are the times of the faults.
	struck []time.Time
}

// strike injects a series of faults into nodes under writes, and then follows the advice of status.
func (pc *processCluster) strike(nodes []*exposedNode, what ...faultedNode) *outcome {
	pc.t.Helper()
	work := pc.startVBucketWriters(gocb.DurabilityLevel(*pairsLevel))
	work.more(pc, 10*vbuckets)
	for _, faulted := range what {
		faulted.by.prepare(faulted.node)
	}
	result := &outcome{}
	for _, faulted := range what {
		work.more(pc, *betweenFaults)
		result.struck = append(result.struck, time.Now())
		faulted.by.begin(faulted.node)
	}
	o := newOperator(pc, nodes, what)
	o.followAdvice()
	work.end()
	result.acked, result.operator = work.acks.Load(), o
	result.lost, result.unserved = work.check(pc)
	slices.Sort(result.unserved)
	for _, vb := range result.unserved[:min(1, len(result.unserved))] {
		why, err := pc.command("explain", bucketName, strconv.Itoa(int(vb)))
		pc.t.Logf("%s%v", why, err)
	}
	pc.t.Log("RESULT: ", result)
	pc.requireOneActive(nodes)
	return result
}

// requireOneActive asks all nodes that run for their actives.
func (pc *processCluster) requireOneActive(nodes []*exposedNode) {
	pc.t.Helper()
	pc.eventually("no vbucket has two actives", func() error {
		actives := map[uint16]string{}
		for _, n := range nodes {
			if n.cmd == nil {
				continue
			}
			client, err := kv.Connect(pc.t.Context(), n.direct(), bucketName)
			if errors.Is(err, mcbp.StatusKeyNotFound) { // it was failed over, and has had no bucket since its restart
				continue
			}
			if err != nil {
				return err
			}
			infos, err := client.VBucketStates(pc.t.Context())
			_ = client.Close()
			if errors.Is(err, mcbp.StatusConfigOnly) { // it only has the map for clients
				continue
			}
			if err != nil {
				return err
			}
			for vb, info := range infos {
				if info.State != mcbp.VBucketActive {
					continue
				}
				if other, twice := actives[vb]; twice {
					return fmt.Errorf("vb %d is active on %s and %s", vb, other, n.name)
				}
				actives[vb] = n.name
			}
		}
		return nil
	})
}

// unreportedLosses returns the vbuckets that lost writes without a warning before clients were
// admitted again.
func (o *outcome) unreportedLosses() (vbs []uint16) {
	for vb, lost := range o.lost {
		if !slices.ContainsFunc(o.operator.warned[vb], func(w warning) bool {
			return (lost.next.IsZero() || !w.given.After(lost.next)) && o.covers(w, lost)
		}) {
			vbs = append(vbs, vb)
		}
	}
	slices.Sort(vbs)
	return vbs
}

// justBefore is how long before a fault the last writes begin. A manager looks at nodes every now
// and then.
const justBefore = 5 * time.Second

// covers reports whether a warning is about writes that were lost.
func (o *outcome) covers(w warning, lost lostWrites) bool {
	if !w.since.IsZero() {
		return !w.since.After(lost.first)
	}
	return slices.ContainsFunc(o.struck, func(at time.Time) bool {
		return !lost.first.Before(at.Add(-justBefore)) && lost.last.Before(at.Add(justBefore))
	})
}

func (o *outcome) String() string {
	writes := 0
	for _, lost := range o.lost {
		writes += lost.count
	}
	unnamed := ""
	for _, vb := range o.unreportedLosses() {
		unnamed += fmt.Sprintf("; vb %d lost %v, warned of %v", vb, o.lost[vb], o.operator.warned[vb])
	}
	return fmt.Sprintf("%d writes acknowledged, %d of them lost in %d vbuckets, %d of these not named%s; %d vbuckets not served %v; %s",
		o.acked, writes, len(o.lost), len(o.unreportedLosses()), unnamed, len(o.unserved), o.unserved, strings.Join(o.operator.did, "; "))
}

// require fails the test for writes that were lost without a warning, and for vbuckets that advice
// has left without an active.
func (o *outcome) require(t *testing.T) {
	t.Helper()
	assert.Empty(t, o.unreportedLosses(), "acknowledged durable writes are lost, and nobody was told before")
	assert.Empty(t, o.unserved, "status advises nothing more, but clients can't use these vbuckets")
}

// Two faults in a row on two copies of a vbucket, and then only what status advises: no
// acknowledged durable write is lost without having been named before.
func TestTwoFaultsInARow(t *testing.T) {
	for _, replicas := range []int{1, 2} {
		for _, first := range troubles {
			for _, second := range troubles {
				if !*allPairs && (replicas != 1 || first.name != older.name || second.name != older.name) {
					continue
				}
				t.Run(fmt.Sprintf("%s, then %s, replicas %d", first.name, second.name, replicas), func(t *testing.T) {
					pc, nodes := newExposedCluster(t, replicas)
					pc.strike(nodes, faultedNode{nodes[0], first}, faultedNode{nodes[1], second}).require(t)
				})
			}
		}
	}
	if *allPairs {
		t.Run("the copy that returns first has missed what the two others acknowledged", func(t *testing.T) {
			pc, nodes := newExposedCluster(t, 2)
			pc.strike(nodes, faultedNode{nodes[2], killed}, faultedNode{nodes[0], killed}, faultedNode{nodes[1], killed}).require(t)
		})
	}
}

// One of two copies is frozen, and the other is killed and comes back with less data. Then only the
// frozen one has everything.
func TestTheOnlyReachableCopyHasLostWrites(t *testing.T) {
	restarted := trouble{"restart", killed.prepare, func(n *exposedNode) { n.die(); n.live() }, nil}
	pc, nodes := newExposedCluster(t, 1)
	pc.strike(nodes, faultedNode{nodes[1], frozen}, faultedNode{nodes[0], restarted}).require(t)
}

func decoded[T any](t testing.TB, text []byte) (value T) {
	t.Helper()
	require.NoError(t, json.Unmarshal(text, &value), "%s", text)
	return value
}
