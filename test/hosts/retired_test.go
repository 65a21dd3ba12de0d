package hosts

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestAnotherOperatorTakesOverARollingRestart(t *testing.T) {
	const restart = `shearpin machines restart --yes --run 'echo begun >> ran; until [ -e proceed ]; do echo working; sleep 1; done'`
	c := newCloud(t, 3).busy("--host n2=10.0.0.3")
	c.run("cp -a cluster other")
	c.then("it is abandoned", func() {
		c.stops("shearpin machines restart --yes --run mistyped", "stays stopped")
		c.awaitStatus("It uses --run")
		c.stops("shearpin machines restart --yes --folder other", "run: shearpin machines restart --run mistyped")
		c.run("shearpin machines restart --yes --abandon --folder other; shearpin wait --settled")
		assert.NotContains(c.t, c.run("shearpin status"), "A rolling restart")
	})
	c.restarts("shearpin-engine", "it is continued", func() {
		end := c.launch(restart, `(?m)^working$`)
		for _, h := range c.hosts {
			h.hangUp()
		}
		output, err := end(0)
		require.Error(c.t, err, output)
		for _, h := range c.hosts {
			h.hangUp()
			// Logins have no scopes here, so this does what KillUserProcesses=yes would. sshd
			// restarts.
			h.setUp(`echo 1 > "$GROUP/payload/system.slice/ssh.service/cgroup.kill"`)
			h.awaitLogin()
			h.run("touch proceed")
		}
		assert.Contains(c.t, c.run(restart+" --folder other"), "has already run here")
		for _, h := range c.hosts {
			assert.Equal(c.t, "begun\n", h.run("cat ran"))
		}
	})
}

func TestAReplacedMachinesManagerStaysRetired(t *testing.T) {
	c := newCloud(t, 3).busy("--host n2=10.0.0.3")
	old, successor := c.hosts[2], c.spare()
	c.then("the old machine starts again", func() {
		old.cut()
		c.run("shearpin machines replace n2 n2=10.0.0.4 --yes")
		old.boot()
		c.awaitStatus("at https://10.0.0.3:8092 is running, but doesn't count: its machine was retired")
		assert.NotContains(c.t, c.run("shearpin status"), "other settings")
	})
	c.then("its manager neither counts nor leads", func() {
		successor.run("systemctl stop shearpin")
		c.awaitStatus("2 of 3 managers are running")
		for _, h := range c.hosts[:2] {
			h.run("systemctl stop shearpin")
		}
		assert.Contains(c.t, old.run("! shearpin wait --idle --timeout 10s --control /run/shearpin/shearpin.sock"),
			"its machine was retired")
		for _, h := range []*host{c.hosts[0], c.hosts[1], successor} {
			h.run("systemctl start shearpin")
		}
	})
}
