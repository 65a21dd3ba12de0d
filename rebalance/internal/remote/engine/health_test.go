package engine

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/health"
)

func TestAnEnginesHealthIsCheckedThroughItsAgent(t *testing.T) {
	b := start(t, kvnode.Options{})
	connect := Health(b.call, time.Minute)
	c, err := connect(t.Context(), "n1")
	require.NoError(t, err)
	defer func() { require.NoError(t, c.Close()) }()
	require.NoError(t, c.Noop(t.Context()))
	version, err := c.Version(t.Context())
	require.NoError(t, err)
	assert.NotEmpty(t, version)
	loading, err := c.Unready(t.Context(), []string{"orders", "none"})
	require.NoError(t, err)
	assert.Equal(t, map[string]bool{"none": false}, loading)
	usage, err := c.Usage(t.Context(), []string{"orders"})
	require.NoError(t, err)
	assert.Contains(t, usage, "orders")

	b.node.Kill()
	<-c.Done()
	require.Error(t, c.Noop(t.Context()))
	require.Eventually(t, func() bool { // at first its port may still be closing
		var trouble *health.Trouble
		_, err = connect(t.Context(), "n1")
		return assert.ErrorAs(t, err, &trouble) && trouble.Problem == cluster.NodeRefused
	}, 10*time.Second, time.Millisecond)
	require.NoError(t, b.node.Restart())
	again, err := connect(t.Context(), "n1")
	require.NoError(t, err)
	require.NoError(t, again.Noop(t.Context()))
	require.NoError(t, again.Close())
}

// frozenEngine is an engine that answers once it is awake.
type frozenEngine struct {
	health.Connection
	awake chan struct{}
	done  chan struct{}
}

func (f *frozenEngine) Noop(ctx context.Context) error {
	select {
	case <-f.awake:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
func (f *frozenEngine) Version(ctx context.Context) (string, error) { return "8", f.Noop(ctx) }
func (f *frozenEngine) Done() <-chan struct{}                       { return f.done }
func (f *frozenEngine) Close() error                                { return nil }

func TestAFrozenEngineIsNotMistakenForAMissingAgent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		engine := &frozenEngine{awake: make(chan struct{}), done: make(chan struct{})}
		b := &agent{engine: New(Options{Frozen: time.Minute})}
		b.engine.checker.connect = func(context.Context) (health.Connection, error) { return engine, nil }
		defer func() { require.NoError(t, b.engine.Close()) }()
		connect := Health(b.call, 4*time.Second)
		began := time.Now()
		time.AfterFunc(10*time.Second, func() { close(engine.awake) })
		c, err := connect(t.Context(), "n1")
		require.NoError(t, err)
		assert.Equal(t, 10*time.Second, time.Since(began))

		engine.awake = make(chan struct{})
		time.AfterFunc(10*time.Second, func() { close(engine.awake) })
		require.NoError(t, c.Noop(t.Context()))
		assert.Equal(t, 20*time.Second, time.Since(began))

		b.away.Store(true)
		var trouble *health.Trouble
		require.ErrorAs(t, c.Noop(t.Context()), &trouble)
		assert.Equal(t, cluster.NodeNoAgent, trouble.Problem)
		assert.Equal(t, 21*time.Second, time.Since(began))
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		require.ErrorIs(t, c.Noop(ctx), context.Canceled)
		b.away.Store(false)

		close(engine.done)
		<-c.Done()
		require.NoError(t, c.Close())
	})
}
