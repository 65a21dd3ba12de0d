package hosts

import (
	"bufio"
	"context"
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// killAtEveryStep repeats a command of machines until it ends. Each attempt is killed, with its
// connections, in the first step that is new.
func (c *busyCluster) killAtEveryStep(command string) {
	left, kills := 1000, 0 // steps are counted from the end, because a repeated plan leaves out the machines that are done
	for {
		ctx, cancel := context.WithTimeout(c.t.Context(), timeout)
		shell := exec.CommandContext(ctx, "sh", "-c", "exec 2>&1; exec "+command)
		shell.Dir, shell.SysProcAttr = c.dir, &syscall.SysProcAttr{Setpgid: true}
		shell.Cancel = func() error { return syscall.Kill(-shell.Process.Pid, syscall.SIGKILL) }
		output, err := shell.StdoutPipe()
		require.NoError(c.t, err)
		require.NoError(c.t, shell.Start())
		var text strings.Builder
		killed := false
		for lines := bufio.NewScanner(output); !killed && lines.Scan(); {
			text.WriteString(lines.Text() + "\n")
			var at, of int
			if _, err := fmt.Sscanf(lines.Text(), "[%d/%d]", &at, &of); err == nil && of-at < left && at < of {
				left, killed = of-at, true
				time.AfterFunc(300*time.Millisecond, cancel)
			}
		}
		err = shell.Wait()
		cancel()
		// The last steps may be quicker than the kill. If it struck between the end of a recovery
		// and the exit, the next attempt has to say so.
		if err == nil || (kills > 0 && strings.Contains(text.String(), "recovery has already finished")) {
			c.t.Logf("killed in each of %d steps, and then:\n%s", kills, &text)
			return
		}
		require.True(c.t, killed, "%v:\n%s", err, &text)
		kills++
	}
}

// launch starts a command in a process group of its own, and returns once its output has matched a
// pattern. end signals the group, unless the signal is 0, and returns the rest of the output.
func (d *deployment) launch(command, pattern string) (end func(syscall.Signal) (string, error)) {
	d.t.Helper()
	ctx, cancel := context.WithTimeout(d.t.Context(), timeout)
	d.t.Cleanup(cancel)
	shell := exec.CommandContext(ctx, "sh", "-c", "exec 2>&1; exec "+command)
	shell.Dir, shell.SysProcAttr = d.dir, &syscall.SysProcAttr{Setpgid: true}
	shell.Cancel = func() error { return syscall.Kill(-shell.Process.Pid, syscall.SIGKILL) }
	output, err := shell.StdoutPipe()
	require.NoError(d.t, err)
	require.NoError(d.t, shell.Start())
	text, lines := "", bufio.NewScanner(output)
	for wanted := regexp.MustCompile(pattern); !wanted.MatchString(text); text += lines.Text() + "\n" {
		require.True(d.t, lines.Scan(), "%s has ended without %q:\n%s", command, pattern, text)
	}
	return func(signal syscall.Signal) (rest string, err error) {
		require.NoError(d.t, syscall.Kill(-shell.Process.Pid, signal))
		for lines.Scan() {
			rest += lines.Text() + "\n"
		}
		return rest, shell.Wait()
	}
}

// interruptAt presses Ctrl-C once a step of a command has begun, and the conditions have come true
// one after the other.
func (d *deployment) interruptAt(command, step string, conditions ...func(*assert.CollectT)) {
	d.t.Helper()
	end := d.launch(command, `(?s)The plan:.*\n\[\d+/\d+\] [^\n]*`+step)
	for _, condition := range conditions {
		d.eventually(condition)
	}
	output, err := end(syscall.SIGINT)
	require.Error(d.t, err, output)
}

// starts returns an ID for the current run of a service on each host.
func (c *busyCluster) starts(unit string) (ids []string) {
	for _, h := range c.hosts {
		ids = append(ids, h.run("systemctl show --value -p InvocationID "+unit))
	}
	return ids
}

// restarts runs a step that must restart a service on every host.
func (c *busyCluster) restarts(unit, name string, run func()) {
	c.then(name, func() {
		before := c.starts(unit)
		run()
		for _, id := range c.starts(unit) {
			assert.NotContains(c.t, before, id)
		}
	})
}

// stops requires that a command fails, and says why.
func (c *busyCluster) stops(command, reason string) {
	c.t.Helper()
	output, err := c.try(command)
	require.Error(c.t, err, output)
	require.Regexp(c.t, reason, output)
	c.t.Log(output)
}

func TestTheLastReleaseIsRestartedAndUpgraded(t *testing.T) {
	c := newReleased(t)
	c.restarts("shearpin-engine", "restart", func() { c.follow("Rolling restart", "") })
	c.stops("shearpin machines upgrade --yes "+lab+"/shearpin-etcd.deb", "is not the package shearpin")
	engines := c.starts("shearpin-engine")
	c.then("upgrade", func() { c.killAtEveryStep(runbooks(t)["Upgrade Shearpin"]) })
	c.requireUpgraded()
	c.run(`cmp cluster/_prometheus/alerts.yaml "$1/operator/usr/share/shearpin/alerts.yaml"`, lab)
	c.then("roll back", func() {
		c.run(`shearpin machines upgrade "$1/$2.deb" --yes`, lab, firstRelease[t.Name()])
		for _, h := range c.hosts {
			h.run(`dpkg-deb --extract release.deb old
				for unit in shearpin shearpin-agent; do cmp old/usr/bin/shearpin /proc/$(systemctl show --value -p MainPID $unit)/exe; done
				! journalctl --unit shearpin --unit shearpin-agent | grep "Watchdog timeout"`)
		}
		c.run("shearpin janitor; PATH=$PWD/release/usr/bin:$PATH shearpin wait --settled")
	})
	assert.Equal(t, engines, c.starts("shearpin-engine"))
}

func TestRollingRestarts(t *testing.T) {
	c := newCloud(t, 3).busy("--host n2=10.0.0.3")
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

// One rolling restart is interrupted inside each of its long steps, and continued with other flags.
func TestARollingRestartIsInterruptedInsideItsLongSteps(t *testing.T) {
	const restart = "shearpin machines restart --yes"
	c := newCloud(t, 3).busy("--host n2=10.0.0.3")
	c.step("the graceful failover", func(*deployment) {
		c.run("cp -a cluster other; shearpin throttle --moves-per-node 1")
		c.interruptAt(restart, `fail over gracefully\n.*, [1-9]\d* of \d+ moves`)
		c.run("shearpin wait --idle --healthy; shearpin throttle --moves-per-node 0")
		assert.NotContains(c.t, c.run("shearpin status"), "failed over")
		c.stops("shearpin wait --balanced --timeout 5s", "have to move")
	})
	const command = ` --run 'echo begun; until [ -e proceed ]; do echo working; sleep 1; done; echo ended; echo once >> ran'`
	c.step("the command", func(*deployment) {
		end := c.launch(restart+command, `(?m)^working$`)
		c.stops("shearpin machines renew --yes --folder other", "Another command, of .* is working on these machines")
		for _, h := range c.hosts {
			h.hangUp()
		}
		output, err := end(0)
		require.Error(c.t, err, output)

		end = c.launch(restart+command, "waiting: a step of an earlier run")
		for _, h := range c.hosts {
			h.run("touch proceed")
		}
		output, err = end(0)
		require.NoError(c.t, err, output)
		assert.Regexp(c.t, `(?s)has already run here.*begun.*ended`, output)
		for _, h := range c.hosts {
			assert.Equal(c.t, "once\n", h.run("cat ran"))
		}
	})
	c.restarts("ssh", "a reboot in place", func() {
		const reboot = restart + " --reboot --in-place"
		c.interruptAt(reboot, "wait until it has booted", func(t *assert.CollectT) {
			output, _ := c.try("shearpin status") // its exit status is not the point
			assert.Regexp(t, `is down|standbys are missing`, output)
		})
		c.interruptAt(reboot, "add it back")
		c.run(reboot)
	})
}
