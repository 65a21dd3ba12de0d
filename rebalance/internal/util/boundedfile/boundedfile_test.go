package boundedfile

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestFileIsReadUpToTheLimit(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	_, err := Read(path, 4)
	require.ErrorIs(t, err, fs.ErrNotExist)

	require.NoError(t, os.WriteFile(path, []byte("four"), 0o600))
	content, err := Read(path, 4)
	require.NoError(t, err)
	assert.Equal(t, "four", string(content))

	var copied strings.Builder
	require.ErrorContains(t, Copy(&copied, path, 3), path+": is larger than 3 bytes")
	assert.Empty(t, copied.String(), "the size is checked first")
}
