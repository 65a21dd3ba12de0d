package hosts

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Two operators have copies of the folder.
func TestAnOutdatedFolderChangesNothing(t *testing.T) {
	const replace = "shearpin machines replace n2 n3=10.0.0.4 --yes"
	c := newCloud(t, 3).busy("--host n2=10.0.0.3")
	c.spare()
	c.hosts[2].run("systemctl enable --now shearpin-backup.timer")
	c.run(`cp -a cluster stale; cp -a cluster before; cp "$1/shearpin.deb" .`, lab)
	c.then("the first operator replaces the leader's machine", func() {
		for _, h := range c.hosts[:2] {
			h.run("systemctl stop shearpin")
		}
		c.run("shearpin wait --idle")
		for _, h := range c.hosts[:2] {
			h.run("systemctl start shearpin")
		}
		c.run("shearpin wait --managers")
		c.stops("shearpin machines replace n2 n3=10.0.0.9 --yes", "cluster is as it was")
		c.run("diff -r before cluster")
		c.interruptAt(replace, "Give n3 a vote")
		c.awaitStatus("3 of 4 members are known to work")
		c.stops("shearpin machines add n4=10.0.0.5 --yes", "finish that first, with: shearpin machines replace n2 n3=10.0.0.4")
		assert.Contains(c.t, c.run(replace), "10.0.0.3 is retired")
		c.hosts[0].run("systemctl is-active shearpin-backup.timer")
		c.hosts[2].run("! systemctl is-enabled shearpin-backup.timer")
	})
	c.step("every command refuses the second one's folder", func(*deployment) {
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

// editSettings adds a token, turns automatic failover off, and changes a setting of
// agents and etcd.
const editSettings = `cd /etc/shearpin
	echo the-token-of-the-second-operator > second.token; chmod 640 second.token
	sed -i 's/mode: "on"/mode: "off"/; s/tokens: \[/&{name: second, role: admin, file: second.token}, /' cluster.yaml
	echo 'log: {level: warn}' >> agent.yaml
	echo 'quota-backend-bytes: 4000000000' >> etcd.yaml
	systemctl reload shearpin shearpin-agent`

// settings returns the lines that editSettings changes.
func (h *host) settings() string {
	return h.run("cd /etc/shearpin; grep -E '^ *(auto_failover|tokens|log|quota-backend-bytes):' *.yaml; cat second.token")
}

// The cluster and its folder come from the last release.
func TestTwoOperatorsReplaceAllMachinesAndKeepTheSettings(t *testing.T) {
	c := newReleased(t)
	require.Contains(t, c.run("shearpin status --json"), `"auto_failover"`)
	for _, h := range c.hosts {
		h.run(editSettings)
	}
	want := c.hosts[0].settings()
	require.Contains(t, want, `mode: "off"`)
	c.run("cp -R cluster second; chmod -R a+rX second")
	c.then("the second operator upgrades from a copy that everybody can read", func() {
		c.run("shearpin machines upgrade shearpin_new.deb --yes --folder second")
		c.requireUpgraded()
	})
	c.spare()
	c.step("a machine that refuses the login is not skipped", func(*deployment) {
		c.hosts[0].setUp(`cd "$DIR/root/root"; mv .ssh locked`)
		c.hosts[0].hangUp()
		c.stops("shearpin machines replace n0 n3=10.0.0.4 --yes", `(?s)Permission denied.*can't log in to 10.0.0.1`)
		c.hosts[0].setUp(`cd "$DIR/root/root"; mv locked .ssh`)
	})
	c.step("the checks run as the services' user", func(*deployment) {
		c.hosts[3].run("chown root /var/lib/shearpin-agent")
		c.stops("shearpin machines replace n0 n3=10.0.0.4 --yes", `(?s)permission denied.*10.0.0.4 is not ready`)
		c.hosts[3].run("chown shearpin /var/lib/shearpin-agent")
	})
	c.then("the first operator replaces n0", func() { c.run("shearpin machines replace n0 n3=10.0.0.4 --yes") })
	c.then("the second replaces n1, from a copy that nobody else can read", func() {
		c.run(`shearpin machines update --folder second
			shearpin machines replace n1 n4=10.0.0.1 --folder second --script > replace.sh
			chmod -R go= second; sh replace.sh
			shearpin machines update`)
	})
	c.then("the first replaces n2, which is dead", func() {
		c.hosts[2].cut()
		c.awaitStatus("shearpin machines replace n2")
		c.run("shearpin machines replace n2 n5=10.0.0.2 --yes")
	})
	for _, h := range []*host{c.hosts[0], c.hosts[1], c.hosts[3]} {
		assert.Equal(t, want, h.settings())
		assert.Empty(t, h.run("find /etc/shearpin/* -type f ! -perm 640"))
	}
	// With this configuration, commands use the added token.
	c.run("cp -R cluster/n5 client; echo the-token-of-the-second-operator > client/admin.token; mkdir remote; mv client remote")
	assert.NotContains(t, c.run("shearpin status --json --config remote"), `"auto_failover"`, "the key is missing while it is off")
	assert.NotContains(t, c.run("shearpin status"), "other settings")
}
