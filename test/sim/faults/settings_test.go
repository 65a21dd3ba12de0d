package faults

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance"
)

func TestACommandOverridesEachKeyOfTheConfigurationUntilThatKeyChanges(t *testing.T) {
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
		watch := rebalance.AutoFailoverSettings{Mode: rebalance.AutoFailoverWatch, After: 30}
		assert.Equal(t, []any{watch.Mode, watch.After, 1}, restart(watch))

		w.automate([]string{"max_nodes=2"})
		assert.Equal(t, []any{rebalance.AutoFailoverOn, watch.After, 2}, restart(watch))

		on := rebalance.AutoFailoverOn
		later := rebalance.AutoFailoverSettings{Mode: watch.Mode, After: 40}
		assert.Equal(t, []any{on, later.After, 2}, restart(later))
		later.MaxNodes = 3
		assert.Equal(t, []any{on, later.After, 3}, restart(later))
		assert.Equal(t, []any{on, watch.After, 1}, restart(watch), "the command does not come back")
	})
}
