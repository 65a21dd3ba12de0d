package interop

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/needs"
)

var olderEngine = flag.String("engine.older", "", "the daemon of an engine 7.6, to mix with the 8.0 of -engine")

// mixedHosts is a cluster in which each machine has its own engine version.
type mixedHosts struct {
	*hosts
	bucket *gocb.Bucket
	// written has the documents of all steps so far.
	written []*durableWork
}

// startMixedHosts starts three members with one engine, and the spare machine n3 with another.
func startMixedHosts(t *testing.T, members, spare string) *mixedHosts {
	needs.That(t, members != "" && spare != "", "-engine and -engine.older")
	h := &mixedHosts{hosts: initHosts(newEmptyCluster(t), 4, 1,
		// only 8.0 can copy files, so plans depend on versions
		"vbuckets: 1024", "vbuckets: 16\n    eviction: full_eviction\n    copy: files",
		"replicas: 1", "replicas: 2", "auto_failover:", "# auto_failover:", `- {name: "n3"`, "#",
	)}
	for node, program := range []string{members, members, members, spare} {
		h.edit(h.path(fmt.Sprintf("cluster/n%d/agent.yaml", node)), *engine, filepath.Join(h.installation(node), "bin", "memcached"))
		h.install(node, program)
	}
	h.start()
	h.bucket = h.sdk(h.user("add", "shop", "--role", "bucket_full_access:orders"))
	return h
}

// installation is a symbolic link that stands for a machine's /opt/couchbase.
func (h *mixedHosts) installation(node int) string { return h.path(fmt.Sprint("opt-n", node)) }

func (h *mixedHosts) install(node int, program string) {
	root, err := filepath.Abs(filepath.Dir(filepath.Dir(program)))
	require.NoError(h.t, err)
	require.NoError(h.t, os.RemoveAll(h.installation(node)))
	require.NoError(h.t, os.Symlink(root, h.installation(node)))
}

// underLoad runs a step while clients write durably, and then reads back every document of this and
// all earlier steps.
func (h *mixedHosts) underLoad(name string, step func()) {
	h.t.Log(name)
	work := h.writeDurably(h.bucket)
	h.written = append(h.written, work)
	awaitWrites := func() {
		wanted := work.acks.Load() + 100
		h.eventually("durable writes succeed", func() error {
			if missing := wanted - work.acks.Load(); missing > 0 {
				return fmt.Errorf("%d are missing", missing)
			}
			return nil
		})
	}
	awaitWrites()
	step()
	awaitWrites()
	work.end()
	for _, work := range h.written {
		h.requireDurable(work)
	}
}

func (h *mixedHosts) add(node int) {
	at := func(port string) string { return net.JoinHostPort(hostAddress(node), port) }
	h.must("nodes", "add", fmt.Sprint("n", node, "=", at(h.port)), "--agent", at(h.agent), "--system-port", h.system)
}

// failOver kills an engine and fails it over. It returns a function that brings the node back.
func (h *mixedHosts) failOver(node int) (addBack func()) {
	p := h.engines[node]
	p.kill()
	h.must("failover", p.name)
	return func() {
		p.start()
		h.must("add-back", p.name)
		h.must("rebalance")
	}
}

// replaceEngine follows the manual's steps for an upgrade by hand, up to the start of the other
// version on the same files.
func (h *mixedHosts) replaceEngine(node int, program string) {
	p := h.engines[node]
	h.must("wait", "--settled")
	h.must("failover", "--graceful", p.name)
	p.terminate()
	h.install(node, program)
	p.start()
}

// terminate stops a process cleanly.
func (p *process) terminate() {
	t := p.cluster.t
	program := "/proc/" + p.pid(t) + "/exe" // a process that has exited has none, even before its shell collects it
	p.signal("TERM")
	p.cluster.eventually(p.name+" has exited", func() error {
		if _, err := os.Readlink(program); !errors.Is(err, os.ErrNotExist) {
			return cmp.Or(err, errors.New("it is still running"))
		}
		return nil
	})
	require.NoError(t, p.lifeline.Close())
	require.NoError(t, p.cmd.Wait())
	p.cmd = nil
}

func TestEnginesOfTwoVersionsAreMixedAndUpgraded(t *testing.T) {
	h := startMixedHosts(t, *olderEngine, *engine)
	h.underLoad("a newer node joins", func() {
		h.add(3)
		h.must("rebalance")
	})
	for _, node := range []int{3, 0} { // first older replicas take over from a newer active, then newer ones from an older active
		var addBack func()
		h.underLoad(fmt.Sprintf("n%d is failed over", node), func() { addBack = h.failOver(node) })
		h.underLoad(fmt.Sprintf("n%d is added back", node), addBack)
	}
	for node, p := range h.engines[:3] {
		h.underLoad(p.name+" is upgraded", func() {
			h.replaceEngine(node, *engine)
			h.must("add-back", p.name)
			h.must("rebalance")
		})
	}
	h.must("verify", "orders", "--values")
}

// 7.6 can't read the files of 8.0, so the manual's way back is to replace the node with
// an empty one.
func TestADowngradeNeedsAnEmptyDisk(t *testing.T) {
	h := startMixedHosts(t, *engine, *olderEngine)
	h.underLoad("the older engine starts on the newer one's files", func() {
		h.replaceEngine(2, *olderEngine)
		h.must("add-back", "n2")
		_, err := h.command("rebalance")
		assert.ErrorContains(t, err, "Failed to create bucket [orders]: CouchKVStore::initialize: openDB error:incorrect version in header")
	})
	h.underLoad("an empty older node replaces it", func() {
		h.add(3)
		assert.Contains(t, h.must("plan", "--keep", "n0,n1,n3"), `n3: the engine has version "7.6.`)
		h.must("nodes", "retire", "n2")
		h.must("rebalance")
	})
	h.must("verify", "orders", "--values")
}
