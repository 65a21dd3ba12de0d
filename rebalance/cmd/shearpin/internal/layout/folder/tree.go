package folder

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
)

// tree holds the files and directories that describe a cluster, keyed by their slash-separated
// paths in the cluster's folder.
type tree map[string]entry

type entry struct {
	mode fs.FileMode
	// modified is the file's modification time. It is restored together with the content.
	modified time.Time
	content  []byte
}

// largestFile is the size, in bytes, above which a file is left out of a [tree]. This keeps backups
// and similar files out of copies of the operator's folder.
const largestFile = 1 << 20

// readTree reads the hosts' folders, and the private, access and Prometheus folders. It skips
// anything else that the operator keeps in dir.
func readTree(dir string) (tree, error) {
	files, t := os.DirFS(dir), tree{}
	tops, _ := fs.Glob(files, "*/agent.yaml") // the pattern is valid
	for i, top := range tops {
		tops[i] = path.Dir(top)
	}
	for _, top := range append(tops, layout.Private, layout.AccessFolder, layout.PrometheusFolder) {
		err := fs.WalkDir(files, top, func(name string, found fs.DirEntry, err error) error {
			var info fs.FileInfo
			if err == nil {
				info, err = fs.Stat(files, name) // follows links
			}
			switch {
			case errors.Is(err, fs.ErrNotExist):
				return nil
			case err != nil:
				return err
			case found.IsDir() && (isScratch(name) || path.Dir(name) == layout.PrometheusFolder): // Prometheus may keep its data there
				return fs.SkipDir
			case found.IsDir():
				t[name] = entry{mode: info.Mode()}
			case info.Mode().IsRegular() && info.Size() <= largestFile && !isScratch(name):
				content, err := fs.ReadFile(files, name)
				t[name] = entry{info.Mode(), info.ModTime(), content}
				return err
			}
			return nil
		})
		if err != nil {
			return nil, fmt.Errorf("%s: %w", dir, err)
		}
	}
	return t, nil
}

// isScratch reports whether a path in the operator's folder is a working file or directory, such as
// an undo snapshot, a progress marker or a store backup. Those aren't part of the cluster's
// description, so they are left out when the folder is read into a [tree].
func isScratch(name string) bool {
	name, inside := strings.CutPrefix(name, layout.Private+"/")
	first, _, _ := strings.Cut(name, ".")
	return inside && slices.Contains([]string{undo, layout.ProgressFolder, outdated, layout.Outgoing, "store"}, first)
}

func (t tree) pack() ([]byte, error) {
	var packed bytes.Buffer
	archive := tar.NewWriter(&packed)
	for _, name := range slices.Sorted(maps.Keys(t)) {
		e := t[name]
		header := &tar.Header{
			Name: name, Mode: int64(e.mode.Perm()), ModTime: e.modified, Size: int64(len(e.content)), Format: tar.FormatPAX,
		}
		if e.mode.IsDir() {
			header.Typeflag = tar.TypeDir
		}
		if err := archive.WriteHeader(header); err != nil {
			return nil, err
		}
		if _, err := archive.Write(e.content); err != nil {
			return nil, err
		}
	}
	err := archive.Close()
	return packed.Bytes(), err
}

// unpack reads an archive whose files are going to be written to a folder.
func unpack(packed []byte) (tree, error) {
	t, err := readArchive(packed)
	for name := range t {
		if !filepath.IsLocal(name) {
			return nil, fmt.Errorf("%q is outside the folder", name)
		}
	}
	return t, err
}

func readArchive(packed []byte) (tree, error) {
	t, left := tree{}, int64(len(packed))
	for archive := tar.NewReader(bytes.NewReader(packed)); ; {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return t, nil
		} else if err != nil {
			return nil, err
		}
		if left -= header.Size; left < 0 { // the reader would fill the holes of sparse files
			return nil, fmt.Errorf("with %q, the files are larger than the archive that holds them", header.Name)
		}
		content, err := io.ReadAll(archive)
		if err != nil {
			return nil, err
		}
		t[path.Clean(header.Name)] = entry{header.FileInfo().Mode(), header.ModTime, content}
	}
}

// replace makes the files in a folder match t. It must be given the folder's current contents.
//
// It writes the history of changes last, because that file decides whether the folder is considered
// up to date. So if replace is interrupted, the half-updated folder is still recognised as
// outdated.
func (t tree) replace(dir string, old tree) error {
	at := func(name string) string { return filepath.Join(dir, filepath.FromSlash(name)) }
	const last = layout.Private + "/" + layout.History
	for _, name := range slices.Backward(slices.Sorted(maps.Keys(old))) {
		if _, stays := t[name]; !stays {
			if err := os.Remove(at(name)); err != nil && !old[name].mode.IsDir() { // a directory stays if it has files that no tree has
				return err
			}
		}
	}
	for _, name := range append(slices.DeleteFunc(slices.Sorted(maps.Keys(t)), func(name string) bool { return name == last }), last) {
		var err error
		was, had := old[name]
		switch e, has := t[name]; {
		case e.mode.IsDir():
			err = atomicfile.MkdirAll(at(name), e.mode.Perm())
		case has && (!had || !bytes.Equal(was.content, e.content)):
			err = errors.Join(layout.WriteFile(at(name), e.content, e.mode.Perm()), os.Chtimes(at(name), time.Time{}, e.modified))
		}
		if err != nil {
			return err
		}
	}
	return nil
}
