package bucketworker

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

func TestClientsAreOnlyAdmittedOverTheConnectionThatReadTheCopies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, ctx := watchNode(t), t.Context()
		w.worker.Limits.Query = w.worker.Limits.State
		read := func() {
			_, err := w.worker.query(ctx, false)
			require.NoError(t, err)
		}
		admit := func() error { return w.worker.change(ctx, ctx, workercmd.EnableTraffic{}) }
		read()
		require.NoError(t, admit())

		w.main.Reset()
		read() // a poll in the background proves nothing about the reading that the repair has used
		require.ErrorIs(t, admit(), errReconnected)

		w.worker.first.forget()
		read()
		require.NoError(t, admit())
	})
}
