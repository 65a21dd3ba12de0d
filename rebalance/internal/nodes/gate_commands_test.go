package nodes

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// access says during which holds a command may be sent.
type access int

const (
	never access = iota
	// untilCompared means only while there is no sign of an outdated store.
	untilCompared
	always
)

type commandRow struct {
	kind   string
	access access
	// try sends the command by each route, and returns the errors.
	try func(ctx context.Context, n *Nodes) []error
}

func toEngine[R any](c enginecmd.Command[R], a access) commandRow {
	return commandRow{enginecmd.NameOf(c), a, func(ctx context.Context, n *Nodes) (errs []error) {
		for _, send := range []enginecmd.Send{n.send, n.Eraser.Send, n.Guard.SendFor(Publish), n.Guard.SendFor(Adopt)} {
			_, err := enginecmd.Ask(ctx, send, 0, "n0", "orders", c)
			errs = append(errs, err)
		}
		return errs
	}}
}

func toWorker(c workercmd.Command, a access) commandRow {
	return commandRow{workercmd.SpecOf(c).Name, a, func(ctx context.Context, n *Nodes) []error {
		return []error{n.Guard.Hold("orders", c), n.Guard.passToWorker(ctx, "orders", "", c)}
	}}
}

// commandRows has every kind of command that changes something.
var commandRows = []commandRow{
	toEngine(enginecmd.Publish{}, never),
	toEngine(enginecmd.SetManifest{}, never),
	toEngine(enginecmd.Compact{}, never),
	toEngine(enginecmd.Create{HasManifest: true}, never),
	toEngine(enginecmd.Demote{}, never),
	toEngine(enginecmd.Drain{}, never),
	toEngine(enginecmd.ReleaseSnapshots{}, never),
	toWorker(workercmd.SetState{}, never),
	toWorker(workercmd.SetStream{Producer: "n1"}, never),
	toWorker(workercmd.Takeover{}, never),
	toWorker(workercmd.DeleteCopy{}, never),
	toWorker(workercmd.ApplyStates{}, never),
	toWorker(workercmd.OpenStreams{}, never),
	toWorker(workercmd.EnableTraffic{}, never),
	toWorker(workercmd.ReleaseFiles{}, never),
	toWorker(workercmd.DownloadFiles{}, never),
	toWorker(workercmd.LoadFiles{}, never),
	toWorker(workercmd.Batch{Orders: []workercmd.Order{{Command: workercmd.ReadSeqno{}}, {Command: workercmd.SetState{}}}}, never),

	toEngine(enginecmd.Erase{}, untilCompared),
	toEngine(enginecmd.Unload{}, untilCompared),
	toEngine(enginecmd.SetQuota{}, untilCompared),
	toEngine(enginecmd.SetParam{}, untilCompared),

	toEngine(enginecmd.Create{}, always),
	toEngine(enginecmd.DeleteEmpty{}, always),
	toEngine(enginecmd.Shut{}, always),
	toEngine(enginecmd.Admit{}, always),
	toEngine(enginecmd.Revive{}, always),
	toWorker(workercmd.Prepare{}, always),
	toWorker(workercmd.SetStream{}, always),
	toWorker(workercmd.EndStreams{}, always),
	toWorker(workercmd.EndReplications{}, always),
	toWorker(workercmd.Expel{}, always),
	toWorker(workercmd.Release{}, always),

	toEngine(enginecmd.ReadManifest{}, always),
	toWorker(workercmd.Query{}, always),
}

func TestEveryKindOfChangeHasARow(t *testing.T) {
	var listed []string
	for _, row := range commandRows {
		listed = append(listed, row.kind)
	}
	for _, kind := range enginecmd.Kinds {
		if kind.Changes {
			assert.Contains(t, listed, kind.Name)
		}
	}
	for _, spec := range workercmd.Specs {
		if !spec.Read {
			assert.Contains(t, listed, spec.Name)
		}
	}
}

func TestAHeldBucketOnlyGetsTheListedCommands(t *testing.T) {
	documents, err := store.NewBuckets(t.Context(), store.NewMemory())
	require.NoError(t, err)
	orders := store.BucketDoc{Name: "orders", UUID: "u", VBuckets: 1, Servers: []string{"n0"}, Map: vbmap.Map{{"n0"}}}
	_, err = documents.Create(t.Context(), orders)
	require.NoError(t, err)
	n := New(Options{Buckets: documents}, func(context.Context, string, string, enginecmd.Order) error { return nil })
	for _, hold := range []struct {
		reason error
		needs  access
	}{
		{nil, never},
		{ErrNotCompared, untilCompared},
		{ErrNobodyAnswered, untilCompared},
		{&cluster.StoreOlderError{}, always},
		{&cluster.StoreUnconfirmedError{Nodes: []string{"n1"}}, always},
		{&cluster.ExchangedNodesError{}, always},
	} {
		n.Staleness.known["orders"] = &bucketStaleness{compared: true, hold: hold.reason}
		for _, row := range commandRows {
			for route, err := range row.try(t.Context(), n) {
				what := fmt.Sprintf("%s by route %d, during %T", row.kind, route, hold.reason)
				if row.access >= hold.needs {
					assert.NoError(t, err, what)
				} else {
					assert.ErrorIs(t, err, hold.reason, what)
				}
			}
		}
	}
}
