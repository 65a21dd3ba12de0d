package clusters

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/rebalancetest"
)

func TestOnlyTheChangedFailoverSettingsReplaceThoseOfACommand(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, config := t.Context(), rebalancetest.Start(t, rebalancetest.Options{Nodes: 1, Agents: true}).Config()
		config.AutoFailover = rebalance.AutoFailoverSettings{Mode: rebalance.AutoFailoverOn, After: 15}
		manager, err := rebalance.Open(ctx, config)
		require.NoError(t, err)
		defer func() { assert.NoError(t, manager.Close(ctx)) }()
		inForce := func() []any {
			s := manager.AutoFailover()
			return []any{s.Mode, int(s.After), int(s.DiskPeriod), s.HandOver != nil}
		}
		reload := func() {
			_, err := manager.Reconfigure(ctx, config)
			require.NoError(t, err)
		}
		const watch = rebalance.AutoFailoverWatch
		require.NoError(t, manager.SetAutoFailover(ctx, rebalance.AutoFailoverSettings{Mode: watch, After: 90}))

		config.AutoFailover.DiskPeriod, config.AutoFailover.AddBackAfter, config.AutoFailover.HandOver = 120, 30, new(true)
		reload()
		assert.Equal(t, []any{watch, 90, 120, true}, inForce())

		require.NoError(t, manager.Close(ctx))
		config.AutoFailover.After, config.AutoFailover.HandOver = 20, nil
		manager, err = rebalance.Open(ctx, config)
		require.NoError(t, err)
		assert.Equal(t, []any{watch, 20, 120, false}, inForce(), "a restart is like a reload")

		config.AutoFailover.After = 15
		reload()
		assert.Equal(t, []any{watch, 15, 120, false}, inForce(), "the command's value doesn't come back")
	})
}
