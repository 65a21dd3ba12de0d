package console

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/internal/backup"
)

// The bucket may be ephemeral.
func TestARestoreDoesNotClaimThatDocumentsAreOnDisk(t *testing.T) {
	var out strings.Builder
	New(&out, false).BackupRestored(backup.Restored{Backup: 1, Restored: 2}, true)
	assert.Equal(t, "restored 2 documents from backup 1; all copies have them\n", out.String())
}
