package interop

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/needs"
)

// The Node.js SDK shares its C++ core with the SDKs for Python, PHP and Ruby. It takes the list of
// nodes from a random seed, and opens a bucket on a random node of that list.

var nodeStarts = flag.Int("nodejs.starts", 1, "how many Node.js applications start in each phase of a restart")

// installNodeSDK returns the folder of the application, which is installed only once.
var installNodeSDK = sync.OnceValues(func() (string, error) {
	dir := filepath.Join(scratch, "nodejs")
	if err := os.CopyFS(dir, os.DirFS("testdata/nodejs")); err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(context.Background(), 3*killTimeout)
	defer cancel()
	// The SDK's binary is a package of its own, so no installation script is needed.
	install := exec.CommandContext(ctx, "npm", "ci", "--ignore-scripts", "--prefer-offline", "--no-audit", "--no-update-notifier")
	install.Dir = dir
	if output, err := install.CombinedOutput(); err != nil {
		return "", fmt.Errorf("npm install: %w: %s", err, output)
	}
	return dir, nil
})

// nodeApplications is a cluster of three machines, on which Node.js applications start.
type nodeApplications struct {
	*hosts
	folder string
	shop   kv.Credentials
	starts atomic.Int64
}

func newNodeApplications(t *testing.T) *nodeApplications {
	needs.Program(t, "node")
	needs.Program(t, "npm")
	folder, err := installNodeSDK()
	require.NoError(t, err)
	a := &nodeApplications{hosts: startHosts(t), folder: folder}
	a.shop = a.user("add", "shop", "--role", "bucket_full_access:*")
	return a
}

// startOne runs an application until it has stored some of its keys.
func (a *nodeApplications) startOne(bucket string, keys int) {
	var seeds []string
	for i := range a.engines {
		seeds = append(seeds, a.endpoint(i, a.shop).Addr)
	}
	ctx, cancel := context.WithTimeout(a.t.Context(), killTimeout)
	defer cancel()
	app := exec.CommandContext(ctx, "node", "start.js")
	app.Dir, app.Env = a.folder, append(os.Environ(),
		"SEEDS=couchbases://"+strings.Join(seeds, ","), "CA="+
			a.path("cluster/n0/ca.pem"), "LOGIN="+a.shop.User, "PASSWORD="+a.shop.Password,
		"BUCKET="+bucket, "KEYS="+strings.Join(spreadKeys(), " "), fmt.Sprint("NEEDED=", keys))
	output, err := app.CombinedOutput()
	number := a.starts.Add(1)
	assert.NoError(a.t, err, "start %d: %s", number, output)
}

// keepStarting starts one application after another. Each must store half of its keys, which is
// possible with any two nodes.
func (a *nodeApplications) keepStarting() (stop func()) {
	var isDone atomic.Bool
	var starting sync.WaitGroup
	starting.Go(func() {
		for !isDone.Load() {
			a.startOne("orders", len(spreadKeys())/2)
		}
	})
	return func() {
		isDone.Store(true)
		starting.Wait()
	}
}

// awaitStarts lets the current application finish, and some more.
func (a *nodeApplications) awaitStarts(phase string) {
	from := a.starts.Load()
	a.t.Logf("after start %d: %s", from, phase)
	for i := range int64(*nodeStarts) + 1 {
		a.eventually("an application starts", func() error {
			if a.starts.Load() <= from+i {
				return errors.New("it is still running")
			}
			return nil
		})
	}
}

// restart kills an engine, and starts it again. Applications that got their list before the kill
// may fail, as the manual says, so they finish while the engine is down.
func (a *nodeApplications) restart(node int) {
	a.engines[node].kill()
	a.awaitStarts(a.engines[node].name + " is down")
	a.engines[node].start()
	a.eventually("the engine listens", func() error { return a.login(a.endpoint(node, a.shop), "") })
}

// awaitList waits until the manager has given a restarted engine a list of nodes.
func (a *nodeApplications) awaitList(node int) {
	var list struct{ NodesExt []any }
	a.eventually("the engine has a list", func() error {
		_, _ = a.command("janitor") // only so as not to wait for its next run
		text, err := a.configOn(node, "")
		if err != nil {
			return err
		}
		return json.Unmarshal(text, &list)
	})
	assert.NotEmpty(a.t, list.NodesExt)
}

func TestNodeJSApplicationsStartWhileNodesRestart(t *testing.T) {
	a := newNodeApplications(t)
	a.must("auto-failover", "off")
	defer func() { t.Log(a.starts.Load(), "starts") }()
	defer a.keepStarting()()

	a.must("maintenance", "on", "--for", "1h", "--reason", "delays the admission")
	a.restart(0)
	a.awaitStarts("n0 isn't admitted")
	a.must("maintenance", "off")
	a.must("wait", "--healthy")
	a.startOne("orders", len(spreadKeys()))

	a.engines[1].kill()
	a.must("failover", "n1")
	a.restart(1)
	a.awaitList(1)
	a.awaitStarts("n1 is failed over")
	a.must("add-back", "n1", "--discard-diverged")
	a.must("buckets", "create", "stock", "--vbuckets", "8", "--replicas", "1")
	a.awaitStarts("n1 serves only the other bucket")
	a.startOne("stock", len(spreadKeys()))
	a.must("rebalance")

	for node, engine := range a.engines { // the steps of `machines restart`
		a.must("wait", "--healthy")
		a.must("machines", "hand-over", engine.name)
		a.restart(node)
		a.awaitList(node)
		a.awaitStarts(engine.name + " has restarted after its handover")
		a.must("add-back", engine.name, "--while-loading")
		a.must("wait", "--idle", "--up")
		a.must("rebalance")
	}
	a.startOne("orders", len(spreadKeys()))
}

// A node that returns serves the bucket that has waited for it, but still refuses the one that was
// failed over.
func TestNodeJSApplicationsOpenBothBucketsAfterAFailoverOfOne(t *testing.T) {
	a := newNodeApplications(t)
	a.must("buckets", "create", "cache", "--vbuckets", "8", "--replicas", "0")
	a.must("auto-failover", "on", "--after", "3s", "--add-back-after", "never")
	a.engines[2].kill()
	a.eventually("orders is failed over", func() error {
		out, _ := a.command("status", "--json") // it has an exit status of 1 while there are problems
		if servers := decoded[rebalance.Status](t, out).Buckets[1].Servers; len(servers) != 2 {
			return fmt.Errorf("its servers are %v", servers)
		}
		return nil
	})
	a.engines[2].start()
	for range 2 * *nodeStarts {
		a.startOne("cache", len(spreadKeys()))
		a.startOne("orders", len(spreadKeys()))
	}
	require.ErrorIs(t, a.login(a.endpoint(2, a.shop), "orders"), mcbp.StatusNoAccess)
}
