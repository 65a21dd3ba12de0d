package hosts

import (
	"context"
	"crypto/tls"
	"flag"
	"fmt"
	"math/rand/v2"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/support/realtime"
)

var (
	unattendedFor  = flag.Duration("unattended.for", 6*time.Minute, "how long the cluster without an operator gets faults")
	unattendedSeed = flag.Uint64("unattended.seed", 1, "chooses the hosts and durations of those faults")
	rebootOff      = flag.Duration("reboot.off", 45*time.Second, "how long a host is off during a reboot")
	rebootFlags    = flag.String("reboot.settings", "",
		"flags of shearpin auto-failover to measure reboots with, instead of init's settings")
)

// Faults follow a schedule, whether or not the cluster has recovered. The test only runs commands
// that read.
//
// The last fault always causes a failover. After a crash without one, the janitor promotes the
// replicas that are ahead, and only the next rebalance moves those few actives back.
func TestAClusterHealsWithoutAnOperator(t *testing.T) {
	const interval = 3 * time.Minute
	c := newBusy(t, 3, "--host n2=10.0.0.3")
	random := rand.New(rand.NewPCG(*unattendedSeed, 0))
	outlast := func() { realtime.Hold(time.Duration(45+random.IntN(30)) * time.Second) } // long enough for a failover
	faults := []struct {
		name   string
		strike func(*host)
	}{
		{"is cut off from the others", func(h *host) { c.split(h); outlast(); c.heal() }},
		{"loses power", func(h *host) { h.cut(); outlast(); h.boot() }},
		{"has its engine killed", func(h *host) { h.run("systemctl kill --signal KILL shearpin-engine") }},
		{"reboots", func(h *host) { h.shutDown(); outlast(); h.boot() }},
		{"has all its services killed", func(h *host) {
			h.run("systemctl kill --signal KILL shearpin shearpin-agent shearpin-engine shearpin-etcd")
		}},
	}
	stopPlainWrites := c.probe(gocb.DurabilityLevelNone) // they make copies diverge
	schedule := time.NewTicker(interval)
	defer schedule.Stop()
	var turns []int
	count := int(*unattendedFor / interval)
	for i := range count {
		if i%len(c.hosts) == 0 {
			turns = random.Perm(len(c.hosts))
		}
		fault, h := faults[(count-1-i)%len(faults)], c.hosts[turns[i%len(c.hosts)]]
		t.Logf("%s: %s %s", time.Now().Format(time.TimeOnly), h.node(), fault.name)
		fault.strike(h)
		<-schedule.C
		output, _ := c.try("shearpin status") // the cluster need not be healthy yet
		t.Logf("%d durable writes so far\n%s", len(c.writes()), output)
	}
	t.Log("plain writes:", stopPlainWrites())
	c.awaitAllBack()
	c.run("shearpin wait --healthy --balanced")
	reports := c.run("shearpin reports")
	t.Logf("%s\n%s", c.run("shearpin status"), reports)
	assert.Contains(t, reports, "has restored the placement")
	c.requireWrites()
}

// A client with an old map writes to a node that is cut off from the others.
func TestWritesToANodeThatWasCutOffAreSavedAndRestored(t *testing.T) {
	c := newBusy(t, 3, "--host n2=10.0.0.3")
	c.awaitAllBack()
	leader, _ := c.managers()
	h, chains := c.hostExcept(leader), c.chains(leader)
	login := kv.Credentials{User: "shop", Password: c.password}
	node, err := kv.Connect(t.Context(), kv.Endpoint{
		Addr: h.address() + ":11207", Credentials: login, TLS: &tls.Config{RootCAs: c.trustedCAs()},
	}, "orders")
	require.NoError(t, err)
	defer node.Close()
	c.split(h)
	var keys []string
	for i := 0; len(keys) < 100; i++ {
		key := fmt.Sprint("lost", i)
		if vb := vbmap.VBucketOf(key, len(chains)); chains[vb].Active() == h.node() {
			_, err := node.Set(t.Context(), vb, key, []byte(strconv.Quote(key)), 0, 0, 0)
			require.NoError(t, err)
			keys = append(keys, key)
		}
	}
	c.awaitStatus("other nodes have taken over")
	c.heal()
	c.awaitAllBack()
	_, err = c.documents.Get(keys[0], nil)
	require.ErrorIs(t, err, gocb.ErrDocumentNotFound)
	_, err = c.documents.Upsert(keys[0], "newer", nil)
	require.NoError(t, err)

	folder := regexp.MustCompile(`/var/lib/shearpin-agent/diverged/\S+`).FindString(c.run("shearpin status"))
	output := h.run("cd /etc/shearpin; " + strings.ReplaceAll(block(t, "copies.md", "backup restore FOLDER"), "FOLDER", folder))
	assert.Contains(t, output, "restored 99 documents")
	for i, key := range keys {
		assert.Contains(t, output, `"key":"`+key+`"`)
		found, err := c.documents.Get(key, nil)
		require.NoError(t, err)
		var value string
		require.NoError(t, found.Content(&value))
		if i == 0 {
			key = "newer"
		}
		assert.Equal(t, key, value)
	}
	c.requireWrites()
}

// The test logs for how long writes fail. A container boots in a second, so the host stays off for
// as long as a server would.
func TestOneHostReboots(t *testing.T) {
	c := newBusy(t, 3, "--host n2=10.0.0.3")
	if *rebootFlags != "" {
		c.run("shearpin auto-failover on " + *rebootFlags)
	}
	reboot := func(name string, h *host, turnOff func(*host)) {
		c.then(name, func() {
			stopPlain, stopDurable := c.probe(gocb.DurabilityLevelNone), c.probe(gocb.DurabilityLevelMajority)
			turnOff(h)
			realtime.Hold(*rebootOff)
			h.boot()
			c.awaitAllBack()
			c.t.Logf("plain writes: %s; durable writes: %s\n%s", stopPlain(), stopDurable(), c.run("shearpin reports"))
			c.run("shearpin rebalance") // the janitor may have promoted some replicas
		})
	}
	c.awaitAllBack()
	first, _ := c.managers()
	reboot("the leader's host shuts down", first, (*host).shutDown)
	second, _ := c.managers()
	standby := c.hostExcept(first, second) // a node's second failover would double its delay
	reboot("a standby's host shuts down", standby, (*host).shutDown)
	reboot("a standby's host loses power", standby, (*host).cut)
}

// awaitAllBack waits until the cluster is healthy with all its nodes. A node that has failed often
// waits for many minutes.
func (c *busyCluster) awaitAllBack() {
	require.EventuallyWithT(c.t, func(t *assert.CollectT) {
		output, err := c.try("shearpin wait --healthy --idle --managers --timeout 1m")
		require.NoError(t, err, output)
		output, err = c.try("shearpin status")
		require.NoError(t, err, output)
		assert.Contains(t, output, "0 of 1 used", "the count is reset when a node has its share again")
		assert.NotContains(t, c.run("shearpin status --json"), `"returns":`)
	}, 4*timeout, 5*time.Second)
}

// probe starts five writes a second, without waiting for the earlier ones. The returned function
// stops them, and describes their failures.
func (c *busyCluster) probe(level gocb.DurabilityLevel) (stop func() string) {
	ctx, cancel := context.WithCancel(c.t.Context())
	var (
		writers     sync.WaitGroup
		mu          sync.Mutex
		all, failed int
		first, last time.Time
	)
	write := func(key string) {
		began := time.Now()
		if _, err := c.documents.Upsert(key, 0, &gocb.UpsertOptions{DurabilityLevel: level, Timeout: 2500 * time.Millisecond}); err != nil {
			mu.Lock()
			defer mu.Unlock()
			if failed++; failed == 1 {
				first = began
			}
			last = time.Now()
		}
	}
	writers.Go(func() {
		ticker := time.NewTicker(200 * time.Millisecond)
		defer ticker.Stop()
		for ; ctx.Err() == nil; <-ticker.C {
			all++
			key := fmt.Sprint("probe", level, all)
			writers.Go(func() { write(key) })
		}
	})
	c.t.Cleanup(writers.Wait)
	return func() string {
		cancel()
		writers.Wait()
		return fmt.Sprintf("%d of %d failed, over %v", failed, all, last.Sub(first).Round(time.Second))
	}
}
