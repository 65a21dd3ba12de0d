package hosts

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/needs"
	"github.com/shearpin/shearpin/test/support/realtime"
)

// requestInterval is how often an application starts a read, a plain write and a durable write.
const requestInterval = 100 * time.Millisecond

// Outcomes of requests, as testdata/load.js prints them.
const succeeded, ambiguous = "ok", "DurabilityAmbiguousError"

// request is one request of an application. Its kind is read, plain or durable.
type request struct {
	kind, key, outcome string
	ended              time.Time
}

// application uses an SDK with its default settings, and repeats no request.
type application struct {
	// stop waits for the requests in flight.
	stop func()

	mu       sync.Mutex
	requests []request
}

func (a *application) record(kind, key, outcome string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.requests = append(a.requests, request{kind, key, outcome, time.Now()})
}

func (a *application) hasStarted(t *assert.CollectT) {
	a.mu.Lock()
	defer a.mu.Unlock()
	assert.NotEmpty(t, a.requests)
}

// count returns how many requests of an application that has stopped had an outcome.
func (a *application) count(kind, outcome string) (n int) {
	for _, r := range a.requests {
		if r.kind == kind && r.outcome == outcome {
			n++
		}
	}
	return n
}

func outcomeOf(_ any, err error) string {
	switch {
	case err == nil:
		return succeeded
	case errors.Is(err, gocb.ErrDurabilityAmbiguous):
		return ambiguous
	}
	text, _, _ := strings.Cut(err.Error(), " | ")
	return text
}

func (c *tutorial) startGocb() *application {
	cluster, err := gocb.Connect(c.seeds, gocb.ClusterOptions{
		Username: "shop", Password: c.password, SecurityConfig: gocb.SecurityConfig{TLSRootCAs: c.trustedCAs()},
	})
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = cluster.Close(nil) })
	bucket := cluster.Bucket("orders")
	require.NoError(c.t, bucket.WaitUntilReady(timeout, &gocb.WaitUntilReadyOptions{
		ServiceTypes: []gocb.ServiceType{gocb.ServiceTypeKeyValue},
	}))
	documents := bucket.DefaultCollection()
	written := c.written
	ctx, cancel := context.WithCancel(c.t.Context())
	var running sync.WaitGroup
	c.t.Cleanup(running.Wait)
	a := &application{stop: func() { cancel(); running.Wait() }}
	write := func(kind string, n int, level gocb.DurabilityLevel) {
		key := fmt.Sprint("gocb-", kind, n)
		a.record(kind, key, outcomeOf(documents.Upsert(key, 1, &gocb.UpsertOptions{DurabilityLevel: level})))
	}
	running.Go(func() {
		ticker := time.NewTicker(requestInterval)
		defer ticker.Stop()
		for n := 0; ctx.Err() == nil; n++ {
			old := fmt.Sprint("order", n%written)
			running.Go(func() { a.record("read", old, outcomeOf(documents.Get(old, nil))) })
			running.Go(func() { write("plain", n, gocb.DurabilityLevelNone) })
			running.Go(func() { write("durable", n, gocb.DurabilityLevelMajority) })
			<-ticker.C
		}
	})
	return a
}

func (c *tutorial) startNodeJS() *application {
	node := exec.CommandContext(c.t.Context(), "node", "testdata/load.js")
	node.Env = append(os.Environ(), "NODE_PATH="+*nodeModules, "SEEDS="+c.seeds, "PASSWORD="+c.password,
		"CA="+filepath.Join(c.dir, "cluster/_access/ca.pem"), fmt.Sprint("WRITTEN=", c.written),
		fmt.Sprint("INTERVAL=", requestInterval.Milliseconds()))
	node.Stderr = os.Stderr
	input, err := node.StdinPipe()
	require.NoError(c.t, err)
	output, err := node.StdoutPipe()
	require.NoError(c.t, err)
	require.NoError(c.t, node.Start())
	var reading sync.WaitGroup
	a := &application{stop: func() {
		require.NoError(c.t, input.Close())
		defer time.AfterFunc(timeout, func() { _ = node.Process.Kill() }).Stop() // Wait reports it
		reading.Wait()
		require.NoError(c.t, node.Wait())
	}}
	reading.Go(func() {
		for lines := bufio.NewScanner(output); lines.Scan(); {
			kind, rest, _ := strings.Cut(lines.Text(), " ")
			key, outcome, _ := strings.Cut(rest, " ")
			a.record(kind, key, outcome)
		}
	})
	c.eventually(a.hasStarted)
	return a
}

// judge logs the outcomes of an application that has stopped, and checks them against the promises
// of a handover.
func (a *application) judge(t *testing.T, documents *gocb.Collection, replicas int) {
	outcomes := map[string][]string{}
	var broken int
	var lost []string
	for _, r := range a.requests {
		name := r.kind + ": " + r.outcome
		outcomes[name] = append(outcomes[name], r.ended.Format(time.TimeOnly))
		if r.outcome != succeeded && (r.kind != "durable" || (replicas > 1 && r.outcome != ambiguous)) {
			broken++
		}
		if r.outcome == succeeded && r.kind != "read" {
			if _, err := documents.Get(r.key, nil); err != nil {
				lost = append(lost, r.key+": "+outcomeOf(nil, err))
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(outcomes)) {
		times := outcomes[name]
		t.Logf("%5d %s, from %s to %s", len(times), name, times[0], times[len(times)-1])
	}
	assert.Zero(t, broken, "requests have failed")
	assert.Empty(t, lost)
	assert.NotEmpty(t, outcomes["durable: "+succeeded])
}

// newIdle follows the tutorial with some replicas and few vbuckets, and writes a few documents.
func newIdle(t *testing.T, replicas int) *busyCluster {
	return newIdleFrom(t, strings.Replace(tutorialInit(t), " --bucket", fmt.Sprintf(" --replicas %d --vbuckets 64 --bucket", replicas), 1))
}

// newIdleFrom is newIdle with the given commands for init.
func newIdleFrom(t *testing.T, commands string) *busyCluster {
	c := &busyCluster{tutorial: newDeployment(t, 3).install(commands), test: t}
	c.documents = c.connect()
	c.write(c.documents)
	c.run("shearpin wait --settled")
	return c
}

// lastStop returns what the handover printed when the engine last stopped.
func (h *host) lastStop() string {
	return h.run("journalctl --unit shearpin-engine | grep -E 'Stopping |Stopped |shearpin: |handed over|killing the engine' | tac | sed /Stopping/q | tac")
}

const handedOver = "the node has handed over"

func TestARebootIsNoOutage(t *testing.T) {
	for _, replicas := range []int{1, 2} {
		t.Run(fmt.Sprint("replicas=", replicas), func(t *testing.T) { rebootInTurn(t, replicas) })
	}
}

// rebootInTurn begins with the leader's host. A container boots in a second, so each stays off for
// as long as a server would.
func rebootInTurn(t *testing.T, replicas int) {
	c := newIdle(t, replicas)
	if _, err := exec.LookPath("prometheus"); err == nil {
		c.startPrometheus()
		c.awaitSeries(time.Now(), 6, "up == 1")
	}
	applications := map[string]*application{"gocb": c.startGocb()}
	if *nodeModules != "" {
		applications["Node.js"] = c.startNodeJS()
	}
	leader, _ := c.managers()
	second := c.hostExcept(leader)
	for _, h := range []*host{leader, second, c.hostExcept(leader, second)} {
		h.reboot(*rebootOff)
		c.run("shearpin wait --settled")
		stop := h.lastStop()
		t.Logf("%s%s: %s is back", stop, time.Now().Format(time.TimeOnly), h.node())
		assert.Contains(t, stop, handedOver)
	}
	for _, a := range applications {
		a.stop()
	}
	reports := c.run("shearpin reports")
	t.Logf("%s\n%s", c.run("shearpin status"), reports)
	assert.NotContains(t, reports, "rebuild")
	c.requireNoLoss()
	for _, sdk := range []string{"gocb", "Node.js"} {
		t.Run(sdk, func(t *testing.T) {
			needs.That(t, applications[sdk] != nil, "-node-modules")
			applications[sdk].judge(t, c.documents, replicas)
		})
	}
	t.Run("no alert", func(t *testing.T) {
		needs.Program(t, "prometheus")
		// The hosts share the disk and the memory of the machine that runs the test.
		fired, err := queryPrometheus(t.Context(), `count_over_time(ALERTS{alertstate="firing",alertname!~".*(Disk|Machine).*"}[1h])`)
		require.NoError(t, err)
		assert.Empty(t, fired)
	})
}

const patchingLine = "shearpin engine --hand-over --timeout 30m && reboot"

// patch starts a command that ends in a reboot. [host.awaitLogin] waits for that.
func (h *host) patch(line string) {
	h.run("touch /run/rebooting")
	h.runSoon("sh -c '" + line + "'")
}

func TestAPatchingToolRebootsAllHostsInTurn(t *testing.T) {
	page, err := os.ReadFile("../../docs/runbooks.md")
	require.NoError(t, err)
	require.Contains(t, string(page), patchingLine)
	c := newIdleFrom(t, tutorialInit(t))
	a := c.startGocb()
	for _, h := range c.hosts {
		h.patch(patchingLine)
	}
	for _, h := range c.hosts {
		h.awaitLogin()
	}
	c.run("shearpin wait --settled")
	a.stop()
	for _, h := range c.hosts {
		assert.Contains(t, h.lastStop(), handedOver)
		assert.Equal(t, []string{"1min", "1min"}, strings.Fields(h.run("systemctl show --value -p WatchdogUSec shearpin shearpin-agent")))
		assert.NotContains(t, h.run("journalctl --unit shearpin --unit shearpin-agent"), "Watchdog timeout")
	}
	assert.NotContains(t, c.run("shearpin reports"), "incomplete handover")
	c.requireNoLoss()
	a.judge(t, c.documents, 2)
	unclear := a.count("durable", ambiguous)
	assert.LessOrEqual(t, 500*unclear, unclear+a.count("durable", succeeded), "more than one durable write in 500 is ambiguous")
	c.step("the watchdogs end a hang", func(*deployment) { c.hangServices(c.hosts[1]) })
}

// hangServices freezes a host's manager and agent, and waits until systemd has restarted them.
func (c *busyCluster) hangServices(h *host) {
	h.run("systemctl kill --signal STOP shearpin shearpin-agent")
	c.eventually(func(t *assert.CollectT) {
		for _, unit := range []string{"shearpin", "shearpin-agent"} {
			assert.Contains(t, h.run("journalctl --unit "+unit), "Watchdog timeout")
		}
	})
	c.run("shearpin wait --healthy --managers")
	c.write(c.documents)
}

func TestPatchingStopsUntilAHostThatStaysOffIsReplaced(t *testing.T) {
	c := newIdle(t, 2)
	dead, others := c.hosts[1], []*host{c.hosts[0], c.hosts[2]}
	requireRefusal := func(cause string) {
		output, err := others[0].try("shearpin engine --hand-over --timeout 30s")
		require.Error(t, err, output)
		require.Regexp(t, "must not stop now: .*"+cause, output)
	}
	a := c.startGocb()

	// Only this host's own problem is no obstacle, so it goes first.
	dead.run("systemctl stop shearpin-etcd")
	requireRefusal("etcd could lose its quorum")
	for _, h := range others {
		h.patch(patchingLine)
	}
	dead.patch(strings.Replace(patchingLine, "reboot", "poweroff", 1))
	dead.awaitOff()
	c.awaitStatus("once it is healthy again") // its time for a restart is over
	requireRefusal("not all other nodes are up: n1")

	dead.reinstall()
	assert.NotContains(t, c.run("shearpin machines replace n1 n1=10.0.0.2 --yes"), "could not record")
	for _, h := range others {
		h.run("test -e /run/rebooting")
	}
	for _, h := range others {
		h.awaitLogin()
		assert.Contains(t, h.lastStop(), handedOver)
	}
	c.run("shearpin wait --settled")
	a.stop()
	t.Log(c.run("shearpin reports"))
	c.requireNoLoss()
	a.judge(t, c.documents, 2)
}

// Each reboot also takes the small disk away, so the node returns with older files.
func TestARebootWithAFullDiskFailsNoRequest(t *testing.T) {
	c := newIdleFrom(t, tutorialInit(t))
	c.step("by an operator", func(*deployment) { c.rebootWithFullDisk(c.hosts[1], "reboot") })
	c.step("by a patching tool", func(*deployment) { c.rebootWithFullDisk(c.hosts[2], patchingLine) })
}

func (c *busyCluster) rebootWithFullDisk(full *host, line string) {
	full.shrinkDisk()
	c.run("shearpin wait --settled")
	a := c.startGocb()
	full.fill(filler)
	const unsaved = 30
	binary := &gocb.UpsertOptions{Transcoder: gocb.NewRawBinaryTranscoder()}
	for i := range unsaved { // an engine only notices a full disk when it has to write
		_, err := c.documents.Upsert(fmt.Sprint("unsaved", full.node(), i), incompressible(10_000), binary)
		require.NoError(c.t, err)
	}
	c.awaitStatus("Make room on " + full.node())

	began := time.Now()
	full.patch(line)
	full.awaitLogin()
	c.t.Logf("the reboot took %v", time.Since(began).Round(time.Second))
	assert.Contains(c.t, full.lastStop(), handedOver)
	assert.Contains(c.t, full.lastStop(), "killing the engine")
	c.run("shearpin wait --settled")
	a.stop()
	a.judge(c.t, c.documents, 2)
	c.write(c.documents)
	for i := range unsaved {
		_, err := c.documents.Get(fmt.Sprint("unsaved", full.node(), i), nil)
		require.NoError(c.t, err)
	}
}

// requireNoLoss requires that the cluster heals by itself, and suspects no loss.
func (c *busyCluster) requireNoLoss() {
	c.t.Helper()
	c.awaitAllBack()
	require.NotRegexp(c.t, `may\s+(lack|have\s+lost)|diverged|acknowledge-loss`, c.run("shearpin status"))
}

// The delays let the other hosts stop before, during and after the first one's handover. They
// then wait in vain for their turns. With the longest delay, the last host is fenced meanwhile.
func TestAllHostsPowerOff(t *testing.T) {
	const untilFenced = 30 * time.Second
	c := newBusy(t, 3, "--host n2=10.0.0.3 --vbuckets 64")
	for _, delay := range []time.Duration{0, 1500 * time.Millisecond, 8 * time.Second, untilFenced} {
		c.step(fmt.Sprint(delay, " apart"), func(*deployment) {
			c.run("shearpin wait --settled")
			for _, h := range c.hosts {
				h.runSoon("poweroff")
				realtime.Hold(delay)
			}
			for _, h := range c.hosts {
				h.awaitOff()
			}
			for _, h := range c.hosts {
				h.boot()
			}
			for _, h := range c.hosts {
				h.awaitLogin()
				c.t.Log(h.lastStop())
			}
			if delay == untilFenced {
				require.Contains(c.t, c.hosts[2].run("journalctl --boot -1 --unit shearpin-agent"), "node_fenced")
			}
			c.requireNoLoss()
			c.requireWrites()
			c.t.Log(c.run("shearpin status"))
		})
	}
}

func TestOnlyARestartInPlaceSkipsTheHandover(t *testing.T) {
	c := newIdle(t, 1)
	for _, flags := range []string{"", "--run true", "--reboot"} {
		c.run("shearpin machines restart --yes --in-place " + flags)
		for _, h := range c.hosts {
			assert.NotRegexp(t, "shearpin: |"+handedOver, h.lastStop(), flags)
		}
	}
	c.hosts[0].run("systemctl restart shearpin-engine")
	assert.Contains(t, c.hosts[0].lastStop(), handedOver)
	c.requireNoLoss()
	c.write(c.documents)
}
