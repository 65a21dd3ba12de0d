package main

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/processes"
	"github.com/shearpin/shearpin/test/support/realtime"
)

// freezeEtcdLeader freezes etcd's leader for longer than a lease. It is the last of the endpoints.
// When it wakes up, it may find that the lease has expired by its own clock, and revoke it before
// it learns that it no longer leads. No client can prevent that.
func freezeEtcdLeader(t *testing.T, s size, runs int) map[string]any {
	c := start(t, s, processes.InEtcd, processes.Options{})
	last, lost, revoked := c.Members()[2], 0, 0
	status, err := c.etcd(last).Status(c.ctx, last.Client)
	require.NoError(t, err)
	for range runs {
		_, err := c.etcd(c.etcdLeader()).MoveLeader(c.ctx, status.Header.MemberId)
		require.NoError(t, err)
		realtime.Jitter(time.Duration(c.draw.IntN(1000)) * time.Millisecond)
		require.NoError(t, last.Freeze())
		realtime.Hold(7 * time.Second)
		kept := c.leads(c.leader)
		require.NoError(t, last.Thaw())
		select {
		case <-c.leader.Ended():
			if kept {
				revoked++
			} else {
				lost++
			}
			c.lead(c.leader)
			c.revive()
		case <-time.After(3 * time.Second):
		}
	}
	assert.Zero(t, lost, "leases that were lost during the freeze")
	values := map[string]any{"runs": runs, "lost_leases": lost, "revoked_on_waking": revoked}
	c.check(values)
	return values
}

// wipeMember starts the first of the endpoints as an empty cluster of its own, and then restarts
// all managers.
func wipeMember(t *testing.T, s size, runs int) map[string]any {
	c := start(t, s, processes.InEtcd, processes.Options{})
	wiped := c.Members()[0]
	wiped.Kill()
	require.NoError(t, os.RemoveAll(filepath.Join(c.Dir(), wiped.Name)))
	arg := func(flag string) *string { return &wiped.Args[slices.Index(wiped.Args, flag)+1] }
	*arg("--initial-cluster") = *arg("--name") + "=" + *arg("--listen-peer-urls")
	require.NoError(t, c.StartMembers(c.ctx, wiped))
	var output string
	for range runs {
		c.dismiss()
		c.manage(processes.InEtcd)
		output = c.awaitProblem(wiped.Client + " belongs to etcd cluster")
		status, err := c.command("status", "--config", c.leader.Name+".yaml").CombinedOutput()
		require.NoError(t, err)
		assert.NotContains(t, string(status), "adopt")
		for _, m := range c.managers {
			assert.Equal(t, m == c.leader, c.leads(m), "whether %s leads", m.Name)
		}
		c.finish(c.begin())
	}
	values := map[string]any{"runs": runs, "said": output}
	c.check(values)
	return values
}

// emptyEtcd gives the managers an empty etcd, several times, and then the old one back.
func emptyEtcd(t *testing.T, s size, runs int) map[string]any {
	c := start(t, s, processes.InEtcd, processes.Options{Debug: true})
	c.finish(c.begin())
	c.dismiss()
	c.restartEtcd(func(data string) error { return os.Rename(data, data+".old") })
	changes, output := c.changes(), ""
	for range runs {
		c.manage(processes.InEtcd)
		output = c.awaitProblem("the cluster may already have a leader")
		c.dismiss()
	}
	assert.Equal(t, changes, c.changes(), "a manager with the empty store has changed a bucket")
	c.restartEtcd(restore)
	c.manage(processes.InEtcd)
	c.finish(c.begin())
	values := map[string]any{"runs": runs, "said": output}
	c.check(values)
	return values
}

// awaitProblem returns the problem that `shearpin status` names with a text.
func (c *cluster) awaitProblem(text string) string {
	var output []byte
	for range 20 {
		output, _ = c.command("status", "--config", c.leader.Name+".yaml").CombinedOutput()
		for line := range strings.Lines(string(output)) {
			if strings.Contains(line, text) {
				return strings.TrimSpace(line)
			}
		}
		realtime.BackOff(500 * time.Millisecond)
	}
	require.Fail(c, "the problem is not named", "%q is not in: %s", text, output)
	return ""
}

// followRebalance takes the store from the leader while `shearpin rebalance` waits for its report.
func followRebalance(t *testing.T, s size, runs int) map[string]any {
	c := start(t, s, processes.InEtcd, processes.Options{Page: true})
	for i := range runs {
		var urls []string
		for _, m := range c.managers {
			url, _, _ := strings.Cut(m.Page, "/#")
			urls = append(urls, url)
		}
		file, err := json.Marshal(map[string]any{
			"managers": urls, "control": map[string]any{"socket": "m0.sock", "listen": "127.0.0.1:1", "token_file": "admin.token"},
		})
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(c.Dir(), "commands.yaml"), file, 0o600))
		var output bytes.Buffer
		command := c.command("rebalance", "--config", "commands.yaml", "--keep", []string{"n0,n1,n2", "n0,n1,n2,n3"}[i%2])
		command.Stdout, command.Stderr = &output, &output
		require.NoError(t, command.Start())
		require.Eventually(t, func() bool {
			status, err := c.commands.Status(c.ctx)
			return err == nil && status.State == rebalance.Rebalancing
		}, time.Minute, 20*time.Millisecond)
		realtime.Jitter(time.Duration(c.draw.IntN(1500)) * time.Millisecond)
		_, err = c.etcd(c.Members()...).Delete(c.ctx, "/shearpin/leader")
		require.NoError(t, err)
		require.NoError(t, command.Wait(), "%s", &output)
		<-c.leader.Ended()
		c.lead(c.leader)
		c.revive()
	}
	values := map[string]any{"runs": runs}
	c.check(values)
	return values
}
