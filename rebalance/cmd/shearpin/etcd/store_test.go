package main

import (
	"errors"
	"fmt"
	"math"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/processes"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/workload"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/test/support/realtime"
)

// moveStore moves the store from a file into etcd, and back into a file.
func moveStore(t *testing.T, s size, runs int) map[string]any {
	values := map[string]any{"runs": runs}
	var times []time.Duration
	afresh(t, runs, func(t *testing.T) {
		c := start(t, s, processes.DefaultStore, processes.Options{})
		for i, store := range []string{processes.InEtcd, "back.db"} {
			before := c.mapVersion()
			backup := fmt.Sprintf("%d.backup", i)
			c.shearpin("maintenance", "on", "--for", "1h", "--config", "m0.yaml")
			c.shearpin("store", "backup", backup, "--config", "m0.yaml")
			c.dismiss()
			_, err := c.ConfigureManager("m0", store)
			require.NoError(t, err)
			c.shearpin("store", "restore", backup, "--config", "m0.yaml")
			c.manage(store)
			c.shearpin("maintenance", "off", "--config", "m0.yaml")
			began := time.Now()
			for !c.mapVersion().NewerThan(before) && time.Since(began) < time.Minute {
				realtime.BackOff(10 * time.Millisecond)
			}
			times = append(times, time.Since(began))
			c.finish(c.begin())
		}
		c.check(values)
	})
	values["new_map"] = within(t, 5*time.Second, times)
	return values
}

// mapVersion is the map that the first node gives to clients.
func (c *cluster) mapVersion() *kvclient.Map {
	node := c.Nodes()[0].Member
	fresh := kvclient.New(kvclient.Options{Bucket: bucket, Credentials: login, Seeds: []string{node.Addr}})
	defer fresh.Close()
	published, err := fresh.Map(c.ctx)
	require.NoError(c, err)
	return published
}

// cost compares a rebalance that moves all vbuckets with one on a file, and checks whether an idle
// leader writes. The two clusters take turns, because the speed of a machine drifts by more than
// they differ.
func cost(t *testing.T, s size, runs int) map[string]any {
	file, etcd := start(t, s, processes.DefaultStore, processes.Options{}), start(t, s, processes.InEtcd, processes.Options{})
	file.moveAll("n0", "n1")
	etcd.moveAll("n0", "n1")

	etcd.settle() // the end of a rebalance is written a little later
	before := etcd.revision()
	realtime.Observe(30 * time.Second)
	written := etcd.writesAfter(before)
	assert.Empty(t, written, "an idle leader writes")

	require.NoError(t, errors.Join(file.writers.Stop(), etcd.writers.Stop()))
	times := map[*cluster][]time.Duration{}
	var ratios []float64
	for i := range runs {
		turns, to := []*cluster{file, etcd}, []string{"n2", "n3"}
		if i%2 == 1 {
			turns, to = []*cluster{etcd, file}, []string{"n0", "n1"}
		}
		for _, c := range turns {
			c.writers = workload.StartWriters(c.ctx, c.clients[:2], c.corpus, uint64(i))
			times[c] = append(times[c], c.moveAll(to...))
			require.NoError(t, c.writers.Stop())
		}
		ratios = append(ratios, float64(times[etcd][i])/float64(times[file][i]))
	}
	slices.Sort(ratios)
	longer := math.Round(100 * (ratios[len(ratios)/2] - 1))
	assert.LessOrEqual(t, longer, 10.0, "percent that moves take longer with etcd than with a file")
	values := map[string]any{
		"runs": runs, "idle_writes": len(written), "moves_with_file": spread(times[file]), "moves_with_etcd": spread(times[etcd]),
		"longer_percent": longer,
	}
	file.check(values)
	etcd.check(values)
	return values
}

// moveAll moves all vbuckets to these nodes, and returns how long that took.
func (c *cluster) moveAll(keep ...string) time.Duration {
	var started client.Started
	c.do(http.MethodPost, "/rebalances", client.RebalanceRequest{Keep: keep}, &started)
	report := c.finish(started.ID)
	return report.Ended.Sub(report.Started)
}

// addNode starts a node and adds it to the cluster.
func (c *cluster) addNode(name string) {
	node, err := c.StartNode(c.ctx, name)
	require.NoError(c, err)
	c.do(http.MethodPost, "/nodes", node.Member, nil)
	c.keep = append(c.keep, name)
}
