package healing

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/handover"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// askingCluster is [markedCluster] with a kind of stop, and with etcd on all machines.
func askingCluster(kind handover.Kind) *facts {
	f := markedCluster()
	f.Nodes[0].Machine.Stop.Kind = kind
	f.Marked = slices.Clone(f.Marked)
	f.Quorum = quorum{At: origin, Voters: voters("a b c")}
	for i, n := range f.Nodes {
		f.Nodes[i].Heard = origin
		f.Members = append(f.Members, cluster.Node{Name: n.Name, Addr: n.Name + ":11210"})
	}
	return f
}

// voters parses hosts. Those that are down have a minus sign.
func voters(hosts string) (all []store.Voter) {
	for word := range strings.FieldsSeq(hosts) {
		host, isDown := strings.CutPrefix(word, "-")
		all = append(all, store.Voter{Hosts: []string{host}, Works: !isDown})
	}
	return all
}

func TestACallForPermissionWaitsUntilItsDeadlineAndStopsNothing(t *testing.T) {
	for cause, change := range map[string]func(*facts){
		"nodes are up: b":      func(f *facts) { f.Nodes[1].State = cluster.NodeDown },
		"nodes are up: c":      func(f *facts) { f.Nodes[2].Connected = false },
		"nodes are up: d":      func(f *facts) { f.Out = []node{{Node: health.Node{Name: "d", State: cluster.NodeDown}}} },
		"not back yet: b":      func(f *facts) { f.Nodes[1].Machine.Stop.ID = "2" },
		"not back yet: c":      func(f *facts) { f.Returns = []catalog.PendingReturn{{Node: "c", Planned: true}} },
		"yet to be restored":   func(f *facts) { f.Buckets[0].Map = vbmap.Failover(f.Buckets[0].Map, "c") },
		"c takes no more data": func(f *facts) { f.Nodes[2].Problem = cluster.NodeFull },
		`of "orders"`:          func(f *facts) { f.Refilling = map[string][]string{"orders": {"c"}} },
		"lose its quorum":      func(f *facts) { f.Quorum.Voters = voters("a b -c") },
		"can't be checked":     func(f *facts) { f.Quorum.Err = errors.New("no answer") },
		"a rebalance has not":  func(*facts) {},
	} {
		f, m := askingCluster(handover.Permission), newMemory()
		f.State, f.Run = cluster.Rebalancing, rebalancer.Rebuild
		change(f)
		m.observe(f)
		f.At = origin.Add(time.Minute - windDownTime - time.Second)
		waiting := decide(f, m)
		assert.ErrorContains(t, waiting.queued["a"], cause)
		f.At = f.At.Add(time.Second)
		refused := decide(f, m)
		require.Len(t, refused.releases, 1, cause)
		assert.ErrorContains(t, refused.releases[0].problem, cause)
		assert.Equal(t, turnUnused, refused.releases[0].turn, cause)
		m.stops["a"].handleRelease(refused.releases[0], f.At)
		for _, d := range []*decision{waiting, refused, decide(f, m)} {
			assert.False(t, d.awaitsStop || d.stopsRun() || d.permitted != nil || d.step != nil, cause)
		}
	}
}

func TestOnlyAnAvoidableLossOfTheQuorumIsARisk(t *testing.T) {
	for hosts, isRisk := range map[string]bool{
		"": false, "a": false, "x": false, "a b": false, "a b c": false, "-a b c": false, "b c -x": false, "a b c x -y": false,
		"x y z": false, "a b -c": true, "a b c -x": true, "a b c -x -y": true, "x y -z": true,
	} {
		f := askingCluster(handover.Permission)
		f.Quorum.Voters = voters(hosts)
		assert.Equal(t, isRisk, f.quorumRisk("a") != nil, hosts)
	}
}

func TestTheConditionsAreCheckedAgainAfterTheHandover(t *testing.T) {
	nothing := func(*facts) {}
	loseVoter := func(f *facts) { f.Quorum.Voters = voters("a b -c") }
	loseReplicas := func(f *facts) { f.Buckets[0].Map = vbmap.Failover(f.Buckets[0].Map, "c") }
	emptyReplicas := func(f *facts) { f.Refilling = map[string][]string{"orders": {"c"}} }
	hangDisk := func(f *facts) { f.Nodes[1].Problem = cluster.NodeFull }
	fillMemory := func(f *facts) { f.Nodes[1].Problem, f.Nodes[1].FullBuckets = cluster.NodeFull, "cache" }
	queuePod := func(f *facts) { f.Nodes[1].Machine.Stop = handover.Stop{ID: "2", Kind: handover.Advisory} }
	for i, c := range []struct {
		kind          handover.Kind
		before, after func(*facts)
		want          string
	}{
		{handover.Permission, nothing, nothing, "keeps=true <nil>"},
		{handover.Permission, nothing, loseVoter, "keeps=false a must not stop now: etcd"},
		{handover.Permission, nothing, loseReplicas, "keeps=false a must not stop now: replicas"},
		{handover.Permission, nothing, emptyReplicas, "keeps=false a must not stop now: replicas"},
		{handover.Permission, nothing, hangDisk, "keeps=false a must not stop now: b takes no more data"},
		{handover.Permission, nothing, fillMemory, "keeps=true <nil>"},
		{handover.Permission, nothing, func(f *facts) { f.Nodes[0].Problem = cluster.NodeFull }, "keeps=true <nil>"},
		{handover.Permission, nothing, queuePod, "keeps=false a must not stop now: other nodes are stopping"},
		{handover.Permission, nothing, func(f *facts) { f.Nodes[1].Heard = origin.Add(-time.Second) }, "wait"},
		{handover.Permission, nothing, func(f *facts) { f.Quorum.At = origin.Add(-time.Second) }, "wait"},
		{handover.Advisory, nothing, queuePod, "keeps=true <nil>"},
		{handover.Advisory, loseVoter, nothing, "keeps=true a has handed over, but should not stop now: etcd"},
		{handover.Advisory, loseReplicas, nothing, "keeps=true a has handed over, but should not stop now: replicas"},
		{handover.Certain, loseReplicas, loseVoter, "keeps=true <nil>"},
	} {
		f, m := askingCluster(c.kind), newMemory()
		c.before(f)
		m.observe(f)
		for _, next := range []vbmap.Map{vbmap.GracefulFailover(f.Buckets[0].Map, "a"), vbmap.Failover(f.Buckets[0].Map, "a")} {
			s := decide(f, m).step
			require.NotNil(t, s, "case %d", i)
			m.handleBegin(s)
			f.Buckets[0].Map = next
			m.handleEnd(s, nil, true, f.At)
		}
		c.after(f)
		f.At = f.At.Add(mapPollTime)
		got := "wait"
		for _, r := range decide(f, m).releases {
			got = fmt.Sprintf("keeps=%v %v", r.turn != turnGivenUp, r.problem)
		}
		assert.Contains(t, got, c.want, "case %d", i)
	}
}

func TestACallForPermissionEndsIfAFailoverInterruptsItsMoves(t *testing.T) {
	f, m := askingCluster(handover.Permission), newMemory()
	m.observe(f)
	moves := decide(f, m).step
	m.handleBegin(moves)
	f.Nodes, f.Out, f.FailedOver = f.Nodes[:2], f.Nodes[2:], []string{"c"} // c is still up
	m.handleEnd(moves, errPreempted, true, f.At)

	for _, f.Buckets[0].Map = range []vbmap.Map{f.Buckets[0].Map, vbmap.Failover(f.Buckets[0].Map, "c")} { // the map changes last
		d := decide(f, m)
		assert.Nil(t, d.step)
		require.Len(t, d.releases, 1)
		assert.ErrorContains(t, d.releases[0].problem, "a must not stop now: replicas")
		assert.Equal(t, turnGivenUp, d.releases[0].turn)
	}
}
