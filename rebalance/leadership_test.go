package rebalance

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"io"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/remote"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/errdata"
	"github.com/shearpin/shearpin/rebalance/store"
)

func TestReplacedManagerStopsAndReportsCause(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		select {
		case <-fc.cluster.Done():
			require.Fail(t, "it has ended")
		default:
		}
		replaced := &ReplacedError{Node: "n1"}
		fc.cluster.handleAgentChanged(remote.Peer{Node: "n1", State: remote.Refused, Err: replaced})
		<-fc.cluster.Done()
		assert.Equal(t, replaced, fc.cluster.Err())
	})
}

// A service manager that restarts it must not make it the leader again, although each start has a
// later term.
func TestReplacedManagerDoesNotLeadAfterRestart(t *testing.T) {
	kept := store.NewMemory()
	defer kept.Close()
	begun := func(supersede bool) (*nodes.Leadership, error) {
		buckets, err := store.NewBuckets(t.Context(), kept)
		require.NoError(t, err)
		l := &nodes.Leadership{Buckets: buckets, Supersede: supersede}
		return l, l.Take(t.Context())
	}
	replaced := &ReplacedError{Node: "n1", Copied: true}
	first, err := begun(false)
	require.NoError(t, err)
	second, err := begun(false)
	require.NoError(t, err)
	first.Lost(&ReplacedError{Node: "n1"})
	first.PendingWrites.Wait()
	_, err = begun(false)
	require.NoError(t, err, "by one on the same store")
	second.Lost(replaced)
	second.PendingWrites.Wait()
	last, err := begun(false)
	require.NoError(t, err)
	last.Lost(replaced)
	last.PendingWrites.Wait()
	for range 3 {
		_, err = begun(false)
		require.Equal(t, replaced, err)
	}
	_, err = begun(true)
	require.NoError(t, err, "somebody has decided")
	_, err = begun(false)
	require.NoError(t, err)
}

func TestAManagerStopsIfItIsReplacedWhileItStarts(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		l := &nodes.Leadership{}
		l.Lost(&ReplacedError{Node: "n1"})
		l.Lost(&ReplacedError{Node: "n2"})
		l.SetRoot(fc.cluster.root)
		<-fc.cluster.Done()
		assert.Equal(t, &ReplacedError{Node: "n1"}, fc.cluster.Err())
	})
}

func TestAgentRefusalErrorsNameTheNodeAndRoundTrip(t *testing.T) {
	const older = "; if no other manager is running, this store is out of date, so run: shearpin buckets adopt BUCKET --standalone"
	for want, err := range map[string]error{
		"another manager leads the cluster: the agent of node n1 follows it" + older: &wire.OldTerm{},
		"another manager leads the cluster, using a copy of this manager's store: the agent of node n1 follows it" +
			older: &wire.TermTaken{},
		"the agent of node n1 was restarted":        &wire.AgentRestarted{Node: "n1"},
		"the agent of node n1 does not answer: EOF": &remote.UnreachableError{Node: "n1", Err: io.EOF},
		"the agent of node n1 cannot be trusted: tls: failed to verify certificate: " +
			"x509: certificate signed by unknown authority": &remote.UnreachableError{
			Node: "n1", Err: &tls.CertificateVerificationError{Err: x509.UnknownAuthorityError{}},
		},
		"the agent of node n1 does not answer":                                                &remote.UnreachableError{Node: "n1"},
		"the agent of node n1 has the wrong address: the agent at that address belongs to n2": &wire.WrongNode{Wanted: "n1", Is: "n2"},
		`the agent of node n1 is too old for "expel": upgrade it`:                             &wire.UnknownRequest{Request: "expel"},
		`the agent of node n1 could not begin "takeover" in time`:                             &wire.TooLate{Request: "takeover"},
		"the agent of node n1 has ended this manager's session":                               &wire.NoSession{},
		"the agent of node n1 is no longer used":                                              remote.ErrNoAgent,
		"the agent of node n1 has lost contact: the state of the node's incoming replications is unknown": &remote.UnreachableError{
			Node: "n1", Err: &remote.LostEventsError{Node: "n1"},
		},
		"the agent of node n1 cannot be trusted: the certificate is for shearpin:agent:n2, " +
			"not for shearpin:agent:n1": &remote.UnreachableError{
			Node: "n1", Err: &transport.IdentityError{Wanted: transport.Agent("n1"), Is: []transport.Identity{transport.Agent("n2")}},
		},
		"node n1 belongs to another cluster (uuid abc): remove it there, " +
			"or if this manager has lost its store: shearpin buckets adopt BUCKET": &wire.WrongCluster{
			Node: "n1", Cluster: "abc",
		},
		"node n1 belongs to another cluster (uuid abc), which has replaced this one: " +
			"if this machine was declared lost, turn it off and erase its disks": &wire.WrongCluster{
			Node: "n1", Cluster: "abc", Left: true,
		},
	} {
		known := nodes.PublicAgentError("n1", err)
		require.EqualError(t, known, want)
		text, failed := json.Marshal(catalog.Errors.Encode(known))
		require.NoError(t, failed)
		var stored *errdata.Data
		require.NoError(t, json.Unmarshal(text, &stored))
		assert.EqualError(t, catalog.Errors.Decode(stored), want)
	}
	assert.NoError(t, nodes.PublicAgentError("n1", nil))
	other := errors.New("the engine's own")
	assert.Equal(t, other, nodes.PublicAgentError("n1", other))
}

// A node's former agent is remembered until it has been released, however the node's
// agent was changed.
func TestFormerAgentsAreRemembered(t *testing.T) {
	node := func(agent string) Node { return Node{Name: "n1", Addr: "127.0.0.1:1", Agent: agent} }
	doc := &catalog.ClusterDocument{Members: []Member{{Node: node("")}}}
	doc.SetNode(0, node("a:1"))
	assert.Empty(t, doc.FormerAgents)
	doc.SetNode(0, node("a:2"))
	assert.Equal(t, []catalog.FormerAgent{{Node: "n1", Agent: "a:1"}}, doc.FormerAgents)
	doc.SetNode(0, node(""))
	assert.Equal(t, []catalog.FormerAgent{{Node: "n1", Agent: "a:1"}, {Node: "n1", Agent: "a:2"}}, doc.FormerAgents)
	doc.SetNode(0, node("a:1"))
	assert.Equal(t, []catalog.FormerAgent{{Node: "n1", Agent: "a:2"}}, doc.FormerAgents, "it has the node again")
}
