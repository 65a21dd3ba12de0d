package faults

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
)

func TestCommandOverridesConfigurationUntilConfigurationChanges(t *testing.T) {
	t.Parallel()
	inTime(t, func(t *testing.T) {
		w := newWorld(t, shape{nodes: 2, replicas: 1, agents: true, onlyDCP: true}, 1, new(counts))
		restart := func(configured rebalance.AutoFailoverSettings) []any {
			w.stopManager()
			w.autoFailover = configured
			w.startManager()
			auto := w.manager.AutoFailover()
			return []any{auto.Mode, auto.After, auto.MaxNodes}
		}
		format := func() string {
			value, _, err := w.store.Get(t.Context(), "schema")
			require.NoError(t, err)
			return string(value)
		}
		watch := rebalance.AutoFailoverSettings{Mode: rebalance.AutoFailoverWatch, After: 30}
		assert.Equal(t, []any{watch.Mode, watch.After, 1}, restart(watch))
		assert.Equal(t, "4", format(), "the last release can still open the store")

		w.automate([]string{"max_nodes=2"})
		assert.Equal(t, "5", format())
		assert.Equal(t, []any{rebalance.AutoFailoverOn, watch.After, 2}, restart(watch))

		later := rebalance.AutoFailoverSettings{Mode: watch.Mode, After: 40}
		assert.Equal(t, []any{watch.Mode, later.After, 1}, restart(later))
		assert.Equal(t, []any{watch.Mode, watch.After, 1}, restart(watch), "the command does not come back")
	})
}
