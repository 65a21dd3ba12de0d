package hosts

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The first host has an etcd that the operator installed, and the second host has one
// that is too old.
func TestPackagedEtcdDoesNotReplaceEtcdInUse(t *testing.T) {
	const running = "readlink /proc/$(systemctl show --value -p MainPID shearpin-etcd)/exe"
	d := newDeployment(t, 3)
	own, old := d.hosts[0], d.hosts[1]
	d.run(`install "$1/etcd" "$2/root/usr/local/bin/"`, lab, own.dir)
	own.run("dpkg -i shearpin_*.deb")
	old.run(`dpkg -i shearpin_*.deb; printf '#!/bin/sh\necho etcd Version: 3.4.23\n' > /usr/bin/etcd; chmod +x /usr/bin/etcd`)
	d.hosts[2].install()
	text, err := d.try(initCommands(t))
	require.Error(t, err)
	assert.Contains(t, text, "install the package shearpin-etcd")

	old.install()
	d.run(initCommands(t))
	assert.Equal(t, "/usr/lib/shearpin/etcd\n", old.run(running))
	own.install()
	for _, step := range []struct{ before, want string }{
		{"true", "/usr/local/bin/etcd\n"}, {"touch /var/lib/shearpin-etcd/packaged", "/usr/lib/shearpin/etcd\n"},
	} {
		own.run(step.before + "; systemctl restart shearpin-etcd")
		d.eventually(func(c *assert.CollectT) {
			output, err := own.try(running)
			assert.NoError(c, err)
			assert.Equal(c, step.want, output)
		})
		d.awaitHealthy()
	}

	late := d.addHost(t) // its etcd would do for a new cluster, but can't join this one
	late.awaitLogin()
	late.run(`dpkg -i shearpin_*.deb; printf '#!/bin/sh\necho etcd Version: 3.6.9\n' > /usr/bin/etcd; chmod +x /usr/bin/etcd`)
	text, err = d.try("shearpin machines replace n2 n3=10.0.0.4 --yes")
	require.Error(t, err)
	assert.Contains(t, text, "older than 3.7")
	assert.Empty(t, late.run("ls -A /etc/shearpin"))
}
