package repair

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestAStaleCopyIsOnlyDeletedJustBeforeItIsRebuilt(t *testing.T) {
	const kept, deleted, resumed, promoted = "kept", "deleted", "resumed", "promoted"
	for name, row := range map[string]struct {
		edit func(c *Case, active, old *Copy)
		want string
	}{
		"it missed a purge":         {func(*Case, *Copy, *Copy) {}, deleted},
		"it has the purged seqno":   {func(_ *Case, _, old *Copy) { old.HighSeqno = 60 }, resumed},
		"it is being built":         {func(_ *Case, _, old *Copy) { old.Producer = "A" }, resumed},
		"it missed nothing":         {func(_ *Case, active, _ *Copy) { active.HighSeqno = 50 }, resumed},
		"the active isn't admitted": {func(_ *Case, active, _ *Copy) { active.Serves = false }, kept},
		"it waits for a move":       {func(c *Case, _, _ *Copy) { c.Chain = vbmap.Chain{"A", ""} }, kept},
		"it is the last copy":       {func(_ *Case, active, _ *Copy) { *active = Copy{} }, promoted},
		"it would roll back below the purge": {func(_ *Case, active, old *Copy) {
			old.HighSeqno = 70
			active.UUID = 2
			active.FailoverLog = []kv.FailoverEntry{{UUID: 2, Seqno: 55}, {UUID: 1}}
		}, deleted},
		"its rollback may overshoot": {func(_ *Case, active, old *Copy) {
			old.HighSeqno = 70
			active.UUID = 2
			active.FailoverLog = []kv.FailoverEntry{{UUID: 2, Seqno: 65}, {UUID: 1}}
		}, deleted},
		"its branch has ended later": {func(_ *Case, active, old *Copy) {
			old.HighSeqno = 70
			active.UUID = 2
			active.FailoverLog = []kv.FailoverEntry{{UUID: 2, Seqno: 70}, {UUID: 1}}
		}, resumed},
	} {
		c := Case{Chain: vbmap.Chain{"A", "B"}, Servers: []string{"A", "B"}, Reserved: []string{"B"}}
		log := []kv.FailoverEntry{{UUID: 1}}
		active := Copy{State: mcbp.VBucketActive, HighSeqno: 100, UUID: 1, FailoverLog: log, Serves: true}
		old := Copy{State: mcbp.VBucketReplica, HighSeqno: 50, UUID: 1, FailoverLog: log, ResumesFrom: 60}
		row.edit(&c, &active, &old)
		c.Copies = map[string]Copy{"A": active, "B": old}
		d := Decide(c)
		require.Nil(t, d.Hold, name)
		deletes := slices.ContainsFunc(d.Actions, func(a Action) bool { return a.State == mcbp.VBucketMissing })
		assert.Equal(t, row.want == deleted, deletes, name)
		assert.Equal(t, row.want == promoted, d.Chain.Active() == "B", name)
		assert.Equal(t, row.want == resumed, slices.Contains(d.Streams, vbmap.Stream{Producer: "A", Consumer: "B"}), name)
		assert.Equal(t, row.want == kept || row.want == deleted, len(d.Stale) > 0, name)
	}
}
