package deploy

import (
	"io/fs"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
)

// team is two operators, with the folders ann and bob.
type team struct {
	t       *testing.T
	cluster *layout.Cluster
}

// newTeam begins after ann's restart has finished n0, and has been cut off on n1, where the command
// has run. Like the real cluster, the fake one doesn't settle while a node is out.
func newTeam(t *testing.T) team {
	inDirectories(t)
	fakePrograms(t, map[string]string{"shearpin": `echo "$*" >&2
		case $* in *hand-over*) touch out ;; add-back*) rm -f out ;; *--settled*) [ ! -e out ]; esac
		case $* in *record-restart*) echo "$*" > recorded; esac`})
	m := team{t, fourHosts()}
	m.cluster.Hosts = m.cluster.Hosts[:3]
	require.NoError(t, os.WriteFile("hook", []byte(`[ ! -e b/ran ] || exit 255`), 0o600))
	output, err := runPlan(t, m.plan("ann"))
	require.Error(t, err, output)
	require.FileExists(t, "b/ran", output)
	require.NoError(t, os.Remove("hook"))
	return m
}

// plan uses the marks that the folder has now, as --script does.
func (m team) plan(dir string) *Plan {
	marks, err := fs.Glob(os.DirFS(layout.Progress(dir)), "*")
	require.NoError(m.t, err)
	return For(m.cluster, dir).RollingPlan(Rolling{Program: "shearpin", Command: `echo 'x' >> "$HOME/ran"`, Marks: marks})
}

// run returns the nodes that a plan has added back.
func (m team) run(p *Plan) string {
	m.t.Helper()
	output, err := runPlan(m.t, p)
	require.NoError(m.t, err, output)
	return strings.ReplaceAll(strings.Join(regexp.MustCompile(`add-back n\d`).FindAllString(output, -1), " "), "add-back ", "")
}

func (m team) restart(dir string) string {
	m.t.Helper()
	m.run(For(m.cluster, dir).ProgressPlan(Rolling{Command: "true"}))
	return m.run(m.plan(dir))
}

// commands returns how often the command has run on each machine.
func (m team) commands() (counts []int) {
	for _, h := range m.cluster.Hosts {
		text, _ := os.ReadFile(h.Address + "/ran") // it is missing until the command has run
		counts = append(counts, strings.Count(string(text), "x"))
	}
	return counts
}

// recorded returns the last command that has told the managers about the restart.
func (m team) recorded() string {
	text, err := os.ReadFile("recorded")
	require.NoError(m.t, err)
	return strings.TrimSpace(string(text))
}

func TestAnotherOperatorContinuesARollingRestart(t *testing.T) {
	m := newTeam(t)
	assert.Equal(t, "machines record-restart --unfinished --run --node n1 --config ./ann", m.recorded(), "the command may hold secrets")
	assert.Equal(t, "n1 n2", m.restart("bob"))
	assert.Equal(t, "machines record-restart --config ./bob", m.recorded())
	assert.Equal(t, []int{1, 1, 1}, m.commands())

	output, err := runPlan(t, m.plan("ann"))
	require.Error(t, err, "her folder still says that n0 is done")
	assert.Contains(t, output, "Make a new plan")
	assert.NoDirExists(t, layout.Progress("ann"))
}

func TestThePlanOfOtherWorkNamesTheUnfinishedCommand(t *testing.T) {
	m := newTeam(t)
	m.run(For(m.cluster, "bob").ProgressPlan(Rolling{Command: "true"}))
	assert.NotContains(t, m.plan("bob").String(), "warning")
	marks, err := fs.Glob(os.DirFS(layout.Progress("bob")), "*")
	require.NoError(t, err)
	corrected := For(m.cluster, "bob").RollingPlan(Rolling{Program: "shearpin", Command: "true", Marks: marks})
	assert.Contains(t, corrected.String(), "drops it half done. To finish it instead, run: shearpin machines restart --run ")

	// The last machine has only seen earlier work.
	require.NoError(t, os.MkdirAll("c/var/lib/shearpin-machines", 0o700))
	require.NoError(t, os.WriteFile("c/var/lib/shearpin-machines/rolling", []byte("n2.done.0\n\nshearpin machines restart\n"), 0o600))
	plain := Rolling{Program: "shearpin", Marks: marks}
	for _, p := range []*Plan{For(m.cluster, "bob").RollingPlan(plain), For(m.cluster, "bob").ProgressPlan(plain)} {
		output, err := runPlan(t, p)
		require.Error(t, err, output)
		assert.Regexp(t, `(?s)To finish it, run: shearpin machines restart --run .*/ran.*--abandon`, output)
		assert.NotContains(t, output, "add-back")
	}
}

func TestAnotherOperatorAbandonsARollingRestart(t *testing.T) {
	m := newTeam(t)
	assert.Equal(t, "n1", m.run(For(m.cluster, "bob").AbandonPlan(Rolling{Program: "shearpin"})))
	assert.Equal(t, "machines record-restart --config ./bob", m.recorded())
	assert.Equal(t, []int{1, 1, 0}, m.commands())
	assert.Equal(t, "n0 n1 n2", m.restart("ann"))
	assert.Equal(t, []int{2, 2, 1}, m.commands())
}

// Before 0.8, the machines kept no marks.
func TestMarkersStoredOnlyInFolderAreHonoured(t *testing.T) {
	m := newTeam(t)
	for _, machine := range []string{"a", "b"} {
		require.NoError(t, os.Remove(machine+"/var/lib/shearpin-machines/rolling"))
	}
	assert.Equal(t, "n1 n2", m.restart("ann"))
	assert.Equal(t, []int{1, 1, 1}, m.commands())
}
