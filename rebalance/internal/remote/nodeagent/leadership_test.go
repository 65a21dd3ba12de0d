package nodeagent

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
)

var start = time.Unix(1000, 0)

// led is an agent that follows manager m1 of cluster c, with the term 0.5 and a session of 5 s.
func led(t *testing.T) *leadership {
	t.Helper()
	l := &leadership{node: "n1", instance: "i1"}
	next, protocol, err := l.hello(from("m1", 5), helloTo("n1"))
	require.NoError(t, err)
	assert.Equal(t, wire.Protocol, protocol)
	l.begin(next, "s1", start, 5*time.Second)
	return l
}

func from(manager string, revision uint64) *wire.Request {
	return &wire.Request{Cluster: "c", Term: wire.Term{Revision: revision}, Manager: manager, Session: "s1", Instance: "i1"}
}

func helloTo(node string) *wire.Hello {
	return &wire.Hello{Node: node, Protocols: []int{wire.Protocol}}
}

func TestRefusals(t *testing.T) {
	l := led(t)
	other := func(change func(*wire.Request)) *wire.Request {
		r := from("m1", 5)
		change(r)
		return r
	}
	for name, c := range map[string]struct {
		request     *wire.Request
		want        error
		asksInSpite bool
	}{
		"the leader":       {from("m1", 5), nil, true},
		"another cluster":  {other(func(r *wire.Request) { r.Cluster = "d" }), &wire.WrongCluster{Node: "n1", Cluster: "c"}, false},
		"an older manager": {from("m0", 4), &wire.OldTerm{Got: wire.Term{Revision: 4}, Current: wire.Term{Revision: 5}}, false},
		"a copy's manager": {from("m9", 5), &wire.TermTaken{Term: wire.Term{Revision: 5}}, false},
		"another instance": {
			other(func(r *wire.Request) { r.Instance = "i0" }), &wire.AgentRestarted{Node: "n1", Was: "i0", Is: "i1"}, false,
		},
		"an older session":  {other(func(r *wire.Request) { r.Session = "s0" }), &wire.NoSession{Session: "s0"}, true},
		"without a hello":   {from("m2", 6), &wire.NoSession{Session: "s1"}, true},
		"without a session": {other(func(r *wire.Request) { r.Session = "" }), &wire.NoSession{}, true},
	} {
		t.Run(name, func(t *testing.T) {
			assert.Equal(t, c.want, l.admit(c.request, true, start))
			if c.asksInSpite {
				assert.NoError(t, l.admit(c.request, false, start))
			} else {
				assert.Equal(t, c.want, l.admit(c.request, false, start))
			}
		})
	}
}

func TestRefusedHellos(t *testing.T) {
	l := led(t)
	for name, c := range map[string]struct {
		request *wire.Request
		hello   *wire.Hello
		want    error
	}{
		"another node":     {from("m1", 5), helloTo("n2"), &wire.WrongNode{Wanted: "n2", Is: "n1"}},
		"an older manager": {from("m0", 4), helloTo("n1"), &wire.OldTerm{Got: wire.Term{Revision: 4}, Current: wire.Term{Revision: 5}}},
		"a copy's manager": {from("m9", 5), helloTo("n1"), &wire.TermTaken{Term: wire.Term{Revision: 5}}},
		"another cluster": {&wire.Request{
			Cluster: "d", Manager: "m9", Term: wire.Term{Generation: 9},
		}, helloTo("n1"), &wire.WrongCluster{Node: "n1", Cluster: "c"}},
		"no cluster": {&wire.Request{Manager: "m9"}, helloTo("n1"), errNoSender},
		"from the future": {
			from("m2", 6), &wire.Hello{Node: "n1", Protocols: []int{98, 99}},
			&wire.NoCommonProtocol{Manager: []int{98, 99}, Agent: wire.Protocols()},
		},
		"without protocols": {from("m2", 6), &wire.Hello{Node: "n1"}, &wire.NoCommonProtocol{Agent: wire.Protocols()}},
	} {
		_, _, err := l.hello(c.request, c.hello)
		assert.Equal(t, c.want, err, name)
	}
	assert.NoError(t, l.admit(from("m1", 5), true, start), "the leader goes on")
}

func TestASessionEndsWithItsLease(t *testing.T) {
	l := led(t)
	r := from("m1", 5)
	l.heartbeat(start.Add(4*time.Second), 5*time.Second)
	require.NoError(t, l.admit(r, true, start.Add(8*time.Second)))
	l.heartbeat(start.Add(8*time.Second), -time.Second)
	assert.False(t, l.expire(start.Add(8*time.Second)), "a beat that was overtaken by others ends nothing")
	assert.Error(t, l.admit(r, true, start.Add(9*time.Second)), "even if nobody has looked yet")
	assert.True(t, l.expire(start.Add(20*time.Second)))
	assert.Equal(t, start.Add(9*time.Second), l.lastSessionEnd)
	assert.False(t, l.expire(start.Add(20*time.Second)), "once")

	l.begin(l.leader, "s2", start, 24*time.Hour)
	assert.True(t, l.expire(start.Add(longestLease)), "whatever it says")
	l.begin(l.leader, "s3", start, -1)
	assert.True(t, l.expire(start))
}

func TestANodeThatWasTakenOverJoinsTheNewCluster(t *testing.T) {
	l := led(t)
	h := helloTo("n1")
	h.Former = []string{"b", "c"}
	next, _, err := l.hello(&wire.Request{Cluster: "d", Manager: "m9", Term: wire.Term{Revision: 1}}, h)
	require.NoError(t, err)
	assert.Equal(t, leader{"d", wire.Term{Revision: 1}, "m9", "c", "m1"}, next)

	_, _, err = l.hello(from("m0", 4), h)
	assert.ErrorAs(t, err, new(*wire.OldTerm), "a cluster does not take a node over from itself")

	l.begin(next, "s2", start, time.Second)
	h.Former = []string{"c", "d"}
	for revision := range uint64(2) {
		next, _, err = l.hello(&wire.Request{Cluster: "e", Manager: "m8", Term: wire.Term{Revision: revision}}, h)
		require.NoError(t, err)
		l.begin(next, "s3", start, time.Second)
	}
	_, _, err = l.hello(from("m1", 6), helloTo("n1"))
	assert.Equal(t, &wire.WrongCluster{Node: "n1", Cluster: "e", Left: true}, err,
		"the first cluster is told, also after another adoption and term")
}
