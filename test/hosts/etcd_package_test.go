package hosts

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The first host has an etcd that the operator installed, and the second host has one that is too old.
func TestThePackagedEtcdReplacesNoneThatIsInUse(t *testing.T) {
	const running = "readlink /proc/$(systemctl show --value -p MainPID shearpin-etcd)/exe"
	s := newSite(t, 3)
	own, old := s.hosts[0], s.hosts[1]
	s.run(`install "$1/etcd" "$2/root/usr/local/bin/"`, lab, own.dir)
	own.run("dpkg -i shearpin_*.deb")
	old.run(`dpkg -i shearpin_*.deb; printf '#!/bin/sh\necho etcd Version: 3.4.23\n' > /usr/bin/etcd; chmod +x /usr/bin/etcd`)
	s.hosts[2].install()
	said, err := s.try(initCommands(t))
	require.Error(t, err)
	assert.Contains(t, said, "install the package shearpin-etcd")

	old.install()
	s.run(initCommands(t))
	assert.Equal(t, "/usr/lib/shearpin/etcd\n", old.run(running))
	own.install()
	for _, step := range []struct{ before, want string }{{"true", "/usr/local/bin/etcd\n"}, {"touch /var/lib/shearpin-etcd/packaged", "/usr/lib/shearpin/etcd\n"}} {
		own.run(step.before + "; systemctl restart shearpin-etcd")
		s.eventually(func(c *assert.CollectT) {
			said, err := own.try(running)
			assert.NoError(c, err)
			assert.Equal(c, step.want, said)
		})
		s.awaitHealthy()
	}

	late := s.addHost(t) // its etcd would do for a new cluster, but can't join this one
	late.awaitLogin()
	late.run(`dpkg -i shearpin_*.deb; printf '#!/bin/sh\necho etcd Version: 3.6.9\n' > /usr/bin/etcd; chmod +x /usr/bin/etcd`)
	said, err = s.try("shearpin machines replace n2 n3=10.0.0.4 --yes")
	require.Error(t, err)
	assert.Contains(t, said, "older than 3.7")
	assert.Empty(t, late.run("ls -A /etc/shearpin"))
}
