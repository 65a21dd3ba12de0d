package restarts

import (
	"encoding/binary"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/engine/daemon"
	"github.com/shearpin/shearpin/test/support/clustertest"
	"github.com/shearpin/shearpin/test/support/testbed"
)

var program = flag.String("engine", "", "run the tests that use a fleet on real engines: the path of their daemon, memcached")

// fleet is a cluster whose engines are either embedded, in virtual time, or real. Its bucket is
// called "b".
type fleet struct {
	t       *testing.T
	bed     *testbed.Bed // nil if the engines are real
	version kvnode.Version
	config  rebalance.Config
	manager *rebalance.Cluster
	hosts   map[string]*host
}

type host struct {
	addr, dir string
	faults    *fault.Script
	daemon    *daemon.Node
	// The latest engine is either embedded or a process.
	embedded *kvnode.Node
	process  *os.Process
	// end stops the engine. It is nil unless the engine is running.
	end func(signal syscall.Signal)
}

// inFleet starts the engines n0, n1, …, and a manager. version is only for embedded engines.
func inFleet(t *testing.T, nodes int, version kvnode.Version, test func(t *testing.T, f *fleet)) {
	t.Helper()
	run := func(t *testing.T) {
		f := &fleet{t: t, version: version, hosts: map[string]*host{}, config: rebalance.Config{
			Store: store.NewMemory(), DivergedFolder: t.TempDir(), Management: rebalance.Management{Disabled: true},
		}}
		f.prepare(nodes)
		f.manager = clustertest.Open(t, f.config)
		test(t, f)
	}
	if *program != "" {
		run(t)
	} else {
		synctest.Test(t, run)
	}
}

func (f *fleet) prepare(nodes int) {
	var shearpin string
	var err error
	if *program == "" {
		f.bed = testbed.For(f.t)
		f.config.Dial = f.bed.Dialer("manager")
	} else {
		shearpin, err = daemon.Build(f.t.Context(), f.t.TempDir())
		require.NoError(f.t, err)
		f.config.Credentials = kv.Credentials{User: daemon.User, Password: "password"}
	}
	for i := range nodes {
		name := fmt.Sprint("n", i)
		h := &host{addr: name + ":11210", dir: filepath.Join(f.t.TempDir(), name), faults: fault.NewScript(1)}
		if *program != "" {
			h.addr, err = daemon.FreeAddress(f.t.Context())
			require.NoError(f.t, err)
			h.daemon, err = daemon.Prepare(f.t.Context(), daemon.Options{
				Shearpin: shearpin, Program: *program, Dir: h.dir, Addr: h.addr, Password: f.config.Credentials.Password,
			})
			require.NoError(f.t, err)
		}
		f.hosts[name] = h
		f.config.Nodes = append(f.config.Nodes, rebalance.Node{Name: name, Addr: h.addr})
		f.t.Cleanup(func() { f.signal(name, syscall.SIGKILL) })
		f.start(name)
	}
}

func (h *host) dataDir() string { return filepath.Join(h.dir, "data") }

func (f *fleet) start(name string) {
	h := f.hosts[name]
	if h.daemon == nil {
		node := f.bed.StartEngine(name, name, h.dataDir(), func(o *kvnode.Options) {
			o.Version = f.version
			o.Faults = h.faults
			o.AbortsWrongWrites = true
			o.CheckpointItems = 2 // so that replicas catch up by backfill
		})
		h.embedded = node
		h.end = func(signal syscall.Signal) {
			if signal == syscall.SIGKILL {
				node.Kill()
			}
			assert.NoError(f.t, node.Close())
		}
		return
	}
	require.NoError(f.t, os.RemoveAll(h.daemon.Ready))
	process := exec.Command(h.daemon.Command[0], h.daemon.Command[1:]...)
	require.NoError(f.t, process.Start())
	h.process = process.Process
	h.end = func(signal syscall.Signal) {
		assert.NoError(f.t, process.Process.Signal(signal))
		if err := process.Wait(); signal != syscall.SIGKILL {
			assert.NoError(f.t, err)
		}
	}
	f.await("the engine listens", func() bool {
		text, err := os.ReadFile(h.daemon.Ready)
		return err == nil && len(text) > 0
	})
}

func (f *fleet) stop(name string) { f.signal(name, syscall.SIGTERM) }

func (f *fleet) signal(name string, signal syscall.Signal) {
	if h := f.hosts[name]; h.end != nil {
		h.end(signal)
		h.end = nil
	}
}

func (f *fleet) await(what string, done func() bool) {
	f.t.Helper()
	for deadline := time.Now().Add(2 * time.Minute); !done(); <-time.After(250 * time.Millisecond) {
		require.True(f.t, time.Now().Before(deadline), "timed out waiting until %s", what)
	}
}

// elapse keeps a fault going, or paces a client. That takes no time unless the engines are real. To
// wait for work, use await.
func (*fleet) elapse(d time.Duration) { <-time.After(d) }

// awaitInSync waits until the copies match the map, and every replica is in sync.
func (f *fleet) awaitInSync() {
	f.t.Helper()
	f.await("all replicas are in sync", func() bool {
		report, err := f.manager.Janitor(f.t.Context())
		return err == nil && report.Problem() == nil && f.status().Map.OutOfSync == 0
	})
}

func (f *fleet) status() rebalance.BucketStatus {
	status, err := f.manager.Status(f.t.Context())
	require.NoError(f.t, err)
	return status.Buckets[0]
}

func (f *fleet) chains() vbmap.Map {
	chains, err := f.manager.Map(f.t.Context(), "b")
	require.NoError(f.t, err)
	return chains
}

func (f *fleet) active() string { return f.chains()[0].Active() }

// rebalance moves the bucket to the nodes in keep, or to all members.
func (f *fleet) rebalance(keep ...string) {
	f.t.Helper()
	run, err := f.manager.Rebalance(f.t.Context(), rebalance.Request{Keep: keep})
	require.NoError(f.t, err)
	report, err := run.Wait(f.t.Context())
	require.NoError(f.t, err)
	require.NoError(f.t, report.Err)
	f.awaitInSync()
}

func (f *fleet) failOver(name string) {
	f.t.Helper()
	_, err := f.manager.Failover(f.t.Context(), rebalance.FailoverRequest{Nodes: []string{name}})
	require.NoError(f.t, err)
}

func (f *fleet) addBack(name string) {
	f.t.Helper()
	f.await(name+" is added back", func() bool { return f.manager.AddBack(f.t.Context(), name) == nil })
}

// connect returns a new connection to the bucket on a node.
func (f *fleet) connect(name string) *kv.Client { return f.connectTo(name, "b") }

func (f *fleet) connectTo(name, bucket string) *kv.Client {
	f.t.Helper()
	endpoint := kv.Endpoint{Node: name, Addr: f.hosts[name].addr, Credentials: f.config.Credentials, Dial: f.config.Dial}
	client, err := kv.Connect(f.t.Context(), endpoint, bucket)
	require.NoError(f.t, err)
	f.t.Cleanup(func() { _ = client.Close() })
	return client
}

func (f *fleet) stats(name, group string) map[string]string {
	f.t.Helper()
	client := f.connect(name)
	defer client.Close()
	all := map[string]string{}
	require.NoError(f.t, client.Stats(f.t.Context(), group, func(key, value string) { all[key] = value }))
	return all
}

// send sends a request for each key in a collection to the active of vb 0, and requires success.
func (f *fleet) send(opcode mcbp.Opcode, collection uint32, keys ...string) {
	f.t.Helper()
	client := f.connect(f.active())
	requests := []mcbp.Packet{{Opcode: mcbp.OpHello, Value: binary.BigEndian.AppendUint16(nil, uint16(mcbp.FeatureCollections))}}
	for _, key := range keys {
		p := mcbp.Packet{Opcode: opcode, Key: append(mcbp.AppendCollectionID(nil, collection), key...)}
		if opcode == mcbp.OpSet {
			p.Extras = make([]byte, 8)
		}
		requests = append(requests, p)
	}
	for _, request := range requests {
		answer, err := client.Do(f.t.Context(), &request)
		require.NoError(f.t, err)
		require.Equal(f.t, mcbp.StatusSuccess, answer.Status(), "%v %q", request.Opcode, request.Key)
	}
}

// awaitPersisted waits until the nodes have persisted all of vb 0.
func (f *fleet) awaitPersisted(names ...string) {
	f.t.Helper()
	high := f.stats(f.active(), "vbucket-details 0")["vb_0:high_seqno"]
	for _, name := range names {
		f.await(name+" has persisted seqno "+high, func() bool {
			return f.stats(name, "vbucket-details 0")["vb_0:persistence_seqno"] == high
		})
	}
}

// paid is the ID of the collection that [fleet.setCollection] creates.
const paid = 8

// setCollection creates a collection, or changes its maximum TTL, and waits until the manager has
// stored the manifest.
func (f *fleet) setCollection(uid uint64, maxTTL int) {
	f.t.Helper()
	text := fmt.Appendf(nil, `{"uid":"%x","scopes":[{"name":"_default","uid":"0","collections":[`+
		`{"name":"_default","uid":"0"},{"name":"paid","uid":"%x","maxTTL":%d}]}]}`, uid, paid, maxTTL)
	require.NoError(f.t, f.connect(f.active()).SetManifest(f.t.Context(), kv.Manifest{UID: uid, Text: text}))
	f.await("the manifest is stored", func() bool {
		buckets, err := store.NewBuckets(f.t.Context(), f.config.Store)
		require.NoError(f.t, err)
		doc, err := buckets.Get(f.t.Context(), "b")
		require.NoError(f.t, err)
		stored, err := kv.ParseManifest(doc.Collections)
		return err == nil && stored.UID == uid
	})
}
