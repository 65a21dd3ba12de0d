// Package progresstest has helpers for tests of a rebalance's progress.
package progresstest

import (
	"math"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// Plausible checks the invariants of a progress report.
func Plausible(t require.TestingT, p cluster.Progress) {
	for name, number := range map[string]float64{
		"fraction": p.Fraction, "moves": p.Rate.Moves, "items": p.Rate.Items, "bytes": p.Rate.Bytes,
	} {
		require.False(t, math.IsNaN(number) || math.IsInf(number, 0) || number < 0, "%s is %v", name, number)
	}
	require.LessOrEqual(t, p.Fraction, 1.0)
	require.GreaterOrEqual(t, p.Remaining, time.Duration(0))
	require.LessOrEqual(t, p.MovesDone, p.MovesPlanned)
	require.LessOrEqual(t, p.BucketNumber, p.Buckets)
	amounts := []cluster.Amount{p.Items, p.Bytes}
	for _, move := range p.InFlight {
		amounts = append(amounts, move.Items)
	}
	for _, amount := range amounts {
		require.LessOrEqual(t, amount.Done, amount.Total, "left is never more than there is")
		require.LessOrEqual(t, amount.Left(), amount.Total)
		require.Contains(t, []cluster.Knowledge{cluster.Uncounted, cluster.PartlyCounted, cluster.Counted}, amount.Known)
		if amount.Known == cluster.Uncounted {
			require.Equal(t, cluster.Amount{Known: cluster.Uncounted}, amount)
		}
	}
}
