package hosts

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

// Two operators have copies of the folder.
func TestAnOutdatedFolderChangesNothing(t *testing.T) {
	const replace = "shearpin machines replace n2 n3=10.0.0.4 --yes"
	c := newCloud(t, 3).busy("--host n2=10.0.0.3")
	c.spare()
	c.hosts[2].run("systemctl enable --now shearpin-backup.timer")
	c.run(`cp -a cluster stale; cp -a cluster before; cp "$1/shearpin.deb" .`, lab)
	c.then("the first operator replaces a machine", func() {
		c.stops("shearpin machines replace n2 n3=10.0.0.9 --yes", "cluster is as it was")
		c.run("diff -r before cluster")
		c.interruptAt(replace, "Give n3 a vote")
		c.awaitStatus("3 of 4 members are known to work")
		c.stops("shearpin machines add n4=10.0.0.5 --yes", "finish that first, with: shearpin machines replace n2 n3=10.0.0.4")
		assert.Contains(c.t, c.run(replace), "10.0.0.3 is retired")
		c.hosts[0].run("systemctl is-active shearpin-backup.timer")
		c.hosts[2].run("! systemctl is-enabled shearpin-backup.timer")
	})
	c.step("every command refuses the second one's folder", func(*site) {
		files := func() (all string) {
			for _, h := range c.hosts {
				all += h.run("find /etc/shearpin /var/lib/shearpin-machines -type f | sort | xargs sha256sum")
			}
			return all
		}
		before := files()
		for _, command := range []string{
			"replace n2 n4=10.0.0.5", "add n4=10.0.0.5", "retire n1", "renew", "restart", "upgrade shearpin.deb", "recover n1,n2",
			"replace-ca trust", "replace-ca drop", "replace-secrets",
		} {
			c.stops("shearpin machines "+command+" --yes --folder stale", "Run: shearpin machines update")
		}
		c.run("diff -r before stale")
		assert.Equal(c.t, before, files())
	})
	c.then("one command updates it", func() {
		c.run("shearpin machines update --folder stale; diff -r -x outdated cluster stale; shearpin machines renew --yes --folder stale")
		c.stops("shearpin machines renew --yes", "finished: shearpin machines renew")
		c.awaitStatus("3 of 3 members work")
	})
}
