package arch

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/needs"
)

// gateShell returns a function that runs scripts in an empty folder, after .ci/changes.
func gateShell(t *testing.T) func(script string) string {
	bash, dir, home := needs.Program(t, "bash"), t.TempDir(), t.TempDir()
	prelude := readDoc(t, ".ci/changes") + `
		edit() { mkdir -p "$(dirname "$1")"; echo "${2:-more}" >> "$1"; }
		commit() { edit "$@"; git add .; git -c user.name=test -c user.email=test@example.com commit -qm "$1"; }
		due() { for part in long page packaging hosts; do if is_due $part; then echo $part; fi; done; }
	`
	return func(script string) string {
		command := exec.CommandContext(t.Context(), bash, "-euo", "pipefail", "-c", prelude+script)
		command.Dir, command.Env = dir, []string{"HOME=" + home, "PATH=" + os.Getenv("PATH")}
		output, err := command.CombinedOutput()
		require.NoError(t, err, "%s", output)
		return strings.Join(strings.Fields(string(output)), " ")
	}
}

func TestTheGateOnlyLeavesOutPartsThatAreKnownToPass(t *testing.T) {
	long.Only(t)
	needs.Program(t, "git")
	const all, cmd = "long page packaging hosts", "rebalance/cmd/shearpin/"
	run := gateShell(t)
	for _, step := range []struct{ name, script, due string }{
		{"no repository", "edit docs/upgrading.md", all},
		{"the release is missing", "git init -q; commit docs/upgrading.md '| 0.1 | 1234567 |'", all},
		{"since the release", `commit docs/upgrading.md "| 0.2 | $(git rev-parse HEAD) |"`, "long packaging"},
		{"since a pass", `record_pass packaging "$(git rev-parse HEAD)"; commit other`, "long"},
		{"a new file", "edit " + cmd + "internal/page/app.js", "long page"},
		{"several commits later", "commit other; commit other; commit other", "long page"},
		{"a fresh clone", "git clone -q . ~/clone; cd ~/clone", "long page"},
		{"a pass on another branch", `commit other; record_pass page "$(git rev-parse HEAD)"; git reset -q --hard HEAD~`, "long page"},
		{"a given base", "CI_BASE=HEAD~", "long"},
		{"an unknown base", "CI_BASE=unknown", all},
		{"a unit", "commit " + cmd + "packaging/systemd/shearpin.service; CI_BASE=HEAD~", "long packaging hosts"},
		{"a dependency", "commit go.mod; CI_BASE=HEAD~", all},
	} {
		assert.Equal(t, step.due, run(step.script+"; due"), step.name)
	}
}

// After a rename, a part would no longer run for the files that concern it.
func TestTheGateWatchesPathsThatExist(t *testing.T) {
	parts := partList.FindStringSubmatch(readDoc(t, ".ci/run"))
	require.NotNil(t, parts)
	paths := strings.Fields(gateShell(t)("for part in " + parts[1] + "; do concerns $part; done"))
	require.NotEmpty(t, paths)
	for _, path := range paths {
		found, err := filepath.Glob(filepath.Join(root, strings.TrimPrefix(path, ":(glob)")))
		require.NoError(t, err)
		assert.NotEmpty(t, found, path)
	}
}

func TestAChangeToAnInternalPackageRacesItsPublicFace(t *testing.T) {
	long.Only(t)
	needs.Program(t, "git")
	assert.Equal(t, "internal/route kvclient", gateShell(t)(`
		export GOTOOLCHAIN=local; go telemetry off; git init -q
		edit go.mod 'module example.com/m'; edit other/a.go 'package other'; edit internal/route/a.go 'package route'
		commit kvclient/a.go 'package kvclient; import _ "example.com/m/internal/route"'
		edit internal/route/a.go '// changed'; changed_packages HEAD`))
}
