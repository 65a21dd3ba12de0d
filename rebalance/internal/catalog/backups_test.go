package catalog

import (
	"encoding/json"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
)

// firstBackupRecords is the first format, with every field set. Never change it.
const firstBackupRecords = `{"backups":{"u":{"completed":"2026-12-30T04:00:00Z","failed":"2026-12-31T04:00:00Z","error":"why"}},
	"restoring":{"from":"c","buckets":["b"]},"restore_began":"2026-12-30T04:00:00Z"}`

func TestStoredBackupRecordsCanBeReadAndARestoreExpires(t *testing.T) {
	var doc ClusterDocument
	require.NoError(t, json.Unmarshal([]byte(firstBackupRecords), &doc))
	night := time.Date(2026, 12, 30, 4, 0, 0, 0, time.UTC)
	assert.Equal(t, cluster.BackupStatus{Completed: night, Failed: night.AddDate(0, 0, 1), Error: "why"}, doc.Backups["u"])
	assert.Equal(t, cluster.Restoring{From: "c", Buckets: []string{"b"}}, doc.UnfinishedRestore(night.AddDate(0, 0, 6)))
	assert.Zero(t, doc.UnfinishedRestore(night.AddDate(0, 0, 7)))
	assert.Zero(t, doc.UnfinishedRestore(night.AddDate(-1, 0, 0)), "a clock that was ahead has dated it")
}

func TestFailoversAndCrashesWithDatesFarAheadAreForgotten(t *testing.T) {
	var h Healing
	now := time.Date(2026, 12, 30, 4, 0, 0, 0, time.UTC)
	for _, at := range []time.Time{now.AddDate(1, 0, 0), now} {
		h.CountCrash("n1", at)
		h.ExpectReturn(PendingReturn{Node: "n1", Since: at})
	}
	assert.Equal(t, 1, h.CrashesOf("n1"))
	assert.Zero(t, h.Return("n1").Earlier)
}

func TestBackupsThatAreOnlyOnARetiredMachineNoLongerCount(t *testing.T) {
	night := time.Date(2026, 12, 30, 4, 0, 0, 0, time.UTC)
	before := []cluster.Member{{Name: "n0", Addr: "a:1"}, {Name: "n1", Addr: "a:2"}, {Name: "n2", Addr: "b:1"}}
	var stored ClusterDocument
	require.NoError(t, json.Unmarshal([]byte(`{"backups":{
		"shared":{"completed":"2026-12-30T04:00:00Z","node":"n0"}, "local":{"completed":"2026-12-30T04:00:00Z","node":"n2"},
		"copied":{"completed":"2026-12-30T04:00:00Z","node":"n2","copied":true}, "elsewhere":{"completed":"2026-12-30T04:00:00Z"},
		"earlier":{"node":"n3","retired":true}}}`), &stored))
	doc := ClusterDocument{Members: before[1:2], Backups: stored.Backups}
	doc.retireBackups(before)
	assert.Equal(t, map[string]cluster.BackupStatus{
		"shared": {Completed: night, Node: "n1"}, "local": {Node: "n2", Retired: true},
		"copied": {Completed: night, Node: "n2", Copied: true}, "elsewhere": {Completed: night}, "earlier": {Node: "n3", Retired: true},
	}, doc.Backups)
	assert.False(t, stored.Backups["local"].Retired, "others may be reading the earlier document")
}

// If the timer's machine is lost, the manager that takes the timer over may have no copy command.
func TestBackupsThatAreNoLongerCopiedAreReported(t *testing.T) {
	const day = 24 * time.Hour
	synctest.Test(t, func(t *testing.T) {
		kept := store.NewMemory()
		defer func() { assert.NoError(t, kept.Close()) }()
		backUp := func(after time.Duration, attempt cluster.BackupAttempt) cluster.BackupStatus {
			actortest.Elapse(after)
			ms := NewMembers(cluster.Config{Store: kept}) // the leader may change too
			require.NoError(t, ms.RecordBackup(t.Context(), nil, "u", attempt))
			return ms.Latest().Backups["u"]
		}
		local, copied := cluster.BackupAttempt{Complete: "u"}, cluster.BackupAttempt{Complete: "u", Copied: true}

		assert.Empty(t, backUp(0, local).Error, "no backup has ever been copied")
		assert.Empty(t, backUp(2*day, copied).Error)
		assert.Empty(t, backUp(day/2, local).Error, "an operator may make an extra backup between two nights")
		for range 2 {
			status := backUp(3*day/2, local)
			assert.Contains(t, status.Error, "not copied off its machine, and none has been since 2000-01-03")
			assert.WithinDuration(t, time.Now(), status.Failed, 0)
			assert.WithinDuration(t, time.Now(), status.Completed, 0, "the backup itself can be restored")
		}
		assert.Equal(t, "why", backUp(day, cluster.BackupAttempt{Error: "why"}).Error)
		assert.NotEmpty(t, backUp(day, local).Error, "a failed backup doesn't end the report")

		assert.Empty(t, backUp(day, copied).Error)
		assert.NotEmpty(t, backUp(29*day, local).Error)
		assert.Empty(t, backUp(2*day, local).Error, "the operator has chosen to do without copies")
	})
}
