package deploy

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/folder"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/needs"
)

// remoteCommand matches a quoted command that a step sends to a machine.
var remoteCommand = regexp.MustCompile(`\b(?:on_manager|(?:on|feed|claim|try_donor) \S+|send\w* \S+ \S+) '((?:'\\''|[^'])*)'`)

// allPlans returns a plan of each kind, and of each kind of change.
func allPlans(t *testing.T) []*Plan {
	pl := For(fourHosts(), "my cluster")
	plans := []*Plan{
		pl.StartPlan(pl.Hosts, nil), pl.StartPlan(pl.Hosts[3:], pl.Hosts[:3]),
		pl.FetchPlan("fetched"), pl.SecretsPlan(),
		pl.TrustPlan(pl.Hosts[3:], pl.Hosts[:3], false), pl.SwitchPlan(nil, pl.Hosts, nil), pl.DropPlan(),
	}
	for _, work := range []Rolling{{}, {Package: "new.deb"}, {Command: "true", Reboot: true, InPlace: true}} {
		work.Program = "shearpin"
		plans = append(plans, pl.RollingPlan(work))
	}
	for _, change := range []struct {
		from, to int
		retire   []string
	}{{1, 1, []string{"n0"}}, {1, 3, nil}, {3, 3, []string{"n0"}}} {
		cluster, dir := fourHosts(), t.TempDir()
		cluster.Managers = change.from
		require.NoError(t, folder.Write(cluster, dir, false))
		successor := layout.Host{Name: "n4", Address: map[int]string{1: "fd00::5", 3: "a"}[change.from]}
		_, err := cluster.Alter(dir, change.retire, []layout.Host{successor}, change.to)
		require.NoError(t, err)
		plans = append(plans, For(cluster, pl.dir).ChangePlan())
	}
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(filepath.Join(dir, layout.Private), os.DirFS("../testdata/recovering")))
	recovering, err := layout.Read(dir)
	require.NoError(t, err)
	return append(plans, For(recovering, pl.dir).ForecastPlan(), For(recovering, pl.dir).ChangePlan())
}

func TestGeneratedScriptsPassShellcheck(t *testing.T) {
	long.Only(t)
	shellcheck := needs.Program(t, "shellcheck")
	var steps, remote []string
	for _, p := range allPlans(t) {
		for _, step := range p.Steps {
			steps = append(steps, step.guardedShell())
			for _, found := range remoteCommand.FindAllStringSubmatch(step.guardedShell(), -1) {
				remote = append(remote, "(lock; "+strings.ReplaceAll(found[1], `'\''`, "'")+")")
			}
		}
	}
	require.NotEmpty(t, remote)
	for _, script := range []string{
		(&Plan{}).Script() + strings.Join(lists.Union(steps), "\n"),
		functions("machine") + "run=''\n" + strings.Join(lists.Union(remote), "\n"),
	} {
		command := exec.CommandContext(t.Context(), shellcheck, "--norc", "--shell=sh", "-")
		command.Stdin = strings.NewReader(script)
		output, err := command.CombinedOutput()
		assert.NoError(t, err, "%s", output)
	}
}
