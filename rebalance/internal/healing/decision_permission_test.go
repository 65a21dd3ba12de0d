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
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// askingCluster is [markedCluster] with a kind of stop, and with etcd on all machines.
func askingCluster(kind handover.Kind) *facts {
	f := markedCluster()
	f.Nodes[0].Machine.Stop.Kind = kind
	f.Marked = slices.Clone(f.Marked)
	f.Survey = survey{At: origin, Voters: voters("a b c"), Status: cluster.Status{State: cluster.Idle}}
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
		"nodes are up: b":     func(f *facts) { f.Nodes[1].State = cluster.NodeDown },
		"nodes are up: c":     func(f *facts) { f.Nodes[2].Connected = false },
		"nodes are up: d":     func(f *facts) { f.Out = []node{{Name: "d", State: cluster.NodeDown}} },
		"not back yet: b":     func(f *facts) { f.Nodes[1].Machine.Stop.ID = "2" },
		"not back yet: c":     func(f *facts) { f.Returns = []catalog.PendingReturn{{Node: "c", Planned: true}} },
		"yet to be restored":  func(f *facts) { f.Buckets[0].Map = vbmap.Failover(f.Buckets[0].Map, "c") },
		"c: its disk is full": func(f *facts) { f.Nodes[2].Problem, f.Nodes[2].Reason = cluster.NodeFull, "its disk is full" },
		`of "orders"`:         func(f *facts) { f.Refilling = map[string][]string{"orders": {"c"}} },
		"lose its quorum":     func(f *facts) { f.Survey.Voters = voters("a b -c") },
		"can't be checked":    func(f *facts) { f.Survey.Err = errors.New("it can't be checked") },
		"a rebalance has not": func(f *facts) { f.State, f.Run = cluster.Rebalancing, rebalancer.Rebuild },
	} {
		f, m := askingCluster(handover.Permission), newMemory()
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
			assert.False(t, d.awaitsStop || d.stopsRun() || d.turns != nil || (d.step != nil && d.step.kind.isForStop()), cause)
		}
	}
}

// A status has no advice for that, because it is no fault.
func TestARefusalForLackOfBalanceAsksForARebalance(t *testing.T) {
	f := askingCluster(handover.Permission)
	f.Survey.Status.Buckets = []cluster.BucketStatus{{Name: "orders", Checked: origin, Map: cluster.MapSummary{Moving: 2}}}
	f.Survey.Status.Members = []cluster.Member{{Name: "a", Membership: cluster.Active}}
	why := f.surveyed(f.Nodes[0], &stopProgress{phase: stopWaiting})
	require.ErrorContains(t, why, "2 vbuckets have to move")
	assert.Contains(t, wayOutOf(why), "Rebalance")
}

func TestAnyVoterOnAnotherMachineMustBeUp(t *testing.T) {
	for hosts, blocks := range map[string]bool{
		"": false, "a": false, "x": false, "a b": false, "a b c": false, "-a b c": false, "x y z": false,
		"b c -x": true, "a b c x -y": true, "a b -c": true, "x y -z": true,
	} {
		f := askingCluster(handover.Permission)
		f.Survey.Voters = voters(hosts)
		assert.Equal(t, blocks, f.surveyed(f.Nodes[0], &stopProgress{phase: stopWaiting}) != nil, hosts)
	}
}

func TestOnlyTheManagerOfTheCallersMachineMayBeMissingOrUnfit(t *testing.T) {
	const a, b, c = "https://a:9", "https://b:9", "https://c:9"
	for name, test := range map[string]struct {
		standbys []store.Standby
		want     string
	}{
		"all":              {[]store.Standby{{URL: a}, {URL: c}}, ""},
		"without URLs":     {[]store.Standby{{}, {}}, ""},
		"its own is down":  {[]store.Standby{{URL: c}}, ""},
		"its own is unfit": {[]store.Standby{{URL: a, Unfit: "no key"}, {URL: c}}, ""},
		"another is down":  {[]store.Standby{{URL: a}}, "2 of 3 managers"},
		"another is unfit": {[]store.Standby{{URL: a}, {URL: c, Unfit: "no key"}}, "no key"},
		"both are down":    {nil, "1 of 3 managers"},
		"either is down":   {[]store.Standby{{}}, "2 of 3 managers"},
		"a stray":          {[]store.Standby{{URL: a}, {URL: "https://x:9"}}, "2 of 3 managers"},
	} {
		f := askingCluster(handover.Permission)
		managers := Managers{Leader: store.Standby{URL: b}, Standbys: test.standbys, Wanted: 3, Listed: []string{a, b, c}}
		f.Survey.Managers = managers.Problems()
		if err := f.surveyed(f.Nodes[0], &stopProgress{phase: stopWaiting}); test.want == "" {
			assert.NoError(t, err, name)
		} else {
			assert.ErrorContains(t, err, test.want, name)
		}
	}
}

func TestAFailoverIsCalledOffForAReasonThatArisesAsItBegins(t *testing.T) {
	for want, change := range map[bool][]func(*facts){
		true: {func(*facts) {}, func(f *facts) { f.Nodes[0].Problem = cluster.NodeFull }},
		false: {
			func(f *facts) { f.Nodes[1].Problem = cluster.NodeFull },
			func(f *facts) { f.Nodes[0].Machine.Stop.Deadline = f.At },
			func(f *facts) { f.Replacing = true },
		},
	} {
		for i, change := range change {
			leave := &step{kind: leaveStep, nodes: []string{"a"}, basis: askingCluster(handover.Permission)}
			later := askingCluster(handover.Permission)
			later.State = cluster.FailingOver
			change(later)
			assert.Equal(t, want, later.stillAllows(leave), "case %d", i)
		}
	}
}

func TestTheConditionsAreCheckedAgainAfterTheHandover(t *testing.T) {
	nothing := func(*facts) {}
	loseVoter := func(f *facts) { f.Survey.Voters = voters("a b -c") }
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
		{handover.Permission, nothing, hangDisk, "keeps=false a must not stop now: b: "},
		{handover.Permission, nothing, fillMemory, "keeps=false a must not stop now: b: "},
		{handover.Permission, nothing, func(f *facts) { f.Nodes[0].Problem = cluster.NodeFull }, "keeps=true <nil>"},
		{handover.Permission, nothing, queuePod, "keeps=false a must not stop now: other nodes are stopping"},
		{handover.Permission, nothing, func(f *facts) { f.Nodes[1].Heard = origin.Add(-time.Second) }, "wait"},
		{handover.Permission, nothing, func(f *facts) { f.Survey.At = origin.Add(-time.Second) }, "wait"},
		{handover.Advisory, nothing, queuePod, "keeps=true <nil>"},
		{handover.Advisory, loseVoter, nothing, "keeps=true a has handed over, but should not stop now: etcd"},
		{handover.Advisory, loseReplicas, nothing, "keeps=true a has handed over, but should not stop now: replicas"},
		{handover.Certain, loseReplicas, loseVoter, "keeps=true <nil>"},
	} {
		f, m := askingCluster(c.kind), newMemory()
		c.before(f)
		m.observe(f)
		whole := f.Buckets[0].Map
		for m.stops["a"].phase != stopLeft {
			s := decide(f, m).step
			require.NotNil(t, s, "case %d", i)
			m.handleBegin(s)
			if f.Buckets[0].Map = vbmap.GracefulFailover(whole, "a"); s.kind == leaveStep {
				f.Buckets[0].Map = vbmap.Failover(whole, "a")
			}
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

func TestAnAdvisoryStopLeavesButFailsIfTheOtherDisksDoNotCatchUp(t *testing.T) {
	f, m := askingCluster(handover.Advisory), newMemory()
	m.observe(f)
	whole := f.Buckets[0].Map
	take := func(want kind, result vbmap.Map, err error) {
		s := decide(f, m).step
		require.Equal(t, want, s.kind)
		m.handleBegin(s)
		f.Buckets[0].Map = result
		m.handleEnd(s, err, true, f.At)
	}
	take(handoverStep, vbmap.GracefulFailover(whole, "a"), nil)
	take(persistStep, f.Buckets[0].Map, errors.New("b is behind"))
	take(leaveStep, vbmap.Failover(whole, "a"), nil)
	f.At = f.At.Add(mapPollTime)
	assert.ErrorContains(t, decide(f, m).releases[0].problem, "a has handed over, but should not stop now: b is behind. ")
}

func TestOnlyANodesCurrentFailoverLeavesWorkToDo(t *testing.T) {
	toDo := func(h catalog.Healing, wasHandover bool) string {
		h.Incidents = []cluster.Incident{{Nodes: []string{"a"}, Planned: wasHandover}}
		out := cluster.Member{Name: "a", Membership: cluster.FailedOver}
		return incidents(&catalog.ClusterDocument{Members: []cluster.Member{out}, Healing: h}, nil)[0].ToDo
	}
	for _, wasHandover := range []bool{true, false} {
		assert.Empty(t, toDo(catalog.Healing{}, wasHandover))
		assert.Contains(t, toDo(catalog.Healing{Returns: []catalog.PendingReturn{{Node: "a"}}}, wasHandover), "Repair a")
	}
	assert.Contains(t, toDo(catalog.Healing{Count: 1}, false), "Repair a")
}
