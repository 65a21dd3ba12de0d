package interop

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	control "github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/test/needs"
	"github.com/shearpin/shearpin/test/support/realtime"
)

var frozenFor = flag.Duration("frozen.for", 0, "how long a process is frozen in each long job, such as 45s; needs -engine")

const (
	// The small documents fill several of an agent's pages, and a client overwrites the large ones
	// at 3 MB/s. In 45 s, that is more than the quota of a persistent bucket.
	smallDocuments, largeDocuments, largeSize = 3000, 400, 100_000
	overwriteInterval                         = 33 * time.Millisecond
	// longestRefusal is how long an engine may take no write.
	longestRefusal = 10 * time.Second
)

// frozenCluster has a single vbucket, so that a job and the client meet in it.
type frozenCluster struct {
	*measurement
	// active, replica and spare are the numbers of the nodes, and stats has a connection to each.
	active, replica, spare int
	stats                  []*kv.Client
}

// longJob is a command that is under way while isMidway returns true. worker is the node whose
// agent has the most to do with it.
type longJob struct {
	args     []string
	worker   int
	isMidway func() bool
}

var longJobs = []struct {
	name    string
	prepare func(*frozenCluster) longJob
}{
	{"comparison of an active", func(c *frozenCluster) longJob { return c.comparing(c.active) }},
	{"comparison of a replica", func(c *frozenCluster) longJob { return c.comparing(c.replica) }},
	{"backup", func(c *frozenCluster) longJob {
		return longJob{c.backup("create", "orders", "backups", "--rate", "8MiB/s"), c.active, c.streams(c.active, "shearpin:backup:")}
	}},
	{"restore", func(c *frozenCluster) longJob {
		c.run(c.backup("create", "orders", "backups")...)
		before := c.number(c.active, "ep_num_ops_set_meta")
		return longJob{c.backup("restore", "backups", "orders", "--overwrite", "--rate", "8MiB/s"), c.active, func() bool {
			restored := c.number(c.active, "ep_num_ops_set_meta") - before
			return restored > 0 && restored < smallDocuments+largeDocuments
		}}
	}},
	{"keep-copy", func(c *frozenCluster) longJob {
		args := c.controlling("keep-copy", "orders", c.engines[c.active].name, "--vbuckets", "0", "--yes")
		return longJob{args, c.replica, c.streams(c.replica, "shearpin:diverged:")}
	}},
	{"move", func(c *frozenCluster) longJob {
		return longJob{c.controlling("rebalance", "--keep", c.withSpare(c.replica)), c.spare, func() bool {
			copies, err := c.stats[c.spare].VBuckets(c.t.Context())
			require.NoError(c.t, err)
			return copies[0].HighSeqno > 0 && copies[0].HighSeqno < smallDocuments+largeDocuments
		}}
	}},
	{"files", func(c *frozenCluster) longJob {
		c.must("buckets", "edit", "orders", "--copy", "files")
		keep := c.withSpare(c.active) // an active that is in memory would move by DCP
		plan := c.must("plan", "--keep", keep)
		needs.That(c.t, strings.Contains(plan, "1 of 1 new copies will be copied as files"), "engines that can copy files: "+plan)
		return longJob{c.controlling("rebalance", "--keep", keep), c.spare, func() bool {
			files, err := filepath.Glob(c.path("cluster/*/engine/data/*/snapshots/*/*"))
			require.NoError(c.t, err)
			return len(files) > 0
		}}
	}},
}

// Whichever of our processes freezes in a long job, the engines keep running and taking writes.
func TestAFrozenProcessHarmsNoEngine(t *testing.T) {
	t.Parallel()
	needs.That(t, *frozenFor > 0 && *engine != "", "-frozen.for and -engine")
	for _, kind := range []rebalance.BucketKind{rebalance.Persistent, rebalance.Ephemeral} {
		for _, job := range longJobs {
			for _, who := range []string{"manager", "agent", "command"} {
				if kind == rebalance.Ephemeral && job.name == "files" {
					continue
				}
				t.Run(fmt.Sprint(kind, "/", job.name, "/", who), func(t *testing.T) {
					t.Parallel()
					c := startFrozenCluster(t, kind)
					c.freezeIn(job.prepare(c), who)
				})
			}
		}
	}
}

func startFrozenCluster(t *testing.T, kind rebalance.BucketKind) *frozenCluster {
	settings := "128MiB\n    eviction: full_eviction"
	if kind == rebalance.Ephemeral {
		settings = "256MiB\n    kind: ephemeral"
	}
	c := &frozenCluster{measurement: &measurement{hosts: initHosts(newEmptyCluster(t), 3, 1, "vbuckets: 1024", "vbuckets: 1", "256MiB", settings)}}
	c.api = control.NewSocketClient(c.path("c.sock"))
	t.Cleanup(c.api.Close)
	c.start()
	m, err := c.api.Map(t.Context(), "orders")
	require.NoError(t, err)
	c.active = slices.IndexFunc(c.engines, func(p *process) bool { return p.name == m[0][0] })
	c.replica = slices.IndexFunc(c.engines, func(p *process) bool { return p.name == m[0][1] })
	c.spare = 0 + 1 + 2 - c.active - c.replica
	for node := range c.engines {
		client, err := kv.Connect(t.Context(), c.admin(node), "orders")
		require.NoError(t, err)
		t.Cleanup(func() { _ = client.Close() })
		c.stats = append(c.stats, client)
	}
	data := c.documentsOf("orders")
	defer data.Close()
	c.writeDocuments(data, smallDocuments, 16)
	for i := range largeDocuments {
		c.eventually("the disks keep up with the loading", func() error {
			_, err := data.Set(t.Context(), fmt.Sprint("large-", i), largeItem())
			return err
		})
	}
	c.awaitEqual()
	return c
}

func (c *frozenCluster) awaitEqual(flags ...string) {
	c.eventually("the copies are equal", func() error {
		_, err := c.command(append([]string{"verify", "orders"}, flags...)...)
		return err
	})
}

func largeItem() kv.Item {
	value := make([]byte, largeSize)
	_, _ = rand.Read(value) // it never fails
	return kv.Item{Value: value}
}

func (c *frozenCluster) controlling(args ...string) []string {
	return append(args, "--control", c.path("c.sock"))
}

func (*frozenCluster) backup(args ...string) []string {
	return slices.Concat([]string{"backup"}, args, []string{"--config", "cluster/n0/cluster.yaml"})
}

func (c *frozenCluster) comparing(node int) longJob {
	return longJob{c.controlling("verify", "orders", "--values"), node, c.streams(node, "shearpin:verify:")}
}

func (c *frozenCluster) withSpare(node int) string {
	return c.engines[node].name + "," + c.engines[c.spare].name
}

// eachStat fails the test if the engine has crashed or hangs.
func (c *frozenCluster) eachStat(node int, group string, each func(key, value string)) {
	ctx, cancel := context.WithTimeout(c.t.Context(), longestRefusal)
	defer cancel()
	require.NoError(c.t, c.stats[node].Stats(ctx, group, each), c.engines[node].name)
}

func (c *frozenCluster) number(node int, name string) (n int) {
	c.eachStat(node, "", func(key, value string) {
		if key == name {
			n, _ = strconv.Atoi(value)
		}
	})
	return n
}

// streams returns whether a connection with a prefix has begun to stream from a node.
func (c *frozenCluster) streams(node int, prefix string) func() bool {
	return func() (found bool) {
		c.eachStat(node, "dcp", func(key, value string) {
			found = found || (strings.Contains(key, prefix) && strings.HasSuffix(key, ":items_sent") && value != "0")
		})
		return found
	}
}

// overwrite keeps a client writing. stop returns the longest time in which no write succeeded.
func (c *frozenCluster) overwrite() (stop func() time.Duration) {
	ctx, cancel := context.WithCancel(c.t.Context())
	var writer sync.WaitGroup
	c.t.Cleanup(writer.Wait)
	data := c.documentsOf("orders")
	var longest time.Duration
	writer.Go(func() {
		defer data.Close()
		ticker := time.NewTicker(overwriteInterval)
		defer ticker.Stop()
		for i, last := 0, time.Now(); ctx.Err() == nil; <-ticker.C {
			attempt, done := context.WithTimeout(ctx, time.Second)
			_, err := data.Set(attempt, fmt.Sprint("large-", i%largeDocuments), largeItem())
			done()
			if longest = max(longest, time.Since(last)); err == nil {
				i, last = i+1, time.Now()
			}
		}
	})
	return func() time.Duration {
		cancel()
		writer.Wait()
		return longest
	}
}

func (c *frozenCluster) freezeIn(job longJob, who string) {
	t := c.t
	stop := c.overwrite()
	before := c.number(job.worker, "mem_used")
	ctx, cancel := context.WithTimeout(t.Context(), *frozenFor+2*killTimeout)
	defer cancel()
	var output bytes.Buffer
	command := exec.CommandContext(ctx, c.path("shearpin"), job.args...)
	command.Dir, command.Stdout, command.Stderr = c.dir, &output, &output
	require.NoError(t, command.Start())
	signal := map[string]func(string){"manager": c.manager.signal, "agent": c.agents[job.worker].signal, "command": func(name string) {
		require.NoError(t, command.Process.Signal(map[string]syscall.Signal{"STOP": syscall.SIGSTOP, "CONT": syscall.SIGCONT}[name]))
	}}[who]

	c.eventually("the job is under way", func() error {
		if !job.isMidway() {
			return errors.New("it is not")
		}
		return nil
	})
	signal("STOP")
	require.True(t, job.isMidway(), "the freeze has missed the job")
	peak := before
	for began := time.Now(); time.Since(began) < *frozenFor; realtime.Hold(time.Second) {
		for node := range c.engines {
			if used := c.number(node, "mem_used"); node == job.worker {
				peak = max(peak, used)
			}
		}
	}
	signal("CONT")
	outcome := command.Wait() // a job may fail, but must end
	require.NoError(t, ctx.Err(), "the job hangs: %s", &output)
	c.must("wait", "--idle")
	longest := stop()
	assert.Less(t, longest, longestRefusal, "the engine has refused all writes")
	c.awaitEqual("--documents")
	t.Logf("the longest time without a write was %.1f s; the engine's memory rose from %d to %d MiB",
		longest.Seconds(), before/mebibyte, peak/mebibyte)
	if outcome != nil {
		t.Logf("the job has failed: %s", &output)
	}
}
