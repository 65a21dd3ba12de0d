package hosts

import (
	"bufio"
	"context"
	"fmt"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// killAtEveryStep repeats a command of machines until it ends. Each attempt is killed, with its connections, in the first step that is new.
func (c *busy) killAtEveryStep(command string) {
	left, kills := 1000, 0 // steps are counted from the end, because a repeated plan leaves out the machines that are done
	for {
		ctx, cancel := context.WithTimeout(c.t.Context(), timeout)
		shell := exec.CommandContext(ctx, "sh", "-c", "exec 2>&1; exec "+command)
		shell.Dir, shell.SysProcAttr = c.dir, &syscall.SysProcAttr{Setpgid: true}
		shell.Cancel = func() error { return syscall.Kill(-shell.Process.Pid, syscall.SIGKILL) }
		output, err := shell.StdoutPipe()
		require.NoError(c.t, err)
		require.NoError(c.t, shell.Start())
		var said strings.Builder
		killed := false
		for lines := bufio.NewScanner(output); !killed && lines.Scan(); {
			said.WriteString(lines.Text() + "\n")
			var at, of int
			if _, err := fmt.Sscanf(lines.Text(), "[%d/%d]", &at, &of); err == nil && of-at < left && at < of {
				left, killed = of-at, true
				time.AfterFunc(300*time.Millisecond, cancel)
			}
		}
		err = shell.Wait()
		cancel()
		if !killed || err == nil { // the last steps may be quicker than the kill
			require.NoError(c.t, err, said.String())
			c.t.Logf("killed in each of %d steps, and then:\n%s", kills, &said)
			return
		}
		kills++
	}
}

// starts returns an ID for the current run of a service on each host.
func (c *busy) starts(unit string) (ids []string) {
	for _, h := range c.hosts {
		ids = append(ids, h.run("systemctl show --value -p InvocationID "+unit))
	}
	return ids
}

// restarts runs a step that must restart a service on every host.
func (c *busy) restarts(unit, name string, run func()) {
	c.then(name, func() {
		before := c.starts(unit)
		run()
		for _, id := range c.starts(unit) {
			assert.NotContains(c.t, before, id)
		}
	})
}

// stops requires that a command fails, and says why.
func (c *busy) stops(command, reason string) {
	c.t.Helper()
	said, err := c.try(command)
	require.Error(c.t, err, said)
	require.Regexp(c.t, reason, said)
	c.t.Log(said)
}

func TestTheLastReleaseIsRestartedAndUpgraded(t *testing.T) {
	c := newReleased(t)
	c.restarts("shearpin-engine", "restart", func() { c.follow("Rolling restart", "") })
	c.stops("shearpin machines upgrade --yes "+lab+"/shearpin-etcd.deb", "is not the package shearpin")
	engines := c.starts("shearpin-engine")
	c.then("upgrade", func() { c.killAtEveryStep(runbooks(t)["Upgrade Shearpin"]) })
	c.requireUpgraded()
	assert.Equal(t, engines, c.starts("shearpin-engine"))
}

func TestRollingRestarts(t *testing.T) {
	c := newBusy(t, 3, "--host n2=10.0.0.3")
	c.then("nothing restarts while a member of etcd is down", func() {
		before := c.starts("shearpin-engine")
		c.hosts[2].run("systemctl stop shearpin-etcd")
		c.run("shearpin wait --healthy")
		c.stops("shearpin machines restart --yes --timeout 20s", `(?s)timed out.*etcd member`)
		assert.Equal(c.t, before, c.starts("shearpin-engine"))
		c.hosts[2].run("systemctl start shearpin-etcd")
	})
	c.restarts("shearpin-engine", "killed at every step", func() { c.killAtEveryStep(runbooks(t)["Rolling restart"]) })
	c.restarts("shearpin-engine", "a mistyped command is corrected", func() {
		c.stops("shearpin machines restart --yes --run mistyped", "stays stopped")
		c.follow("Upgrade engines", `install="echo 'engine is' \$(systemctl is-active shearpin-engine) >> ran"`)
		for _, h := range c.hosts {
			assert.Equal(c.t, "engine is inactive\n", h.run("cat ran"))
		}
	})
	c.restarts("shearpin-engine", "in place", func() { c.run("shearpin machines restart --yes --in-place") })
	c.restarts("ssh", "reboot", func() { c.run("shearpin machines restart --yes --reboot") })
}
