package backup

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestAnyKeySurvivesAKeysFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "keys")
	for _, key := range []string{"plain", `"quoted"`, " ü ", "a\nb", "a\r", "\uFEFFa", "\xff\xfe", quotedKeys} {
		require.NoError(t, os.WriteFile(path, formatKeys([]string{key, "next"}), 0o600))
		keys, err := ReadKeys(path)
		require.NoError(t, err)
		assert.Equal(t, []string{key, "next"}, keys)
	}
	assert.Equal(t, "a b\nü\n", string(formatKeys([]string{"a b", "ü"})), "release 1.0 can read ordinary keys")
}

func TestStoredQuotedKeysCanBeRead(t *testing.T) {
	keys, err := ReadKeys("testdata/quoted-keys.txt")
	require.NoError(t, err)
	assert.Equal(t, []string{"plain", "two\nlines\r", "\xff\xfe"}, keys)
}
