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
		{"the release is missing", "git init -qb main; commit docs/upgrading.md '| 0.1 | 1234567 |'", all},
		{"since the release", `commit docs/upgrading.md "| 0.2 | $(git rev-parse HEAD) |"`, "long"},
		{"a script of the package", "commit " + cmd + "shells/shearpin.bash", "long packaging"},
		{"since a pass", `record_pass packaging "$(git rev-parse HEAD)"; commit other`, "long"},
		{"a new file", "edit " + cmd + "internal/page/app.js", "long page"},
		{"several commits later", "commit other; commit other; commit other", "long page"},
		{"a fresh clone of main", "git clone -q . ~/clone; cd ~/clone", "long page"},
		{"a clone that is behind main", "cd ~/clone; git reset -q --hard HEAD~", "long page"},
		{"a branch", "cd ~/clone; git checkout -qb topic origin/main; commit other", "long"},
		{"a change on the branch", "cd ~/clone; commit test/hosts/a_test.go; commit other", "long hosts"},
		{"main has moved on", "commit test/web/a_test.go; commit other; cd ~/clone; git fetch -q", "long hosts"},
		{"a pass on the branch", `cd ~/clone; record_pass hosts "$(git rev-parse HEAD~)"`, "long"},
		{"a pass on another branch", `commit other; record_pass page "$(git rev-parse HEAD)"; git reset -q --hard HEAD~`, "long page"},
		{"a given base", "CI_BASE=HEAD~", "long"},
		{"an unknown base", "CI_BASE=unknown", all},
		{"a unit", "commit " + cmd + "packaging/systemd/shearpin.service; CI_BASE=HEAD~", "long packaging hosts"},
		{"a dependency", "commit go.mod; CI_BASE=HEAD~", "long page"},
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

// fakeGo lists four packages, and notes each command that tests. Such a command fails if it matches
// $FAIL, and ends the gate if it matches $INTERRUPT.
const fakeGo = `#!/usr/bin/env bash
case $* in
  "list -m") echo m ;;
  "list -f "*" ./...") printf "$PWD/%s\n" dcp test/sim/faults ;;
  "list -f "*) echo "$4" ;;
  "list ./...") printf "m/%s\n" dcp dcp/kvnode rebalance test/clusters ;;
  "run ./test/long/filter "*) printf "%s ^(TestA|TestB)$\n" "${@:3}" ;;
  "list "*) echo m/rebalance ;;
  "test "*) echo "[$*]" | sed -E "s/ -(timeout|cpu|parallel) [0-9a-z]+//g" >> ~/log ;;
esac
if [[ -n ${INTERRUPT:-} && $* =~ $INTERRUPT ]]; then kill "$GATE"; exit 1; fi
[[ -z ${FAIL:-} || ! $* =~ $FAIL ]]
`

// fakeGate is like [gateShell], in a repository whose .ci/run only has some parts. There, the shell
// function gate runs .ci/run with [fakeGo], and prints the tests' commands and whether it passed.
func fakeGate(t *testing.T, parts string) func(script string) string {
	long.Only(t)
	needs.Program(t, "git")
	programs, checkout := t.TempDir(), t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(programs, "go"), []byte(fakeGo), 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(programs, "shellcheck"), nil, 0o700))
	require.NoError(t, os.Mkdir(filepath.Join(checkout, ".ci"), 0o700))
	for _, name := range []string{".ci/run", ".ci/lib", ".ci/changes", "README.md"} {
		text := partList.ReplaceAllString(readDoc(t, name), "parts=("+parts+")")
		require.NoError(t, os.WriteFile(filepath.Join(checkout, name), []byte(text), 0o600))
	}
	shell := gateShell(t)
	run := func(script string) string {
		return shell(`cd '` + checkout + `'; PATH='` + programs + `':$PATH
			gate() {
				: > ~/log
				if bash -c 'GATE=$$ exec bash .ci/run "$@"' - "$@" > ~/output 2>&1; then echo passed; else echo failed; fi 2> /dev/null
				cat ~/log
			}
		` + script)
	}
	run("git init -q; commit docs/upgrading.md")
	return run
}

const (
	quickTests = " [test ./...]"
	racedCore  = " [test -race m/rebalance] [test -race m/dcp]"
	racedRest  = " [test -race m/test/clusters] [test -race m/dcp/kvnode]"
)

func TestTheGateRacesTheCoreAndAllRacesEverything(t *testing.T) {
	run := fakeGate(t, "readme race race_rest")
	assert.Equal(t, "passed"+quickTests+racedCore, run("gate"))
	assert.Equal(t, "passed"+quickTests+racedCore+racedRest, run("gate all"))
	assert.Equal(t, "failed"+quickTests+racedCore, run("FAIL=m/rebalance$ gate"), "a failure that isn't the part's last command")
}

func TestTheGateOnlyAddsTheLongTestsToTheQuickOnes(t *testing.T) {
	run := fakeGate(t, "long faults")
	const dcp = " [test ./dcp -run=^(TestA|TestB)$]"
	assert.Equal(t, "passed"+dcp, run("gate long"))
	assert.Equal(t, "passed [test ./test/sim/faults -sims=8 -run=^(TestA|TestB)$]", run("gate faults"))
	assert.Equal(t, "failed"+dcp, run("FAIL=^test gate long"))
	assert.Equal(t, "failed"+dcp, run("FAIL=filter gate long"))
}

func TestAllContinuesAnInterruptedRunOfTheSameCommit(t *testing.T) {
	run := fakeGate(t, "readme race race_rest")
	const everything, interrupt = "passed" + quickTests + racedCore + racedRest, "INTERRUPT=kvnode gate all > /dev/null; "
	for _, step := range []struct{ name, script, want string }{
		{"an interruption", interrupt + "gate all", "passed" + racedRest},
		{"after a whole run", "gate all", everything},
		{"a part that had failed", "FAIL=m/dcp$ " + interrupt + "gate all", "passed" + racedCore + racedRest},
		{"after a whole run that failed", "FAIL=kvnode gate all > /dev/null; gate all", everything},
		{"another commit", interrupt + "commit other; gate all", everything},
		{"uncommitted changes", interrupt + "edit other; gate all", everything},
		{"changes that were undone", "commit other; edit other; " + interrupt + "git checkout -q other; gate all", everything},
	} {
		assert.Equal(t, step.want, run(step.script), step.name)
	}
}
