package interop

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	control "github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/support/realtime"
)

var (
	lifeFor      = flag.Duration("life.for", 0, "how long ordinary life goes on once the documents are loaded; at least one round")
	lifeHandover = flag.Duration("life.handover", killTimeout, "how long a handover may take; the package allows 1m")
	lifeOrders   = flag.Int("life.orders", 4000, "how many orders of 1 KB the shop has; real engines get memory for an eighth")
	lifeVBuckets = flag.Int("life.vbuckets", 16, "the vbuckets of the orders; the other buckets have 64 at most")
)

// life is a shop on three machines, with a spare one. The manager and the agent of n0 are never
// restarted, which would hide their leaks.
type life struct {
	*shop
	api     *control.Client
	members []int
	spare   int
	round   int
}

// A shop keeps working through everything that happens to a cluster sooner or later. No document is
// wrong, no request fails unless the manual says so, no warning is false, nothing needs an
// operator, and nothing leaks.
func TestTheSDKWorksThroughOrdinaryLife(t *testing.T) {
	l := startLife(t)
	began := time.Now()
	defer func() {
		for _, p := range append(l.agents, l.manager) {
			log := l.read(p.name + ".log")
			l.checkLog(p.name, log[:strings.LastIndex(log, "\n")+1], began)
		}
	}()
	l.lastInSync = began
	defer l.watchStatus()()
	steps := []struct {
		name string
		run  func()
	}{
		{"backup", l.backUp},
		{"first reboot", func() { l.reboot(l.members[0], "--certain", *lifeHandover) }},
		{"second reboot", func() { l.reboot(l.members[1], "--no-certain", l.timeout()) }},
		{"third reboot", func() { l.reboot(l.members[2], "--certain", *lifeHandover) }},
		{"comparison", l.compare},
		{"crash", l.crash},
		{"backup", l.backUp},
		{"replacement", l.replace},
		{"comparison", l.compare},
	}
	var usage figures
	for i := 0; i < len(steps) || time.Since(began) < *lifeFor; i++ {
		l.round = i / len(steps)
		step, stepBegan := steps[i%len(steps)], time.Now()
		step.run()
		l.settle()
		usage.add("", l.usage())
		t.Logf("round %d, %s: %v", l.round+1, step.name, time.Since(stepBegan).Round(100*time.Millisecond))
	}
	l.requireLevel(usage)
	l.requireCompactions()
	l.audit()
	l.eventually("the number of orders is unchanged", func() error {
		for _, b := range l.clusterStatus().Buckets {
			if b.Name == ordersBucket && b.Documents != nil && *b.Documents == uint64(*lifeOrders) {
				return nil
			}
		}
		return errors.New(l.must("buckets"))
	})
}

func startLife(t *testing.T) *life {
	pass := 30*time.Second + time.Duration(*lifeOrders)*360*time.Microsecond // an hour for ten million
	h := initHosts(newEmptyCluster(t), 4, 1, append(orderSettings(*lifeVBuckets, *lifeOrders), memberLine(3), spareLine(3),
		"add_back_after: 30s", "add_back_after: 1s", "verify_interval: 168h", fmt.Sprint("verify_interval: ", pass))...)
	h.nodes = slices.Concat(h.agents[:3], h.engines[:3])
	others, began := max(2000, *lifeOrders/100), time.Now()
	l := &life{
		shop: newShop(h, min(64, *lifeVBuckets), map[string]int{sessionsBucket: others, queueBucket: others, ordersBucket: *lifeOrders}),
		api:  control.NewSocketClient(h.path("c.sock")), members: []int{0, 1, 2}, spare: 3,
	}
	t.Cleanup(l.api.Close)
	l.open()
	l.settle()
	t.Logf("loaded in %v", time.Since(began).Round(time.Second))
	return l
}

// memberLine begins a node's line in cluster.yaml, and spareLine comments it out.
func memberLine(node int) string { return fmt.Sprintf(`- {name: "n%d"`, node) }
func spareLine(node int) string  { return fmt.Sprintf(`# {name: "n%d"`, node) }

// timeout limits work that grows with the data.
func (*life) timeout() time.Duration {
	return 2*killTimeout + time.Duration(*lifeOrders)*time.Millisecond/2
}

func (l *life) runOn(node int, args ...string) { require.NoError(l.t, l.tryOn(node, args...)) }

// tryOn runs a command in a machine's folder.
func (l *life) tryOn(node int, args ...string) error {
	ctx, cancel := context.WithTimeout(l.t.Context(), l.timeout()+killTimeout)
	defer cancel()
	command := exec.CommandContext(ctx, l.path("shearpin"), args...)
	command.Dir = l.path("cluster/" + l.engines[node].name)
	if output, err := command.CombinedOutput(); err != nil {
		return fmt.Errorf("shearpin %s: %w: %s", strings.Join(args, " "), err, output)
	}
	return nil
}

func (l *life) clusterStatus() rebalance.Status {
	status, err := l.api.Status(l.t.Context())
	require.NoError(l.t, err)
	return status.Status
}

func (l *life) watchStatus() (stop func()) {
	ctx, cancel := context.WithCancel(l.t.Context())
	var watching sync.WaitGroup
	watching.Go(func() {
		for ; ctx.Err() == nil; realtime.BackOff(250 * time.Millisecond) {
			asked := time.Now()
			if status, err := l.api.Status(ctx); err == nil {
				l.checkStatus(status.Status, asked)
			} else if ctx.Err() == nil {
				l.failf("no status", "%v", err)
			}
		}
	})
	return func() {
		cancel()
		watching.Wait()
	}
}

// settle ends an episode once the cluster has recovered by itself.
func (l *life) settle() {
	if now := time.Now(); l.during(now, now).kind != calm {
		l.runOn(0, "wait", "--settled", "--timeout", l.timeout().String())
		l.begin(episode{kind: calm})
	}
	l.awaitWork()
}

func (l *life) backUp() {
	l.runOn(0, "backup", "create-cluster", l.path("backups"), "--keep", "1")
	l.runOn(0, "backup", "check", l.path("backups"))
}

// compare reads up to 64 vbuckets of each bucket. The background comparison covers the rest.
func (l *life) compare() {
	for _, b := range l.clusterStatus().Buckets {
		count := min(64, b.VBuckets)
		first := l.rng.IntN(b.VBuckets - count + 1)
		l.runOn(0, "verify", b.Name, "--values", "--vbuckets", fmt.Sprint(first, "-", first+count-1))
	}
}

// reboot does what the package's units do, which are certain to stop, or a patching tool. The
// machine stays off until the applications have shown that they don't need it.
func (l *life) reboot(node int, mode string, timeout time.Duration) {
	engine, agent, began := l.engines[node], l.agents[node], time.Now()
	l.begin(episode{kind: rebooting, node: engine.name})
	if err := l.tryOn(node, "engine", "--hand-over", mode, "--timeout", timeout.String()); err != nil {
		l.failf("incomplete handover", "%v", err) // a long run has more to show
	}
	l.t.Logf("the handover of %s took %v", engine.name, time.Since(began).Round(100*time.Millisecond))
	engine.terminate()
	require.NoError(l.t, os.WriteFile(l.path("cluster/"+engine.name+"/engine/stopped"), nil, 0o600))
	if node != 0 {
		agent.terminate()
	}
	l.awaitWork()
	engine.start()
	if node != 0 {
		agent.start()
	}
}

// crash kills an engine. In every other round, it is back before its failover.
func (l *life) crash() {
	engine, before := l.engines[l.members[(l.round+1)%len(l.members)]], map[string]vbmap.Map{}
	for _, bucket := range shopBuckets {
		var err error
		before[bucket], err = l.api.Map(l.t.Context(), bucket)
		require.NoError(l.t, err)
	}
	l.begin(episode{kind: crashing, node: engine.name, maps: before})
	engine.kill()
	l.noteKill()
	if l.round%2 == 0 {
		l.eventually(engine.name+" is failed over", func() error {
			for _, b := range l.clusterStatus().Buckets {
				if b.Map.Nodes[engine.name].Active > 0 {
					return fmt.Errorf("it has actives of %s", b.Name)
				}
			}
			return nil
		})
		l.awaitWork()
	}
	engine.start()
}

// replace follows the manual's steps for replacing a node by hand. The old machine is erased, and
// becomes the spare.
func (l *life) replace() {
	old, new := l.members[1], l.spare
	name := l.engines[old].name
	l.begin(episode{kind: replacing, node: name})
	l.engines[new].start()
	l.eventually("the new engine listens", func() error { // or its agent would rightly warn that it doesn't
		conn, err := (&net.Dialer{}).DialContext(l.t.Context(), "tcp", l.local[new])
		if err != nil {
			return err
		}
		return conn.Close()
	})
	l.agents[new].start()
	l.runOn(new, "engine", "--wait")
	l.runOn(0, "nodes", "add", l.engines[new].name+"="+hostAddress(new)+":"+l.port,
		"--agent", hostAddress(new)+":"+l.agent, "--system-port", l.system)
	l.runOn(0, "nodes", "retire", name)
	l.runOn(0, "rebalance")
	l.edit(l.path("cluster/n0/cluster.yaml"), memberLine(old), spareLine(old), spareLine(new), memberLine(new))
	l.runOn(0, "reload")
	l.engines[old].terminate()
	l.agents[old].terminate()
	require.NoError(l.t, errors.Join(os.RemoveAll(l.path("cluster/"+name+"/engine")), os.Remove(l.path("cluster/"+name+"/agent.state"))))
	l.members, l.spare = []int{0, l.members[2], new}, old
}

func (l *life) usage() map[string]float64 {
	usage := map[string]float64{}
	l.addMetrics(usage, "manager", hostAddress(0)+":"+l.control)
	l.addMetrics(usage, "agent", hostAddress(0)+":"+l.monitoring)
	return usage
}

// requireLevel waits until each resource is back at its level from the middle third of the run.
// Memory is only judged in a long run, because the event log has to fill first.
func (l *life) requireLevel(usage figures) {
	for _, name := range slices.Sorted(maps.Keys(usage)) {
		if *lifeFor == 0 && strings.HasSuffix(name, "MiB") {
			continue
		}
		samples, margin := usage[name], margins[filepath.Base(name)]
		l.t.Logf("%s: %.0f", name, samples)
		middle := (&figures{name: samples[len(samples)/3 : 2*len(samples)/3]}).median(name)
		l.eventually(name+" levels off", func() error {
			if now := l.usage()[name]; now > middle*(1+margin.share)+margin.fixed {
				return fmt.Errorf("it is %.0f, up from %.0f", now, middle)
			}
			return nil
		})
	}
}

// requireCompactions makes sure that they were part of the run. Embedded nodes need none.
func (l *life) requireCompactions() {
	if *engine == "" {
		return
	}
	l.eventually("files are compacted", func() error {
		var metrics strings.Builder
		require.NoError(l.t, l.api.Metrics(l.t.Context(), &metrics))
		done := regexp.MustCompile(`shearpin_compaction_files_total{outcome="done"} [1-9].*`).FindString(metrics.String())
		if done == "" {
			return errors.New("none so far")
		}
		l.t.Log(done)
		return nil
	})
}
