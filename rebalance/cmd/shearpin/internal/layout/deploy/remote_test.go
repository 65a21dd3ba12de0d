package deploy

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/test/long"
)

// inDirectories replaces ssh by one that runs its commands in a directory for each machine, below
// the new working directory.
func inDirectories(t *testing.T) {
	long.Only(t)
	fakes, err := filepath.Abs("testdata/machines")
	require.NoError(t, err)
	dir := t.TempDir()
	t.Chdir(dir)
	t.Setenv("PATH", fakes+":"+os.Getenv("PATH"))
	t.Setenv("MACHINES", dir)
}

func runShell(t *testing.T, user, shell string) (string, error) {
	return runPlan(t, &Plan{Operator: Operator{User: user}, Steps: []Step{{Command: locally(shell)}}})
}

func TestExtraShellOutputIsIgnored(t *testing.T) {
	inDirectories(t)
	a, b := layout.Host{Address: "a"}, layout.Host{Address: "b"}
	for _, user := range []string{"root", "admin"} {
		p := &Plan{Operator: Operator{User: user}}
		p.add("Yes", on(a, `echo "it's done"`), Condition{Command: on(a, "true")})
		p.add("No", on(a, "echo wrong"), Condition{Command: on(a, "false")})
		p.add("Pipe", on(b, "od -A n -t x1").reading(on(a, `printf '\000\377\n\001'`)))
		output, err := runPlan(t, p)
		require.NoError(t, err, output)
		assert.Equal(t, "[1/3] Yes\nit's done\n[2/3] No\n  skipped\n[3/3] Pipe\n 00 ff 0a 01\n", output)
	}
}

func TestAnAnswerThatIsNeitherYesNorNoStopsThePlan(t *testing.T) {
	inDirectories(t)
	for _, condition := range []string{"echo chatter", "exit 0"} {
		output, err := runPlan(t, &Plan{
			Steps: []Step{{Command: locally("true"), If: []Condition{{Command: on(layout.Host{Address: "a"}, condition)}}}},
		})
		require.Error(t, err, output)
		assert.Contains(t, output, "neither yes nor no")
	}
}

func TestASudoFailureIsNotReportedAsMachineDown(t *testing.T) {
	inDirectories(t)
	output, err := runShell(t, "admin", "on a 'touch ~/no-sudo'; up_or_gone a || true")
	require.Error(t, err, output)
	assert.Regexp(t, "(?s)a password is required.*a answers, but admin can't run commands as root", output)
}

func TestALoginThatRunsNoCommandFails(t *testing.T) {
	fakePrograms(t, map[string]string{"ssh": `echo Please log in as admin`})
	output, err := runShell(t, "root", "on a true")
	require.Error(t, err)
	assert.Contains(t, output, "Please log in as admin")
}

// script writes a plan with one step to a file.
func script(t *testing.T, name, shell string) {
	require.NoError(t, os.WriteFile(name, []byte((&Plan{Steps: []Step{{Command: locally(shell)}}}).Script()), 0o600))
}

const lockA = "use_folder .; new_run; claim a true; "

func TestOnlyOneRunHoldsTheLock(t *testing.T) {
	inDirectories(t)
	script(t, "other.sh", lockA+"echo the other has run")
	output, err := runShell(t, "root", lockA+"! sh other.sh; on a 'echo carries on'")
	require.NoError(t, err, output)
	assert.Regexp(t, `(?s)Another command, of \S*@\S+, is working on these machines.*carries on`, output)
	assert.NotContains(t, output, "the other has run")

	output, err = runShell(t, "root", lockA+"kill -9 $$")
	require.Error(t, err, output)
	output, err = runShell(t, "root", "sh other.sh")
	require.NoError(t, err, output)
	assert.Contains(t, output, "the other has run")
}

func TestAnUnresponsiveRunLosesItsLockAndCanChangeNothing(t *testing.T) {
	inDirectories(t)
	script(t, "other.sh", lockA+"echo the other has run")
	// The first run's heartbeats stop, but its connection stays open.
	output, err := runShell(t, "root", "sleep() { command sleep 25; }; "+lockA+"sh other.sh; on a 'echo carries on'")
	require.Error(t, err, output)
	assert.Regexp(t, `(?s)has gone silent.*the other has run.*this run has lost its lock`, output)
	assert.NotContains(t, output, "carries on")
}

func TestTheOperatorsCommandOutlivesItsConnection(t *testing.T) {
	inDirectories(t)
	require.NoError(t, exec.CommandContext(t.Context(), "mkfifo", "started", "proceed").Run())
	const command = `echo before; echo > $MACHINES/started; read -r line < $MACHINES/proceed; echo after; echo >> runs; exit $line`
	attempt := "use_folder cluster; run_command n0 a n0.attempt.1 '" + command + "'"
	script(t, "attempt.sh", attempt)
	runs := func() int {
		text, err := os.ReadFile("a/runs")
		require.NoError(t, err)
		return len(text)
	}
	for i, status := range []string{"255", "0"} {
		output, err := runShell(t, "root", "setsid sh attempt.sh > /dev/null 2>&1 & read -r line < started; kill -9 -$!; "+
			"! flock -n a/etc/shearpin true || exit 1; echo "+status+" > proceed; "+attempt)
		assert.Equal(t, status == "0", err == nil, output)
		assert.Contains(t, output, "before\nafter\n")
		assert.Equal(t, status != "0", strings.Contains(output, "failed with the status 255"), output)
		assert.Equal(t, i+1, runs(), "only a failure that was reported leads to another run")
	}
}

func TestARefusedLoginOrHostKeyStopsThePlan(t *testing.T) {
	long.Only(t)
	fakePrograms(t, map[string]string{"ssh": `echo "$MESSAGE" >&2; exit 255`})
	for message, isDown := range map[string]bool{
		"root@a: Permission denied (publickey).":                                     false,
		"Host key verification failed.":                                              false,
		"Received disconnect from a port 22:2: Too many authentication failures":     false,
		"Connection closed by 10.0.0.1 port 22":                                      false,
		"ssh: connect to host a port 22: Connection timed out":                       true,
		"ssh: Could not resolve hostname a: Name or service not known":               true,
		"kex_exchange_identification: closed\nConnection closed by 10.0.0.1 port 22": true,
		"stdio forwarding failed\nConnection closed by UNKNOWN port 65535":           true,
	} {
		t.Setenv("MESSAGE", message)
		output, err := runShell(t, "root", "up_or_gone a || true")
		assert.Equal(t, isDown, err == nil, output)
		assert.Contains(t, output, message)
	}
}
