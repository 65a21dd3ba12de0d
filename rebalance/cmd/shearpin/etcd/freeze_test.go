package main

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/processes"
	"github.com/shearpin/shearpin/test/support/realtime"
)

// freezeLeader freezes the leader in a rebalance. When it resumes, its successor has finished and
// is idle, so any further change in etcd or on a node comes from the old leader.
func freezeLeader(t *testing.T, s size, runs int) map[string]any {
	c := start(t, s, processes.InEtcd, processes.Options{Debug: true})
	var times []time.Duration
	writes, orders := 0, 0
	for range runs {
		id := c.begin()
		frozen, began := c.leader, time.Now()
		require.NoError(t, frozen.Freeze())
		times = append(times, c.lead(frozen))
		c.finish(id)
		realtime.Hold(time.Until(began.Add(30 * time.Second)))

		c.settle()
		revision, obeyed := c.revision(), c.countAgentCommands()
		c.wake(frozen)
		select {
		case <-frozen.Ended():
		case <-time.After(30 * time.Second):
			t.Error("the frozen manager did not notice that it was replaced")
		}
		realtime.Observe(2 * time.Second)
		written := c.writesAfter(revision)
		writes += len(written)
		if len(written) > 0 {
			t.Errorf("after waking, the first leader has written %q", written)
		}
		orders += c.countAgentCommands() - obeyed
		c.revive()
	}
	if orders > 0 {
		t.Errorf("after waking, the first leader was obeyed %d times", orders)
	}
	values := map[string]any{"runs": runs, "next_leader": within(t, 7*time.Second, times), "late_writes": writes, "late_orders": orders}
	c.check(values)
	return values
}

// wake thaws a manager while etcd stands still for a second. Otherwise etcd would refuse its first
// write, and it would end before it has reached an agent.
func (c *cluster) wake(frozen *processes.Manager) {
	for _, m := range c.Members() {
		require.NoError(c, m.Freeze())
	}
	require.NoError(c, frozen.Thaw())
	realtime.Hold(time.Second)
	for _, m := range c.Members() {
		require.NoError(c, m.Thaw())
	}
}

// revision counts all changes in etcd. Renewing a lease doesn't count.
func (c *cluster) revision() int64 {
	answer, err := c.etcd(c.Members()...).Get(c.ctx, "x", clientv3.WithCountOnly())
	require.NoError(c, err)
	return answer.Header.Revision
}

// settle waits until the leader has written nothing for 5 s.
func (c *cluster) settle() {
	for last := int64(0); last != c.revision(); {
		last = c.revision()
		realtime.Observe(5 * time.Second)
	}
}

// writesAfter lists what was written to etcd after a revision: keys and how their values begin.
func (c *cluster) writesAfter(after int64) (all []string) {
	if c.revision() == after {
		return nil
	}
	for answer := range c.etcd(c.Members()...).Watch(c.ctx, "/", clientv3.WithPrefix(), clientv3.WithRev(after+1)) {
		require.NoError(c, answer.Err())
		for _, event := range answer.Events {
			if !strings.Contains(string(event.Kv.Key), "/standbys/") { // which anybody may write
				all = append(all, fmt.Sprintf("%s %.60s", event.Kv.Key, event.Kv.Value))
			}
		}
		if answer.Header.Revision >= c.revision() {
			break
		}
	}
	return all
}

// changes counts the changes that agents have made on their nodes.
func (c *cluster) changes() int {
	return c.countLogged("agent_state_set") + c.countLogged("agent_copy_deleted")
}

// countAgentCommands also counts how often an agent has taken a new leader, which ends all that the
// last one had begun.
func (c *cluster) countAgentCommands() int { return c.changes() + c.countLogged("manager_leads") }

// countLogged counts an event in all logs. The event must occur at least once, so that a renamed
// event is noticed.
func (c *cluster) countLogged(event string) (count int) {
	for _, line := range c.Logs() {
		if bytes.Contains(line, []byte(`"`+event+`"`)) {
			count++
		}
	}
	require.Positive(c, count, "nobody has logged %s", event)
	return count
}
