package deploy

import (
	"fmt"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/test/long"
)

// Each call of ssh or shearpin fails in turn. The leader changes before the work is repeated.
func TestRollingRestartResumesAfterFailure(t *testing.T) {
	long.Only(t)
	const call = `echo >> calls; [ $(wc -l < calls) -ne $FAIL_AT ] || exit 1; `
	fakePrograms(t, map[string]string{"shearpin": call + `echo "$*" >&2`, "ssh": echoingSSH(call)})
	actions := regexp.MustCompile(`wait --settled|hand-over n\d|root@. skip_handover; systemctl restart|add-back n\d|rebalance --`)
	turn := func(h layout.Host) []string {
		return []string{
			"wait --settled", "hand-over " + h.Name, "root@" + h.Address + " skip_handover; systemctl restart",
			"add-back " + h.Name, "rebalance --",
		}
	}
	c := fourHosts()
	c.Hosts = c.Hosts[:2]
	roll := func(leader string) (string, error) {
		marks, err := fs.Glob(os.DirFS(layout.Progress("my cluster")), "*")
		require.NoError(t, err)
		return runPlan(t, For(c, "my cluster").RollingPlan(Rolling{Program: "shearpin", Leader: leader, Marks: marks}))
	}
	for at := 1; ; at++ {
		t.Chdir(t.TempDir())
		t.Setenv("FAIL_AT", fmt.Sprint(at))
		before, err := roll("n0")
		if err == nil {
			require.Greater(t, at, 15)
			return
		}
		after, err := roll("n1")
		require.NoError(t, err, after)
		first, second := c.Hosts[0], c.Hosts[1]
		if strings.Contains(before, "n1: fail over") {
			first, second = second, first
		}
		assert.Equal(t, slices.Concat(turn(first), turn(second), []string{"wait --settled"}),
			slices.Compact(actions.FindAllString(before+after, -1)), before+after)
		assert.NoDirExists(t, layout.Progress("my cluster"))
	}
}

// Another run takes the lock while this one waits for the cluster.
func TestARollingRestartStopsWhenItHasLostItsLock(t *testing.T) {
	for during, next := range map[string]string{
		"wait --settled": "hand-over", "wait --idle --managers": "add-back", "wait --idle --up": "rebalance --",
	} {
		t.Run(next, func(t *testing.T) {
			inDirectories(t)
			fakePrograms(t, map[string]string{
				"shearpin": `echo "$*" >&2; case $* in '` + during + `'*) echo other run > a/run/shearpin-machines.lock; esac`,
			})
			c := fourHosts()
			c.Hosts = c.Hosts[:1]
			output, err := runPlan(t, For(c, "cluster").RollingPlan(Rolling{Program: "shearpin"}))
			require.Error(t, err, output)
			assert.Contains(t, output, "this run has lost its lock")
			assert.NotContains(t, output, next)
		})
	}
}

func TestUnfinishedRollingWorkIsReportedWithCommandToFinishIt(t *testing.T) {
	inDirectories(t)
	fakePrograms(t, map[string]string{"shearpin": ""})
	c := fourHosts()
	c.Hosts = c.Hosts[:1]
	output, err := runPlan(t, For(c, "cluster").RollingPlan(Rolling{Program: "shearpin", Command: "exit 1", Reboot: true}))
	require.Error(t, err, output)
	p := For(c, "cluster").StartPlan(nil, nil)
	p.Remind("cluster")
	assert.Contains(t, p.String(), "Finish it with: shearpin machines restart --run 'exit 1' --reboot\n", output)
}
