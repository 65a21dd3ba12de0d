package handover

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestAHugeFileIsNotReadWhole(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, RequestFile), make([]byte, 4*maxMessage), 0o600))
	assert.LessOrEqual(t, len(Folder(dir).read(RequestFile)), maxMessage)
	assert.Zero(t, NewRelay(dir).Mark())
}
