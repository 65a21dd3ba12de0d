//go:build long

package faults

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestStatusShowsTheOutageOfARestartDuringMaintenance(t *testing.T) {
	withHandovers(t, "orders", func(t *testing.T, w *world) {
		w.steps("maintenance on, kill n1, wait 2s, start n1, wait 25s")
		status := w.status()
		assert.Equal(t, status.Buckets[0].Map.Nodes["n1"].Active, unusableBy(status))
		assert.Equal(t, "shearpin maintenance off: ok", w.followAdvice())
		w.steps("wait 15s")
		assert.Zero(t, unusableBy(w.status()))
	})
}
