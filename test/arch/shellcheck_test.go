package arch

import (
	"io/fs"
	"os"
	"os/exec"
	"path"
	"regexp"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/needs"
)

// The scripts that the command generates are checked by its package deploy.
func TestScriptsPassShellcheck(t *testing.T) {
	long.Only(t)
	command := exec.CommandContext(t.Context(), needs.Program(t, "shellcheck"),
		"--norc", "--external-sources", "--check-sourced", "--source-path=SCRIPTDIR")
	command.Dir = root
	files, shebang := os.DirFS(root), regexp.MustCompile(`^#!.*\b(ba)?sh\n`)
	require.NoError(t, fs.WalkDir(files, ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && slices.Contains([]string{".git", "testdata", "node_modules"}, entry.Name()):
			return fs.SkipDir
		case !entry.Type().IsRegular() || !slices.Contains([]string{"", ".sh", ".bash"}, path.Ext(name)):
			return nil
		}
		text, err := fs.ReadFile(files, name)
		if shebang.Match(text) || path.Ext(name) == ".bash" {
			command.Args = append(command.Args, name)
		}
		return err
	}))
	require.Contains(t, command.Args, "rebalance/cmd/shearpin/packaging/debian/postinst")
	output, err := command.CombinedOutput()
	require.NoError(t, err, "%s", output)
}
