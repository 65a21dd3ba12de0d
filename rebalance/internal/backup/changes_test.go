package backup

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// fileOf writes a file of changes that gives the keys "a" and "b" values of the given size.
func fileOf(t *testing.T, size int) locatedFile {
	var frames []byte
	for _, key := range []string{"a", "b"} {
		change := mcbp.Mutation{Key: append([]byte{0}, key...), Value: bytes.Repeat([]byte(key), size)}
		frames = change.Append(frames)
	}
	encoder, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(window))
	require.NoError(t, err)
	content := encoder.EncodeAll(frames, nil)
	f := locatedFile{path: filepath.Join(t.TempDir(), "changes")}
	f.Changes, f.SHA256 = 2, fmt.Sprintf("%x", sha256.Sum256(content))
	require.NoError(t, os.WriteFile(f.path, content, 0o600))
	return f
}

func TestOnlyLargeVBucketsAreDecodedTwice(t *testing.T) {
	var r changeReader
	for _, size := range []int{1000, maxDecoded / 2, 10} {
		files := []locatedFile{fileOf(t, 1), fileOf(t, size)}
		replay := r.replayer(files)
		pass := func() (seen []string, err error) {
			err = replay(func(f mcbp.Frame) error {
				seen = append(seen, fmt.Sprintf("%s %x", r.file.path, sha256.Sum256(f)))
				return nil
			})
			return seen, err
		}
		first, err := pass()
		require.NoError(t, err)
		second, err := pass()
		require.NoError(t, err)
		assert.Equal(t, first, second)
		assert.LessOrEqual(t, len(r.decoded), maxDecoded)

		require.NoError(t, os.Remove(files[1].path))
		_, err = pass()
		assert.Equal(t, size == maxDecoded/2, err != nil, "a later pass over values of %d bytes: %v", size, err)
	}
}
