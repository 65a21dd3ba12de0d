package hosts

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// busyCluster is a cluster with an application that keeps making durable writes, and only connects
// again when a test says so.
type busyCluster struct {
	*tutorial
	// test is the outermost one, which owns the hosts.
	test *testing.T

	mu           sync.Mutex
	documents    *gocb.Collection
	acknowledged []int
}

// smallInit returns the tutorial's commands with other flags in place of the third host. With
// embedded nodes, the bucket has fewer vbuckets.
func smallInit(t *testing.T, third string) (write, start string) {
	write, start, _ = strings.Cut(strings.Replace(initCommands(t), "--host n2=10.0.0.3", third, 1), "\n")
	if *engine == "" {
		write += "; sed -i 's/vbuckets: 1024/vbuckets: 64/' cluster/*/cluster.yaml"
	}
	return write, start
}

// newBusy follows the tutorial on some hosts, with other flags in place of the third host.
func newBusy(t *testing.T, hosts int, third string) *busyCluster {
	return newDeployment(t, hosts).busy(third)
}

func (d *deployment) busy(third string) *busyCluster {
	for _, h := range d.hosts {
		h.install()
	}
	write, start := smallInit(d.t, third)
	d.run(d.adapt(write) + "\n" + start)
	return startWriting(d)
}

func startWriting(d *deployment) *busyCluster {
	c := &busyCluster{tutorial: addUser(d, strings.NewReplacer()), test: d.t}
	c.documents = c.connect()
	var writers sync.WaitGroup
	d.t.Cleanup(writers.Wait)
	const count = 4
	for first := range count {
		ctx := d.t.Context()
		writers.Go(func() { c.keepWriting(ctx, first, count) })
	}
	c.awaitWrite()
	return c
}

func (c *busyCluster) keepWriting(ctx context.Context, first, step int) {
	ticker := time.NewTicker(200 * time.Millisecond)
	defer ticker.Stop()
	for n := first; ctx.Err() == nil; n += step {
		options := &gocb.UpsertOptions{DurabilityLevel: gocb.DurabilityLevelPersistToMajority, Timeout: 5 * time.Second}
		c.mu.Lock()
		documents := c.documents
		c.mu.Unlock()
		if _, err := documents.Upsert(fmt.Sprint("load", n), n, options); err == nil { // while copies are missing, some have to fail
			c.mu.Lock()
			c.acknowledged = append(c.acknowledged, n)
			c.mu.Unlock()
		}
		<-ticker.C
	}
}

func (c *busyCluster) writes() []int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.acknowledged)
}

// awaitWrite waits until another durable write is acknowledged.
func (c *busyCluster) awaitWrite() {
	before := len(c.writes())
	c.eventually(func(t *assert.CollectT) { assert.Greater(t, len(c.writes()), before, "no durable write succeeds") })
}

// requireWrites requires that durable writes work, and that none that was acknowledged is lost.
func (c *busyCluster) requireWrites() {
	c.t.Helper()
	c.awaitWrite()
	c.write(c.documents)
	all := c.writes()
	var gets []gocb.BulkOp
	for _, n := range all {
		gets = append(gets, &gocb.GetOp{ID: fmt.Sprint("load", n)})
	}
	for batch := range slices.Chunk(gets, 200) {
		require.NoError(c.t, c.documents.Do(batch, nil))
	}
	for i, op := range gets {
		get, _ := op.(*gocb.GetOp)
		require.NoError(c.t, get.Err, get.ID)
		var value int
		require.NoError(c.t, get.Result.Content(&value))
		require.Equal(c.t, all[i], value)
	}
	c.t.Logf("%d durable writes so far, none lost", len(all))
}

// then runs a step, after which the cluster must be healthy and have all its data.
func (c *busyCluster) then(name string, run func()) {
	c.step(name, func(*deployment) {
		run()
		c.run("shearpin wait --healthy --balanced")
		assert.NotContains(c.t, c.run("shearpin status"), "not applied")
		c.requireWrites()
	})
}

// spare boots another host, and installs the packages.
func (c *busyCluster) spare() *host {
	h := c.addHost(c.test)
	h.awaitLogin()
	h.install()
	return h
}

// awaitStatus waits until status on the operator's machine prints the given text.
func (c *busyCluster) awaitStatus(text string) {
	c.eventually(func(t *assert.CollectT) {
		output, _ := c.try("shearpin status") // its exit status is not the point
		assert.Contains(t, strings.Join(strings.Fields(output), " "), text)
	})
}
