package compat

import (
	"archive/tar"
	"compress/gzip"
	"errors"
	"flag"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

var keep = flag.String("keep", "", "the archive that a session leaves of what it stored; without, it leaves nothing")

// pack archives files and folders of dir, without owners and times.
func pack(t *testing.T, archive, dir string, names []string) {
	t.Helper()
	file, err := os.Create(archive)
	require.NoError(t, err)
	zipped, err := gzip.NewWriterLevel(file, gzip.BestCompression)
	require.NoError(t, err)
	out := tar.NewWriter(zipped)
	for _, name := range names {
		require.NoError(t, filepath.WalkDir(filepath.Join(dir, name), func(path string, entry fs.DirEntry, err error) error {
			if err != nil || entry.IsDir() {
				return err
			}
			text, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			below, err := filepath.Rel(dir, path)
			if err != nil {
				return err
			}
			if err := out.WriteHeader(&tar.Header{Name: filepath.ToSlash(below), Mode: 0o600, Size: int64(len(text))}); err != nil {
				return err
			}
			_, err = out.Write(text)
			return err
		}))
	}
	require.NoError(t, errors.Join(out.Close(), zipped.Close(), file.Close()))
}

// unpack extracts an archive into a new folder.
func unpack(t *testing.T, archive string) (dir string) {
	t.Helper()
	dir = t.TempDir()
	file, err := os.Open(archive)
	require.NoError(t, err)
	defer file.Close()
	zipped, err := gzip.NewReader(file)
	require.NoError(t, err)
	for in := tar.NewReader(zipped); ; {
		header, err := in.Next()
		if errors.Is(err, io.EOF) {
			return dir
		}
		require.NoError(t, err)
		path := filepath.Join(dir, header.Name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		text, err := io.ReadAll(in)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(path, text, 0o600))
	}
}
