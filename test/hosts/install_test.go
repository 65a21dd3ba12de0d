package hosts

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The hosts have names with only an IPv6 address.
func TestAFirstInstallChecksAllHostsAndCanBeRepeated(t *testing.T) {
	s := newSite(t, 3)
	names := strings.NewReplacer("10.0.0.1", "h1.test", "10.0.0.2", "h2.test", "10.0.0.3", "h3.test")
	commands := names.Replace(initCommands(t))
	s.hosts[0].install()
	s.hosts[1].install()
	said, err := s.try(commands)
	require.Error(t, err)
	assert.Contains(t, said, "shearpin is not installed\nh3.test is not ready")
	assert.Empty(t, s.hosts[0].run("ls -A /etc/shearpin"))

	s.hosts[2].install()
	s.run(commands)
	c := addUser(s, names)
	c.write(c.connect())

	s.hosts[0].run("echo '# edited' >> /etc/shearpin/agent.yaml")
	s.run("sh start.sh")
	s.hosts[0].run("grep -q edited /etc/shearpin/agent.yaml")
	said, err = s.try("mkdir another; cd another; " + commands)
	require.Error(t, err)
	assert.Contains(t, said, "belongs to another cluster")
	c.write(c.connect())
}

func TestAMachineJoinsAClusterWithOneManager(t *testing.T) {
	s := newSite(t, 3)
	for _, h := range s.hosts {
		h.install()
	}
	s.run(strings.Replace(initCommands(t), " --host n2=10.0.0.3", "", 1))
	s.run("sh start.sh") // while the manager has its store open
	c := addUser(s, strings.NewReplacer(",10.0.0.3", ""))
	c.write(c.connect())

	s.run("shearpin init --host n2=10.0.0.3 > join.sh; sh join.sh")
	s.run("sh join.sh")
	s.hosts[0].shearpin("wait --healthy --balanced")
	assert.Contains(t, s.hosts[0].shearpin("nodes"), "10.0.0.3:11207")
	c.write(c.connect())
}

func TestNoUserGetsTheNameOfTheAgents(t *testing.T) {
	s := newSite(t, 1)
	s.hosts[0].install()
	write, start, _ := strings.Cut(strings.Replace(initCommands(t), " --host n1=10.0.0.2 --host n2=10.0.0.3", "", 1), "\n")
	s.run(write + `; sed -i s/@ns_server/agents/ cluster/n0/agent.yaml; sed -i /^credentials:/d cluster/n0/cluster.yaml; ` + start)
	said, err := s.hosts[0].try("cd /etc/shearpin; shearpin users add agents --role data_reader:orders")
	require.Error(t, err)
	assert.Contains(t, said, "exists")
	s.hosts[0].shearpin("users add shop --role data_reader:orders")
}
