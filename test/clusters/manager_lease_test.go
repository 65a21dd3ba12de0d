package clusters

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/memnet"
)

var errLost = errors.New("another manager leads")

// leased is a store with a lease that a test can revoke.
type leased struct {
	store.Store

	lost chan struct{}
}

func (l leased) Until() time.Time      { return time.Now().Add(time.Hour) }
func (l leased) Lost() <-chan struct{} { return l.lost }
func (l leased) Err() error            { return errLost }

// Only an agent can keep a replaced manager away from its node.
func TestLeasedManagerRequiresAgentsAndStopsOnLeaseLoss(t *testing.T) {
	t.Parallel()
	kept := leased{store.NewMemory(), make(chan struct{})}
	defer kept.Close()
	config := rebalance.Config{
		Store: kept, Nodes: []rebalance.Node{{Name: "n1", Addr: "127.0.0.1:1"}}, Management: rebalance.Management{Disabled: true},
	}
	_, err := rebalance.Open(t.Context(), config)
	require.ErrorIs(t, err, rebalance.ErrInvalidSetting)
	require.ErrorContains(t, err, "node n1 has no agent")

	config.Nodes[0].Agent = "127.0.0.1:1"
	cluster, err := rebalance.Open(t.Context(), config)
	require.NoError(t, err)
	require.ErrorIs(t, cluster.AddNode(t.Context(), rebalance.Node{Name: "n2", Addr: "127.0.0.1:2"}), rebalance.ErrInvalidSetting)
	require.ErrorIs(t, cluster.EditNode(t.Context(), "n1", rebalance.NodeEdit{Agent: new("")}), rebalance.ErrInvalidSetting)
	close(kept.lost)
	<-cluster.Done()
	assert.Equal(t, errLost, cluster.Err())
	require.NoError(t, cluster.Close(t.Context()))
}

func TestCloseSucceedsWhileTheLeaseIsBeingLost(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		kept := leased{store.NewMemory(), make(chan struct{})}
		defer kept.Close()
		cluster, err := rebalance.Open(t.Context(), rebalance.Config{
			Store: kept, Nodes: []rebalance.Node{{Name: "n1", Addr: "127.0.0.1:1", Agent: "127.0.0.1:2"}},
			Dial: memnet.New(1, time.Millisecond).Dialer("manager"), Management: rebalance.Management{Disabled: true},
		})
		require.NoError(t, err)
		tree, err := cluster.Tree(t.Context())
		require.NoError(t, err)

		// The top supervisor is kept busy until the loss and Close are both in its mailbox.
		resume, results := make(chan struct{}), make(chan error, 2)
		go func() { results <- actors.Inspect(t.Context(), tree.PID, func(actors.Process) { <-resume }) }()
		synctest.Wait()
		close(kept.lost)
		synctest.Wait()
		go func() { results <- cluster.Close(t.Context()) }()
		synctest.Wait()
		close(resume)

		require.NoError(t, errors.Join(<-results, <-results))
		assert.Equal(t, errLost, cluster.Err())
	})
}
