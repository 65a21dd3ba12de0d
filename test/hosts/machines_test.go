package hosts

import (
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// requireThreeManagers requires that exactly these machines are the members of etcd, and that the
// cluster has a leader without any one of them.
func (c *busyCluster) requireThreeManagers(addresses ...string) {
	c.t.Helper()
	for _, h := range c.hosts {
		if !slices.Contains(addresses, h.address()) {
			continue
		}
		c.run("shearpin wait --healthy --managers")
		var members []string
		for _, found := range regexp.MustCompile(`https://(\S+):2380 +(\w+)`).FindAllStringSubmatch(h.shearpin("etcd"), -1) {
			members = append(members, strings.TrimSuffix(found[1]+" "+found[2], " up"))
		}
		require.ElementsMatch(c.t, addresses, members)
		h.run("systemctl stop shearpin shearpin-etcd")
		c.run("shearpin wait --healthy")
		h.run("systemctl start shearpin shearpin-etcd")
	}
	c.run("shearpin wait --healthy --managers")
	c.requireWrites()
}

// loseAll loses and replaces the tutorial's machines one after the other.
func (c *busyCluster) loseAll() {
	c.runbook("Replace a node that is down", "", func() {
		c.spare()
		c.hosts[1].cut()
		c.awaitStatus("shearpin machines replace n1 NAME=ADDRESS")
		c.awaitStatus("other nodes have taken over") // the manager is faster than an operator
	})
	c.runbook("Replace a manager's machine", "", func() {
		c.hosts[0].reinstall()
		refused := func() {
			output, err := c.try("shearpin init --host n0=10.0.0.1 > start.sh; sh start.sh")
			require.Error(c.t, err)
			assert.Contains(c.t, output, "shearpin machines replace n0")
		}
		refused()
		c.hosts[2].run("systemctl stop shearpin-etcd") // so there is no quorum
		refused()
		c.hosts[2].run("systemctl start shearpin-etcd")
		c.run("shearpin machines replace n0 n0=10.0.0.1 --script > earlier.sh")
	})
	c.runbook("Replace a manager's machine", "node=n2 new=n2=10.0.0.5", func() {
		c.spare()
		c.hosts[2].cut()
		c.run("shearpin machines replace n2 n2=10.0.0.5 --script > replace.sh")
	})
	output, err := c.try("sh earlier.sh")
	require.Error(c.t, err)
	assert.Contains(c.t, output, "Run the latest script")
	c.requireThreeManagers("10.0.0.1", "10.0.0.4", "10.0.0.5")
}

func TestAllOriginalMachinesAreLostAndReplaced(t *testing.T) {
	c := newCloud(t, 3).busy("--host n2=10.0.0.3")
	c.loseAll()
	c.then("a lost machine returns", func() {
		c.hosts[2].boot()
		c.hosts[2].awaitLogin()
		assert.Contains(c.t, c.run("sh replace.sh"), "10.0.0.3 is retired")
	})
}

// newReleased follows the tutorial with an earlier release.
func newReleased(t *testing.T) *busyCluster {
	d := newDeployment(t, 3)
	release := filepath.Join(lab, firstRelease[t.Name()]+".deb")
	d.run(`dpkg-deb --extract "$2" release; cp "$1/shearpin.deb" shearpin_new.deb`, lab, release)
	for _, h := range d.hosts { // release 0.4 came without etcd
		d.run(`cp "$3" "$2/root/root/release.deb"; install "$1/etcd" "$2/root/usr/local/bin/"`, lab, h.dir, release)
		h.run("dpkg -i release.deb")
		if *engine != "" { // its units forbid calls that a real engine makes when it starts
			h.run(`for unit in engine agent; do
					mkdir /run/systemd/system/shearpin-$unit.service.d
					printf '[Service]\nRestrictAddressFamilies=AF_NETLINK\nSystemCallFilter=set_mempolicy\n' > /run/systemd/system/shearpin-$unit.service.d/engine.conf
				done; systemctl daemon-reload`)
		}
	}
	write, start := smallInit(t, "--host n2=10.0.0.3")
	write = strings.Replace(write, oneReplica, "", 1) // it is the default of all earlier releases, and the oldest lack the flag
	d.run("PATH=$PWD/release/usr/bin:$PATH; " + write + "\n" + start)
	return startWriting(d)
}

func (c *busyCluster) requireUpgraded() {
	for _, h := range c.hosts {
		h.run(`dpkg-deb --extract shearpin_new.deb new
			for unit in shearpin shearpin-agent; do cmp new/usr/bin/shearpin /proc/$(systemctl show --value -p MainPID $unit)/exe; done`)
	}
}

func TestAClusterOfFormat1IsUpgradedAndReplaced(t *testing.T) {
	c := newReleased(t)
	c.step("the releases in between are skipped by hand", func(*deployment) {
		for _, h := range c.hosts {
			h.run("systemctl stop shearpin shearpin-agent")
		}
		for _, h := range c.hosts {
			c.run(`cp shearpin_new.deb "$1/root/root/"`, h.dir)
			h.run("dpkg --force-confold -i shearpin_new.deb; systemctl start shearpin-agent shearpin")
		}
	})
	c.runbook("Upgrade Shearpin", "", noTrouble)
	c.requireUpgraded()
	c.replaceCAs()
	c.runbook(leaked, "", noTrouble)
	c.requireOnlyNewSecrets("@shearpin")
	require.Contains(t, c.read("cluster/_private/cluster.json"), `"format": 1`)
	c.loseAll()
}

func TestAReplacementNeverRisksTheQuorum(t *testing.T) {
	c := newBusy(t, 3, "--host n2=10.0.0.3")
	c.spare()
	c.hosts[2].run("systemctl stop shearpin-etcd")
	output, err := c.hosts[0].try("cd /etc/shearpin; shearpin etcd remove https://10.0.0.2:2380 --timeout 15s")
	require.Error(t, err)
	assert.Contains(t, output, "would risk etcd's quorum")

	c.hosts[2].cut()
	output, err = c.try("shearpin machines replace n1 n3=10.0.0.4 --script > replace.sh; sh replace.sh")
	require.Error(t, err)
	assert.Contains(t, output, "10.0.0.3 is down, and can't be skipped")
	assert.Empty(t, c.hosts[3].run("ls -A /etc/shearpin"))

	c.then("the dead one is retired too", func() {
		assert.Contains(c.t, c.run("shearpin machines retire n2 --script > replace.sh; sh replace.sh"), "10.0.0.3 is down, and was skipped")
		c.awaitStatus("Add a third manager")
	})
	c.then("the next machine gets the third manager", func() { c.run("shearpin init --host n4=10.0.0.2 > add.sh; sh add.sh") })
	c.requireThreeManagers("10.0.0.1", "10.0.0.2", "10.0.0.4")
}

func TestScriptsSkipAMachineThatIsDown(t *testing.T) {
	c := newBusy(t, 3, "--host n2=10.0.0.3")
	c.spare()
	c.hosts[0].cut()
	c.awaitStatus("other nodes have taken over")
	c.run("shearpin failover n0")
	c.then("a machine joins while replicas are missing", func() {
		assert.Contains(c.t, c.run("shearpin init --host n3=10.0.0.4 > add.sh; sh add.sh"), "10.0.0.1 is down, and was skipped")
	})
	c.then("the certificates are renewed", func() {
		assert.Contains(c.t, c.run("shearpin machines renew --script > renew.sh; sh renew.sh"), "10.0.0.1 is down, and was skipped")
		assert.Equal(c.t, c.read("cluster/n3/agent.pem"), c.hosts[3].run("cat /etc/shearpin/agent.pem"))
	})
}

// interrupt takes each step of the script that a command prints in turn. First the step loses its
// connections while the machines carry on. Then the script is repeated from its beginning, and
// stops after that step, whereupon stopped is called.
func (d *deployment) interrupt(command string, stopped func()) {
	const hangUp = `ssh() { timeout -s KILL 0.3 ssh "$@"; }` + "\n"
	script := d.run("{ " + command + "; } 2> /dev/null; : > variables")
	functions := script[:strings.LastIndex(script, "\n}\n")+len("\n}\n")]
	done, steps := functions, 0
	for step := range strings.Lines(script[len(functions):]) {
		if step == "\n" {
			continue
		}
		output, _ := d.try(functions + ". ./variables; echo reached\n" + hangUp + step) // the step itself may fail
		require.Contains(d.t, output, "reached\n", step)
		done += step
		d.run("set -a\n" + done + "export -p > variables")
		stopped()
		steps++
	}
	d.t.Logf("%s: interrupted in and after each of %d steps", command, steps)
}

// works requires that some manager leads, and that durable writes succeed.
func (c *busyCluster) works() {
	c.eventually(func(t *assert.CollectT) {
		assert.True(t, slices.ContainsFunc(c.hosts, func(h *host) bool {
			if h.running == nil {
				return false
			}
			_, err := h.try("cd /etc/shearpin; shearpin nodes")
			return err == nil
		}), "no manager leads")
	})
	c.awaitWrite()
}

func (c *busyCluster) runInterrupted(change string) {
	c.then(change, func() { c.interrupt("shearpin machines "+change+" --script", c.works) })
}

// newInterrupted is newBusy with a first script that is interrupted at every step.
func newInterrupted(t *testing.T, hosts int, third string) *busyCluster {
	d := newDeployment(t, hosts)
	for _, h := range d.hosts {
		h.install()
	}
	write, _ := smallInit(t, third)
	d.interrupt(write+"; cat start.sh", func() {})
	return startWriting(d)
}

func TestReplacementsAreInterruptedAtEveryStep(t *testing.T) {
	c := newInterrupted(t, 3, "--host n2=10.0.0.3")
	c.spare()
	c.runInterrupted("replace n0 n3=10.0.0.4")
	c.runInterrupted("replace n1 n1=10.0.0.2")
	c.hosts[2].cut()
	c.runInterrupted("replace n2 n4=10.0.0.1")
	c.requireThreeManagers("10.0.0.1", "10.0.0.2", "10.0.0.4")
}

func TestTheOtherScriptsAreInterruptedAtEveryStep(t *testing.T) {
	c := newInterrupted(t, 4, "")
	c.runInterrupted("replace n0 n2=10.0.0.3")
	c.runInterrupted("add n3=10.0.0.4 --managers 3")
	c.runInterrupted("add n4=10.0.0.1")
	c.runInterrupted("renew")
	c.runInterrupted("retire n4")
	c.requireThreeManagers("10.0.0.2", "10.0.0.3", "10.0.0.4")
}
