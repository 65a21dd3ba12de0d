package deploy

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
)

// describe returns each step's name with its shell, and the notes.
func describe(p *Plan) string {
	var text strings.Builder
	for _, s := range p.Steps {
		shell := strings.NewReplacer("./cluster/", "", "; else skip; fi", "; fi", "; else echo no; fi", "; fi").Replace(s.guardedShell())
		if strings.HasPrefix(s.Name, "Lock the machines") { // the rest is as in the plan check
			shell, _, _ = strings.Cut(shell, "; require_answer")
		}
		fmt.Fprintf(&text, "%s\n    %s\n", s.Name, shell)
	}
	return text.String() + strings.Join(p.Notes, "\n")
}

// fourHosts has managers on the first three.
func fourHosts() *layout.Cluster {
	c := layout.New(3, "embedded", "orders")
	c.Hosts = []layout.Host{{Name: "n0", Address: "a"}, {Name: "n1", Address: "b"}, {Name: "n2", Address: "c"}, {Name: "n3", Address: "d"}}
	return c
}

// The input names the hosts that are added, or left out.
func TestPlans(t *testing.T) {
	datadriven.RunTest(t, "testdata/plans", func(_ *testing.T, d *datadriven.TestData) string {
		c := fourHosts()
		named, rest, err := c.Without(strings.Fields(d.Input))
		require.NoError(t, err)
		rolling := func(work Rolling) *Plan {
			work.Program, work.Timeout, work.AddBackTimeout, work.Leader = "shearpin", time.Minute, time.Minute, "n0"
			d.MaybeScanArgs(t, "marks", &work.Marks)
			return For(c, "cluster").RollingPlan(work)
		}
		return describe(map[string]*Plan{
			"check":   For(c, "cluster").CheckPlan(),
			"start":   For(c, "cluster").StartPlan(c.Hosts, nil),
			"add":     For(c, "cluster").StartPlan(named, nil),
			"renew":   For(c, "cluster").StartPlan(nil, c.Hosts),
			"trust":   For(c, "cluster").TrustPlan(named, rest, d.HasArg("expired")),
			"switch":  For(c, "cluster").SwitchPlan(named, rest, layout.Names(named)),
			"drop":    For(c, "cluster").DropPlan(),
			"secrets": For(c, "cluster").SecretsPlan(),
			"upgrade": rolling(Rolling{Package: "new.deb", Digest: "1", Force: d.HasArg("force")}),
			"restart": rolling(Rolling{}),
			"reboot":  rolling(Rolling{Command: "apt-get upgrade", Reboot: true, InPlace: true}),
		}[d.Cmd])
	})
}

// fakePrograms puts shell scripts at the front of the PATH.
func fakePrograms(t *testing.T, scripts map[string]string) {
	bin := t.TempDir()
	for name, script := range scripts {
		require.NoError(t, os.WriteFile(filepath.Join(bin, name), []byte("#!/bin/sh\n"+script), 0o700))
	}
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
}

// echoingSSH is a script for ssh that prints the login and the step's command. before
// runs for each step.
func echoingSSH(before string) string {
	return `shift $(($# - 6)); echo shearpin-output-follows; eval "set -- $5 $6"
		case $5 in *'; hold_lock '*) echo shearpin-is-locked ;; *'; true' | *'; require_lock' | *show_history | *show_marks | *'; lock; keep_marks '* | *check_unrecorded\ \"*) ;;
		*) ` + before + `printf '%s\n' "$1 ${5##*; lock; }"; esac`
}

// fakeMachines replaces ssh. The machine at the address down doesn't answer, and the others print
// their address and command.
func fakeMachines(t *testing.T, down string) {
	fakePrograms(t, map[string]string{
		"ssh": `shift $(($# - 6)); [ $5 != root@` + down + ` ] || { echo timeout >&2; exit 255; }; ` + echoingSSH(""),
	})
}

func runPlan(t *testing.T, p *Plan) (string, error) {
	var output strings.Builder
	err := p.Run(t.Context(), &output, &output)
	return output.String(), err
}

func TestAMachineThatIsDownIsSkipped(t *testing.T) {
	fakeMachines(t, "db1")
	down, up, p := layout.Host{Address: "db1"}, layout.Host{Address: "db10"}, &Plan{}
	p.add("First", on(down, "one"), isUp(down))
	p.add("It's $second", on(up, `two '$x'`), isUp(up))
	p.add("Third", on(down, "three"), isUp(down))
	output, err := runPlan(t, p)
	require.NoError(t, err)
	assert.Equal(t, `[1/3] First
timeout
db1 is down, and was skipped.
  skipped
[2/3] It's $second
root@db10 two '$x'
[3/3] Third
db1 is down, and was skipped.
  skipped
Done, except on the machines that are down: db1. Run this again when they are back.
`, output)
}

func TestARetiredMachineIsNotExpectedBack(t *testing.T) {
	fakeMachines(t, "a")
	p := &Plan{}
	p.clearMachine(layout.Leaving{Name: "n0", Address: "a"})
	output, err := runPlan(t, p)
	require.NoError(t, err)
	assert.Contains(t, output, "never start again")
	assert.NotContains(t, output, "when they are back")
}

func TestAPlanStopsAtTheFirstFailure(t *testing.T) {
	fakeMachines(t, "a")
	for _, step := range []Step{
		{Name: "A command fails", Command: locally("false; true"), If: []Condition{isUp(layout.Host{Address: "b"})}},
		{Name: "A machine is down", Command: on(layout.Host{Address: "a"}, "true").reading(locally("true"))},
		{Name: "A condition gets no answer", Command: locally("true"), If: []Condition{{Command: on(layout.Host{Address: "a"}, "true")}}},
	} {
		output, err := runPlan(t, &Plan{Steps: []Step{step, {Command: locally("true")}}})
		require.Error(t, err, step.Name)
		assert.Contains(t, output, "Stopped at [1/2] "+step.Name)
	}
}

func TestCAsAndSecretsAreNotReplacedWhileMachineIsDown(t *testing.T) {
	c, dir := fourHosts(), t.TempDir()
	for _, folder := range []string{layout.Replacement, layout.NextSecrets} {
		require.NoError(t, os.MkdirAll(filepath.Join(dir, layout.Private, folder), 0o700))
	}
	for down, plans := range map[string][]*Plan{
		"c": {For(c, dir).TrustPlan(nil, c.Hosts, false)},
		"d": {For(c, dir).SwitchPlan(nil, c.Hosts, nil), For(c, dir).DropPlan(), For(c, dir).SecretsPlan()},
	} {
		fakeMachines(t, down)
		for _, p := range plans {
			output, err := runPlan(t, p)
			require.Error(t, err)
			assert.Contains(t, output, down+" is down, and can't be skipped")
			assert.NotContains(t, output, "root@", "a command ran on a machine")
		}
	}
}

func TestTheChecksOnAMachine(t *testing.T) {
	t.Chdir(t.TempDir())
	const setUp = `files=new; mkdir -p new; echo new > new/ca.pem; echo new > new/agent.key; etcd() { echo etcd Version: 3.6.9; }; `
	for commands, refusal := range map[string]string{
		`printf 'old\nnew\n' > ca.pem; check_trust ca.pem`: "",
		"echo old > ca.pem; check_trust ca.pem":            "lacks the new CA",
		"echo other > ca.pem; check_cluster ca.pem":        "another cluster",
		"echo new > agent.key; check_keys agent.key":       "",
		"echo old > agent.key; check_keys agent.key":       "lacks the new agent.key",
		"require_etcd 3.6.5; require_etcd 3.6 3.7":         "",
		"require_etcd 3.7 3.7":                             "older than 3.7",
		"require_etcd":                                     "is unknown",
	} {
		output, err := runPlan(t, &Plan{Steps: []Step{{Command: locally(`eval "$(machine_functions)";`, setUp, commands)}}})
		assert.Equal(t, refusal == "", err == nil, "%s: %s", commands, output)
		assert.Contains(t, output, refusal, commands)
	}
}
