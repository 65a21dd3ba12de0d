package packaging

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var buildEtcd = sync.OnceValues(func() (string, error) { return buildWith("debian/build-etcd", *givenEtcd) })

// etcdPackage returns the path of the package shearpin-etcd. Its files are in scratch.
func etcdPackage(t *testing.T) string {
	t.Helper()
	needs(t, "dpkg-deb")
	deb, err := buildEtcd()
	require.NoError(t, err)
	return deb
}

func TestEtcdPackageContainsOnlyServerAndLicences(t *testing.T) {
	deb, program := etcdPackage(t), filepath.Join(scratch, "usr/lib/shearpin/etcd")
	version, _, _ := strings.Cut(run(t, "dpkg-deb", "--field", deb, "Version"), "+")
	assert.Contains(t, run(t, program, "--version"), "etcd Version: "+version+"\n")
	hasLicences(t, filepath.Join(scratch, "usr/share/doc/shearpin-etcd"), program)
	for _, file := range regexp.MustCompile(`(?m)\./\S*[^/\s]$`).FindAllString(run(t, "dpkg-deb", "--contents", deb), -1) {
		assert.Regexp(t, `^\./usr/(lib/shearpin/etcd$|share/.*/shearpin-etcd)`, file)
	}
	assert.NotRegexp(t, `(pre|post)(inst|rm)|Conflicts|Replaces`, run(t, "dpkg-deb", "--info", deb))
}

func TestAMemberKeepsTheEtcdThatItBeganWith(t *testing.T) {
	for name, c := range map[string]struct {
		// installed are the programs at each start, and want the ones that run.
		installed, want []string
	}{
		"the package comes later":     {[]string{"own", "own packaged"}, []string{"own", "own"}},
		"another etcd comes later":    {[]string{"packaged", "own packaged"}, []string{"packaged", "packaged"}},
		"a new member has both":       {[]string{"own packaged"}, []string{"packaged"}},
		"the package is removed":      {[]string{"packaged", "own"}, []string{"packaged", "none"}},
		"the operator's etcd is gone": {[]string{"own", "packaged"}, []string{"own", "none"}},
	} {
		t.Run(name, func(t *testing.T) {
			data := t.TempDir()
			for i, installed := range c.installed {
				folders := map[string]string{"own": t.TempDir(), "packaged": t.TempDir()}
				for program := range strings.FieldsSeq(installed) {
					text := "#!/bin/sh\nmkdir -p $STATE_DIRECTORY/member; echo " + program + " $1"
					require.NoError(t, os.WriteFile(filepath.Join(folders[program], "etcd"), []byte(text), 0o700))
				}
				for _, tool := range []string{"touch", "sync", "mkdir"} { // the real PATH may have an etcd
					path, err := exec.LookPath(tool)
					require.NoError(t, err)
					require.NoError(t, os.Symlink(path, filepath.Join(folders["own"], tool)))
				}
				script := filepath.Join(folders["packaged"], "start-etcd")
				require.NoError(t, os.WriteFile(script, []byte(read(t, "systemd/start-etcd")), 0o700))
				start := exec.CommandContext(t.Context(), script, "--flag")
				start.Env = []string{"PATH=" + folders["own"], "STATE_DIRECTORY=" + data}
				output, err := start.Output()
				if c.want[i] == "none" {
					require.Error(t, err)
				} else {
					require.NoError(t, err)
					assert.Equal(t, c.want[i]+" --flag\n", string(output))
				}
			}
		})
	}
}
