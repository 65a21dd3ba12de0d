package hosts

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestTheNightlyBackupCanBeRestored(t *testing.T) {
	s := newSite(t, 1)
	h := s.hosts[0]
	h.install()
	s.run(strings.Replace(initCommands(t), " --host n1=10.0.0.2 --host n2=10.0.0.3", "", 1))
	h.shearpin("buckets create my-stock --vbuckets 8 --replicas 0") // systemd gives a dash in an instance name a meaning of its own
	h.run(strings.Replace(block(t, "backup.md", "systemctl enable"), "orders", "my-stock", 1))
	assert.Contains(t, h.run("systemctl list-timers"), "shearpin-backup@my-stock.service")

	const folder = "/var/lib/shearpin-backup/my-stock"
	h.shearpin("backup create my-stock " + folder) // as root
	h.shearpin("set my-stock key value")
	h.run("systemctl start shearpin-backup@my-stock.service")
	assert.Regexp(t, `(?m)^2 +complete +incremental`, h.shearpin("backup check "+folder))

	h.shearpin("buckets flush my-stock --yes")
	h.shearpin("backup restore " + folder + " my-stock")
	assert.Contains(t, h.shearpin("get my-stock key"), "value")

	h.run("dpkg --purge shearpin")
	assert.NotContains(t, h.run("systemctl list-timers --all; ls /etc/systemd/system/timers.target.wants"), "shearpin")
	h.run("test -f " + folder + "/000002/index.json")
}
