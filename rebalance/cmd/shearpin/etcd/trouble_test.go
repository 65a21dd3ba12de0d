package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/processes"
	"github.com/shearpin/shearpin/test/support/realtime"
)

// killBothLeaders kills the leader together with that of etcd, and then that of etcd alone.
func killBothLeaders(t *testing.T, s size, runs int) map[string]any {
	c := start(t, s, processes.InEtcd, processes.Options{})
	var both []time.Duration
	replaced := 0
	for range runs {
		id, member := c.begin(), c.etcdLeader()
		member.Kill()
		c.leader.Kill()
		both = append(both, c.lead(c.leader))
		c.finish(id)
		c.revive()
		require.NoError(t, c.StartMembers(t.Context(), member))

		id, member = c.begin(), c.etcdLeader()
		member.Kill()
		c.finish(id)
		if !c.leads(c.leader) {
			replaced++
			c.lead(c.leader)
		}
		c.revive()
		require.NoError(t, c.StartMembers(t.Context(), member))
	}
	values := map[string]any{"runs": runs, "next_leader": within(t, 12*time.Second, both), "replaced_with_etcd_leader_alone": replaced}
	c.check(values)
	return values
}

// noQuorum kills two of three members of etcd for a while.
func noQuorum(t *testing.T, s size, runs int) map[string]any { return withoutQuorum(t, s, runs, false) }

// noQuorumInRebalance makes etcd lose its quorum during a rebalance. Until there is a leader, a
// vbucket that was being taken over is only in the fast-forward map.
func noQuorumInRebalance(t *testing.T, s size, runs int) map[string]any {
	return withoutQuorum(t, s, runs, true)
}

func withoutQuorum(t *testing.T, s size, runs int, moving bool) map[string]any {
	c := start(t, s, processes.InEtcd, processes.Options{})
	var times []time.Duration
	unmapped := 0
	for range runs {
		id, lost := "", c.Members()[:2]
		if moving {
			id = c.begin()
		}
		for _, m := range lost {
			m.Kill()
		}
		for end := time.Now().Add(*outage); time.Now().Before(end); realtime.BackOff(time.Second) {
			c.revive()
		}
		for _, m := range c.managers {
			assert.False(t, c.leads(m), "%s leads without a store", m.Name)
		}
		unmapped = max(unmapped, c.countUnmapped())
		require.NoError(t, c.StartMembers(t.Context(), lost...))
		times = append(times, c.lead(nil))
		if !moving {
			id = c.begin()
		}
		c.finish(id)
	}
	values := map[string]any{
		"runs": runs, "outage_s": outage.Seconds(), "next_leader": within(t, 9*time.Second, times), "only_in_forward_map": unmapped,
	}
	c.check(values)
	return values
}

// countUnmapped counts the vbuckets that are not active where the map of the first node has them.
func (c *cluster) countUnmapped() (count int) {
	config, active := c.mapVersion(), map[string]map[uint16]kv.VBucketInfo{}
	for _, n := range c.nodes() {
		client, err := kv.Connect(c.ctx, kv.Endpoint{Node: n.Name, Addr: n.Addr, Credentials: login}, bucket)
		require.NoError(c, err)
		active[n.Addr], err = client.VBucketStates(c.ctx)
		require.NoError(c, errors.Join(err, client.Close()))
	}
	for vb := range config.VBuckets() {
		if at, _ := config.Active(uint16(vb)); active[at][uint16(vb)].State != mcbp.VBucketActive {
			count++
		}
	}
	return count
}

// fullEtcd fills etcd, kills the leader, and then makes room.
func fullEtcd(t *testing.T, s size, runs int) map[string]any {
	c := start(t, s, processes.InEtcd, processes.Options{Etcd: []string{"--quota-backend-bytes", "33554432"}})
	client := c.etcd(c.Members()...)
	var times []time.Duration
	for range runs {
		id := c.begin()
		c.finish(id)
		for i := 0; ; i++ {
			_, err := client.Put(t.Context(), fmt.Sprintf("/filler/%d", i), strings.Repeat("x", 1<<20))
			if errors.Is(err, rpctypes.ErrNoSpace) {
				break
			}
			require.NoError(t, err)
		}
		realtime.Observe(10 * time.Second)
		assert.True(t, c.leads(c.leader), "the leader goes on while etcd is full")
		output, err := c.command("wait", "--healthy", "--timeout", "1s", "--config", c.leader.Name+".yaml").CombinedOutput()
		require.Error(t, err)
		assert.Regexp(t, "etcd is full.*shearpin etcd compact", string(output))
		c.leader.Kill()
		c.revive()
		for end := time.Now().Add(15 * time.Second); time.Now().Before(end); realtime.BackOff(time.Second) {
			for _, m := range c.managers {
				assert.False(t, c.leads(m), "%s leads, but etcd was full", m.Name)
			}
		}
		c.makeRoom(client)
		times = append(times, c.lead(nil))
	}
	values := map[string]any{"runs": runs, "next_leader": within(t, 9*time.Second, times)}
	c.check(values)
	return values
}

// makeRoom deletes the filler, and then does what the manual says.
func (c *cluster) makeRoom(client *clientv3.Client) {
	_, err := client.Delete(c.ctx, "/filler/", clientv3.WithPrefix())
	require.NoError(c, err)
	c.shearpin("etcd", "compact", "--config", c.managers[0].Name+".yaml")
}

// oldEtcd gives etcd the data back that it had before a rebalance and a new node.
func oldEtcd(t *testing.T, s size, runs int) map[string]any {
	values := map[string]any{}
	afresh(t, runs, func(t *testing.T) {
		c := start(t, s, processes.InEtcd, processes.Options{Debug: true})
		c.dismiss()
		c.restartEtcd(func(data string) error { return os.CopyFS(data+".old", os.DirFS(data)) })
		c.manage(processes.InEtcd)
		c.addNode("n4")
		c.finish(c.begin())

		c.dismiss()
		c.restartEtcd(restore)
		changes := c.changes()
		c.startManagers(processes.InEtcd) // the agents have seen a later term, so there may be no leader now
		realtime.Observe(20 * time.Second)
		add(values, "touched_before_adopted", c.changes()-changes)
		assert.Equal(t, changes, c.changes(), "a bucket was touched before it was adopted")
		c.dismiss()
		c.shearpin("buckets", "adopt", bucket, "--standalone", "--config", "m0.yaml")
		c.manage(processes.InEtcd)
		c.finish(c.begin())
		c.check(values)
	})
	values["runs"] = runs
	return values
}

// swapEtcd does that under a running leader. Its key is there already, so only head shows what has
// happened.
func swapEtcd(t *testing.T, s size, runs int) map[string]any {
	c := start(t, s, processes.InEtcd, processes.Options{})
	for range runs {
		c.restartEtcd(func(data string) error { return os.CopyFS(data+".old", os.DirFS(data)) })
		c.lead(nil)
		c.begin()
		c.restartEtcd(restore)
		select {
		case <-c.leader.Ended():
		case <-time.After(20 * time.Second):
			t.Fatal("the leader goes on with an old store")
		}
		c.revive()
	}
	return map[string]any{"runs": runs}
}

// deleteLeader deletes the leader's key in a rebalance, so that another manager leads while the
// first one still writes.
func deleteLeader(t *testing.T, s size, runs int) map[string]any {
	c := start(t, s, processes.InEtcd, processes.Options{})
	for range runs {
		id := c.begin()
		// The others are frozen. A successor would change head, and that alone would
		// end the leader.
		for _, m := range c.managers {
			if m != c.leader {
				require.NoError(t, m.Freeze())
			}
		}
		_, err := c.etcd(c.Members()...).Delete(t.Context(), "/shearpin/leader")
		require.NoError(t, err)
		select {
		case <-c.leader.Ended():
		case <-time.After(10 * time.Second):
			t.Fatal("the leader goes on without its key")
		}
		for _, m := range c.managers {
			if m != c.leader {
				require.NoError(t, m.Thaw())
			}
		}
		c.lead(c.leader)
		c.finish(id)
		c.revive()
	}
	values := map[string]any{"runs": runs}
	c.check(values)
	return values
}

// restartEtcd kills all members, and changes their folders before they start again.
func (c *cluster) restartEtcd(change func(data string) error) {
	for _, m := range c.Members() {
		m.Kill()
	}
	for _, m := range c.Members() {
		require.NoError(c, change(filepath.Join(c.Dir(), m.Name)))
	}
	require.NoError(c, c.StartMembers(c.ctx, c.Members()...))
}

// restore restores the earlier content of a folder.
func restore(data string) error {
	return errors.Join(os.RemoveAll(data), os.Rename(data+".old", data))
}
