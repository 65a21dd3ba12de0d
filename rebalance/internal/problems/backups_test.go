package problems

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

func TestOnlyOldOrFailedBackupsCauseWarnings(t *testing.T) {
	now := time.Now()
	levelOf := func(status cluster.BackupStatus) cluster.ProblemLevel {
		return ofBackups([]cluster.BucketStatus{{Backup: status}}, now)[0].Level
	}
	assert.Equal(t, cluster.LevelNote, levelOf(cluster.BackupStatus{}))
	assert.Equal(t, cluster.LevelNote, levelOf(cluster.BackupStatus{Completed: now.Add(-35 * time.Hour)}))
	assert.Equal(t, cluster.LevelWarning, levelOf(cluster.BackupStatus{Completed: now.Add(-37 * time.Hour)}))
	assert.Equal(t, cluster.LevelWarning, levelOf(cluster.BackupStatus{Failed: now, Error: "why"}))
	assert.Equal(t, cluster.LevelWarning, levelOf(cluster.BackupStatus{Node: "n1", Retired: true}))
	assert.Len(t, ofBackups(make([]cluster.BucketStatus, 3), now), 1)
}
