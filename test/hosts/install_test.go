package hosts

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The hosts have names with only an IPv6 address.
func TestAFirstInstallChecksAllHostsAndCanBeRepeated(t *testing.T) {
	d := newDeployment(t, 3)
	names := strings.NewReplacer("10.0.0.1", "h1.test", "10.0.0.2", "h2.test", "10.0.0.3", "h3.test")
	commands := names.Replace(initCommands(t))
	d.hosts[0].install()
	d.hosts[1].install()
	output, err := d.try(commands)
	require.Error(t, err)
	assert.Contains(t, output, "shearpin is not installed\nh3.test is not ready")
	assert.Empty(t, d.hosts[0].run("ls -A /etc/shearpin"))

	d.hosts[2].install()
	d.run(commands)
	c := addUser(d, names)
	c.write(c.connect())

	d.hosts[0].run("echo '# edited' >> /etc/shearpin/agent.yaml")
	d.run("sh start.sh")
	d.hosts[0].run("grep -q edited /etc/shearpin/agent.yaml")
	output, err = d.try("mkdir another; cd another; " + commands)
	require.Error(t, err)
	assert.Contains(t, output, "belongs to another cluster")
	c.write(c.connect())
}

func TestAMachineJoinsAClusterWithOneManager(t *testing.T) {
	d := newDeployment(t, 3)
	for _, h := range d.hosts {
		h.install()
	}
	d.run(strings.Replace(initCommands(t), " --host n2=10.0.0.3", "", 1))
	d.run("sh start.sh") // while the manager has its store open
	c := addUser(d, strings.NewReplacer(",10.0.0.3", ""))
	c.write(c.connect())

	d.run("shearpin init --host n2=10.0.0.3 > join.sh; sh join.sh")
	d.run("sh join.sh")
	d.hosts[0].shearpin("wait --healthy --balanced")
	assert.Contains(t, d.hosts[0].shearpin("nodes"), "10.0.0.3:11207")
	c.write(c.connect())
}

func TestUserCannotBeAddedWithAgentLoginName(t *testing.T) {
	d := newDeployment(t, 1)
	d.hosts[0].install()
	write, start, _ := strings.Cut(oneHostInit(t), "\n")
	d.run(write + `; sed -i s/@ns_server/agents/ cluster/n0/agent.yaml; sed -i /^credentials:/d cluster/n0/cluster.yaml; ` + start)
	output, err := d.hosts[0].try("cd /etc/shearpin; shearpin users add agents --role data_reader:orders")
	require.Error(t, err)
	assert.Contains(t, output, "exists")
	d.hosts[0].shearpin("users add shop --role data_reader:orders")
}

// Images of machines are often built in a chroot.
func TestThePackageInstallsWithoutProc(t *testing.T) {
	h := newDeployment(t, 1).hosts[0]
	h.shutDown()
	h.setUp(`chroot "$DIR/root" env PATH=/usr/sbin:/usr/bin dpkg -i /root/shearpin_new.deb`)
	h.boot()
	h.awaitLogin()
	assert.Equal(t, "shearpin\nshearpin\n", h.run("stat -c %G /etc/shearpin /var/lib/shearpin-engine"))
}
